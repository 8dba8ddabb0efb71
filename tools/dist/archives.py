"""Tar archives and checksums. An archive's bytes depend only on its entries and its timestamp."""

import gzip
import hashlib
import io
import shutil
import tarfile
from dataclasses import dataclass
from pathlib import Path, PurePosixPath


@dataclass(frozen=True)
class Entry:
    """A file, or a directory if it has no content. Its group is root."""

    content: Path | bytes | None = None
    mode: int = 0o644
    owner: int = 0


def write_tar(path: Path, entries: dict[str, Entry], timestamp: int) -> None:
    """Writes the entries and their parent directories, in the order of their names."""
    parents = {str(parent): Entry(mode=0o755) for name in entries for parent in PurePosixPath(name).parents[:-1]}
    with tarfile.open(path, "w", format=tarfile.USTAR_FORMAT) as archive:
        for name, entry in sorted((parents | entries).items()):
            info = tarfile.TarInfo(name)
            info.mode, info.uid, info.mtime = entry.mode, entry.owner, timestamp
            if entry.content is None:
                info.type = tarfile.DIRTYPE
                archive.addfile(info)
                continue
            with io.BytesIO(entry.content) if isinstance(entry.content, bytes) else entry.content.open("rb") as file:
                info.size = file.seek(0, io.SEEK_END)
                file.seek(0)
                archive.addfile(info, file)


def compress(source: Path, destination: Path) -> None:
    with (
        source.open("rb") as plain,
        destination.open("wb") as file,
        gzip.GzipFile(filename="", mode="wb", compresslevel=6, fileobj=file, mtime=0) as compressed,
    ):
        shutil.copyfileobj(plain, compressed)


def sha256(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()

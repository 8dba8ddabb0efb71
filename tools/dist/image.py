"""The OCI image of sampan: one archive in the OCI layout, with an index of all Linux platforms. No container engine is needed."""

import hashlib
import json
import re
import subprocess
from pathlib import Path

from archives import Entry, compress, sha256, write_tar
from binaries import ReleaseError, Target, is_dynamic

MEDIA_TYPE = "application/vnd.oci.image"
USER = 65532
HOME = "/home/sampan"
VOLUME = "/var/lib/sampan"
# sampan refuses a data directory that others can write, as they can a tmpfs or an emptyDir. So it creates its own in the volume.
DATA_DIR = f"{VOLUME}/data"
CONFIG_FILE = "/etc/sampan/config.yaml"
# Debian's copy of Mozilla's list. /etc/ssl/certs would also have the CAs that were added to the build machine.
MOZILLA_CERTIFICATES = Path("/usr/share/ca-certificates/mozilla")


def ca_certificates(file: Path | None) -> bytes:
    files = [file] if file else sorted(MOZILLA_CERTIFICATES.glob("*.crt"))
    bundle = b"".join(each.read_bytes().strip() + b"\n" for each in files)
    if b"-----BEGIN CERTIFICATE-----" not in bundle:
        raise ReleaseError(f"{file or MOZILLA_CERTIFICATES} has no certificates: name a PEM file with --ca-certificates")
    return bundle


def root_files(binary: Path, certificates: bytes) -> dict[str, Entry]:
    files = {
        "usr/local/bin/sampan": Entry(binary, 0o755),
        "etc/ssl/certs/ca-certificates.crt": Entry(certificates),
        "etc/passwd": Entry(f"root:x:0:0::/root:/sbin/nologin\nsampan:x:{USER}:{USER}::{HOME}:/sbin/nologin\n".encode()),
        "etc/group": Entry(f"root:x:0:\nsampan:x:{USER}:\n".encode()),
        # Here, and not in the image's command, the address also holds when the user gives other arguments.
        CONFIG_FILE[1:]: Entry(b"bind-address: 0.0.0.0\n"),
        HOME[1:]: Entry(mode=0o700, owner=USER),
        # For any user. runc gives a tmpfs that is mounted here this mode, but not this owner.
        VOLUME[1:]: Entry(mode=0o1777, owner=USER),
        "tmp": Entry(mode=0o1777),
    }
    if is_dynamic(binary):
        libraries = subprocess.run(["ldd", binary], stdout=subprocess.PIPE, text=True, check=True).stdout
        files |= {path[1:]: Entry(Path(path), 0o755) for path in re.findall(r"(/\S+) \(0x", libraries)}
    return files


def container_config(labels: dict[str, str]) -> dict[str, object]:
    return {
        "User": f"{USER}:{USER}",
        "Entrypoint": ["/usr/local/bin/sampan"],
        "Cmd": ["dev"],
        "Env": ["PATH=/usr/local/bin", f"HOME={HOME}", f"SAMPAN_DATA_DIR={DATA_DIR}", f"SAMPAN_CONFIG_FILE={CONFIG_FILE}"],
        "WorkingDir": "/",
        "ExposedPorts": {"6443/tcp": {}},
        "Volumes": {VOLUME: {}},
        "Labels": labels,
    }


class Image:
    """Collects the platforms in a scratch directory, and then writes the archive."""

    def __init__(self, scratch: Path, version: str, timestamp: int) -> None:
        self.scratch, self.version, self.timestamp = scratch, version, timestamp
        self.blobs: dict[str, Entry] = {}
        self.manifests: list[dict[str, object]] = []
        labels = {"title": "sampan", "version": version, "licenses": "Apache-2.0"}
        self.labels = {f"org.opencontainers.image.{name}": value for name, value in labels.items()}

    def add_platform(self, target: Target, files: dict[str, Entry]) -> None:
        plain, layer = self.scratch / "layer.tar", self.scratch / f"{target.triple}.layer"
        write_tar(plain, files, self.timestamp)
        compress(plain, layer)
        platform = {"os": target.os, "architecture": target.architecture}
        if target.variant:
            platform["variant"] = target.variant
        rootfs = {"type": "layers", "diff_ids": [f"sha256:{sha256(plain)}"]}
        config = self._add_json("config", {**platform, "config": container_config(self.labels), "rootfs": rootfs})
        layers = [self._add_blob("layer.v1.tar+gzip", layer, sha256(layer), layer.stat().st_size)]
        manifest = self._add_json("manifest", document("manifest", config=config, layers=layers))
        self.manifests.append({**manifest, "platform": platform})

    def write(self, path: Path) -> None:
        index = self._add_json("index", document("index", manifests=self.manifests, annotations=self.labels))
        tag = self.version.replace("+", "_")
        names = {"org.opencontainers.image.ref.name": tag, "io.containerd.image.name": f"localhost/sampan:{tag}"}
        layout = {
            "oci-layout": Entry(b'{"imageLayoutVersion":"1.0.0"}'),
            "index.json": Entry(json.dumps(document("index", manifests=[{**index, "annotations": names}])).encode()),
        }
        write_tar(path, layout | self.blobs, self.timestamp)

    def _add_json(self, kind: str, value: dict[str, object]) -> dict[str, object]:
        content = json.dumps(value).encode()
        return self._add_blob(f"{kind}.v1+json", content, hashlib.sha256(content).hexdigest(), len(content))

    def _add_blob(self, kind: str, content: Path | bytes, digest: str, size: int) -> dict[str, object]:
        self.blobs[f"blobs/sha256/{digest}"] = Entry(content)
        return {"mediaType": f"{MEDIA_TYPE}.{kind}", "digest": f"sha256:{digest}", "size": size}


def document(kind: str, **fields: object) -> dict[str, object]:
    return {"schemaVersion": 2, "mediaType": f"{MEDIA_TYPE}.{kind}.v1+json", **fields}

"""Times a backup and a restore of one claim on a small server, beside tar.

The commands share the server's memory cgroup and disk. Each time includes a sync, and begins with the cgroup's cache at its
limit. A pod keeps writing to the claim during the backup. The script needs root.
"""

import argparse
import hashlib
import os
import shutil
import time
from pathlib import Path

from day_lab import Lab, Machine, eventually
from harness import Failure, Word, passed, run

WRITER = """
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data},
 spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 2Gi}}}}
---
{apiVersion: v1, kind: Pod, metadata: {name: writer}, spec: {volumes: [{name: data, persistentVolumeClaim: {claimName: data}}],
 containers: [{name: writer, image: sampan/toolbox, volumeMounts: [{name: data, mountPath: /data}],
 command: [sh, -c, "while sleep 1; do date >>/data/log; done"]}]}}
"""


def timed(server: Machine, what: str, *command: Word) -> str:
    """Runs a command in the server's cgroup, and prints how long it takes."""
    run("sync")
    began = time.monotonic()
    script = f'echo $$ >{server.cgroup}/cgroup.procs && "$@" && sync'
    output = run("sh", "-c", script, "sh", *command, timeout=1800)
    print(f"{what}: {time.monotonic() - began:.1f} s", flush=True)
    server.check_alive()
    return output


def digest(directory: Path) -> str:
    """A hash of the names and contents of the files that nothing changes."""
    total = hashlib.sha256()
    for file in sorted(directory.glob("*/*")):
        total.update(str(file.relative_to(directory)).encode())
        total.update(file.read_bytes())
    return total.hexdigest()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("sampan", type=Path)
    parser.add_argument("--memory", default="64M")
    parser.add_argument("--files", type=int, default=10_000, help="each has 100 kB")
    options = parser.parse_args()
    with Lab("backup", options.sampan, options.memory, options.memory, disk="4G") as lab:
        server = lab.server
        server.start()
        lab.await_api()
        run(lab.sampan, "apply", "-f", "-", stdin=WRITER)
        claim = eventually("the claim", lambda: next(server.data.glob("storage/pvc-*/log"), None), 900).parent
        for number in range(options.files):
            file = claim / f"{number // 100}/{number}"
            file.parent.mkdir(exist_ok=True)
            file.write_bytes(os.urandom(100_000))
        expected = digest(claim)

        archive, extracted = server.disk / "backup", server.disk / "extracted"
        extracted.mkdir()
        timed(server, "tar -c", "tar", "-cf", archive, "-C", claim, "--exclude=log", ".")
        timed(server, "tar -x", "tar", "-xf", archive, "-C", extracted)
        shutil.rmtree(extracted)
        archive.unlink()

        passphrase = lab.work / "passphrase"
        passphrase.write_text("a long passphrase")
        common: list[Word] = [archive, "--passphrase-file", passphrase, "--data-dir", server.data]
        print(timed(server, "snapshot save", server.binary, "snapshot", "save", *common))
        print(server.describe())
        server.kill()
        server.data.rename(server.disk / "dead")
        shutil.rmtree(server.disk / "dead/storage")
        timed(server, "snapshot restore", server.binary, "snapshot", "restore", *common)
        if digest(claim) != expected:
            raise Failure("the restored files differ from the saved ones")
        passed(f"{options.files} files are restored in {options.memory}")


if __name__ == "__main__":
    main()

"""The dependencies that a binary contains, and their licences, as Cargo knows them."""

import functools
import json
import re
import subprocess
from dataclasses import dataclass
from pathlib import Path

from binaries import ROOT, ReleaseError, Target

LICENSE_FILE = re.compile(r"(un)?licen[cs]e|copying|copyright|notice", re.IGNORECASE)
# The guests that runtime/images/build.rs puts into the binary.
BUILT_IN_GUESTS = ("forward", "hello", "hello-http", "js", "modbus", "mqtt", "opcua", "sqlite", "toolbox")
# The packages of ui/package.json that end up in the dashboard; the others only build it.
DASHBOARD_PACKAGES = ("@xterm/addon-fit", "@xterm/xterm", "daisyui", "preact", "tailwindcss")


@dataclass(frozen=True, order=True)
class Dependency:
    name: str
    version: str
    license: str
    directory: Path | None = None


def cargo(workspace: Path, *arguments: str) -> str:
    command = ["cargo", *arguments, "--locked", "--quiet", "--color=never"]
    return subprocess.run(command, cwd=workspace, stdout=subprocess.PIPE, text=True, check=True).stdout


@functools.cache
def third_party_crates(workspace: Path) -> dict[str, Dependency]:
    """The crates of a workspace's lock file that other people wrote, by the name that `cargo tree` prints."""
    metadata = json.loads(cargo(workspace, "metadata", "--format-version=1"))
    found = {}
    for package in metadata["packages"]:
        name, version, directory = package["name"], package["version"], Path(package["manifest_path"]).parent
        if package["source"]:
            found[f"{name} v{version}"] = Dependency(name, version, package["license"] or "", directory)
    return found


@functools.cache
def linked_crates(workspace: Path, triple: str, *packages: str) -> set[Dependency]:
    options = ["--edges=normal", "--prefix=none", f"--target={triple}", *(f"--package={name}" for name in packages)]
    names = {" ".join(line.split()[:2]) for line in cargo(workspace, "tree", *options).splitlines()}
    return {crate for name, crate in third_party_crates(workspace).items() if name in names}


def dependencies(target: Target) -> list[Dependency]:
    crates = linked_crates(ROOT, target.triple, "sampan") | linked_crates(ROOT / "modules", "wasm32-wasip2", *BUILT_IN_GUESTS)
    if unlicensed := [crate.name for crate in crates if not crate.license]:
        raise ReleaseError(f"these crates declare no licence: {', '.join(unlicensed)}")
    locked = json.loads((ROOT / "ui/package-lock.json").read_text())["packages"]
    page = {name: locked[f"node_modules/{name}"] for name in DASHBOARD_PACKAGES}
    others = [Dependency(f"npm:{name}", package["version"], package["license"]) for name, package in page.items()]
    others += [Dependency("rust-std", "-", "MIT OR Apache-2.0"), Dependency("wasi-libc", "-", "MIT OR Apache-2.0")]
    if "musl" in target.triple:
        others += [Dependency("musl", "-", "MIT"), Dependency("llvm-libunwind", "-", "Apache-2.0 WITH LLVM-exception")]
    return sorted(crates) + others


def table(found: list[Dependency]) -> str:
    return "name\tversion\tlicense\n" + "".join(f"{each.name}\t{each.version}\t{each.license}\n" for each in found)


def notices(found: list[Dependency]) -> str:
    """The table, and then each licence text once, below the names of the crates that come with it."""
    users: dict[str, list[str]] = {}
    for dependency in found:
        for file in license_files(dependency.directory) if dependency.directory else []:
            users.setdefault(file.read_text("utf-8", "replace").strip(), []).append(f"{dependency.name} {dependency.version}")
    texts = [f"\n{'=' * 80}\n{', '.join(dict.fromkeys(names))}\n\n{text}\n" for text, names in users.items()]
    return "sampan contains the following software. See also NOTICE.\n\n" + table(found) + "".join(texts)


@functools.cache
def license_files(crate: Path) -> list[Path]:
    """Also those in subdirectories, where crates keep the C libraries that they compile."""
    files = (file for file in crate.rglob("*") if LICENSE_FILE.match(file.name) and file.suffix != ".rs")
    return sorted(file for file in files if file.is_file())

"""What a binary contains: crates, the C libraries in them, the toolchains' libraries, the built-in guests and the dashboard.

The licence texts and the bill of materials are both written from this. A version is read from the sources or from
toolchains.toml, or else left out.
"""

import base64
import json
import re
import tomllib
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import quote

import crates
from archives import sha256
from binaries import ROOT, ReleaseError, Target, is_dynamic
from crates import Crate, Tree

# The guests that runtime/images/src/embedded.rs puts into the binary, with their targets in modules/build.sh.
IMAGES = ("hello", "hello-http", "site", "toolbox", "forward", "js", "modbus", "mqtt", "opcua")
GUESTS = dict.fromkeys(IMAGES, "wasm32-wasip2") | {"sqlite": "wasm32-wasip1"}
# The packages of ui/package.json that end up in the dashboard; the others only build it.
DASHBOARD_PACKAGES = ("@xterm/addon-fit", "@xterm/xterm", "daisyui", "preact", "tailwindcss", "yaml")
TOOLCHAINS = tomllib.loads((ROOT / "tools/dist/toolchains.toml").read_text())


@dataclass(frozen=True)
class Component:
    name: str
    version: str | None
    license: str
    # The package URL. The parts of sampan have none, but a `path` in the repository.
    purl: str | None = None
    path: str | None = None
    # The name in the NVD, by which scanners find the flaws of C libraries.
    cpe: str | None = None
    description: str | None = None
    # CycloneDX's name of an algorithm, and the hash in hexadecimal.
    checksum: tuple[str, str] | None = None
    # Where its licence texts are.
    directory: Path | None = field(default=None, compare=False)

    @property
    def reference(self) -> str:
        return self.purl or f"sampan:{self.path}"


@dataclass
class Inventory:
    """A crate that several programs use occurs once, with the dependencies that it has in any of them."""

    program: Component
    dependencies: dict[Component, set[Component]] = field(default_factory=dict)
    # All but the procedural macros and their dependencies, which only run in the compiler.
    linked: set[Component] = field(default_factory=set)

    def link(self, parent: Component, child: Component) -> None:
        self.dependencies.setdefault(parent, set()).add(child)
        self.dependencies.setdefault(child, set())
        self.linked.add(child)

    def add_crates(self, root: Component, tree: Tree) -> None:
        """`root` stands for the tree's own package."""
        components = {crate: root if crate == tree.root else crate_component(crate) for crate in tree.dependencies}
        for crate, children in tree.dependencies.items():
            self.dependencies.setdefault(components[crate], set()).update(components[child] for child in children)
        for crate in tree.linked:
            self.linked.add(components[crate])
            if library := c_library(crate):
                self.link(components[crate], library)


def take(binary: Path, target: Target) -> Inventory:
    tree = crates.tree(ROOT, "sampan", target.triple)
    program = built_component(tree.root, binary, path="runtime/cmd", description=f"sampan for {target.triple}")
    inventory = Inventory(program)
    inventory.add_crates(program, tree)
    inventory.link(program, rust_std(rust_version(binary)))
    if target.os == "linux" and not is_dynamic(binary):
        for library in zig_libraries():
            inventory.link(program, library)
    for name, triple in GUESTS.items():
        add_guest(inventory, name, triple)
    add_dashboard(inventory)
    return inventory


def built_component(crate: Crate, file: Path, *, path: str, description: str) -> Component:
    checksum = ("SHA-256", sha256(file))
    return Component(crate.name, crate.version, crate.license, path=path, description=description, checksum=checksum)


def crate_component(crate: Crate) -> Component:
    if not crate.license:
        raise ReleaseError(f"the crate {crate.name} declares no licence")
    if not crate.checksum:
        return Component(crate.name, crate.version, crate.license, path=crate.directory.relative_to(ROOT).as_posix())
    purl = f"pkg:cargo/{crate.name}@{quote(crate.version)}"
    checksum = ("SHA-256", crate.checksum)
    return Component(crate.name, crate.version, crate.license, purl, checksum=checksum, directory=crate.directory)


def library_component(
    name: str, version: str | None, expression: str, *, product: str | None = None, description: str | None = None
) -> Component:
    """A library that is in no registry. `product` is its VENDOR:PRODUCT in the NVD."""
    purl = f"pkg:generic/{name}@{quote(version)}" if version else f"pkg:generic/{name}"
    cpe = f"cpe:2.3:a:{product}:{version}:*:*:*:*:*:*:*" if product else None
    return Component(name, version, expression, purl, cpe=cpe, description=description)


def c_library(crate: Crate) -> Component | None:
    """The library whose sources a crate contains and compiles."""
    match crate.name:
        case "libsqlite3-sys":
            [version] = macros(crate.directory / "sqlite3/sqlite3.h", "SQLITE_VERSION")
            return library_component("sqlite", version, "blessing", product="sqlite:sqlite")
        case "rquickjs-sys":
            names = (f"QJS_VERSION_{part}" for part in ("MAJOR", "MINOR", "PATCH", "SUFFIX"))
            major, minor, patch, suffix = macros(crate.directory / "quickjs/quickjs.h", *names)
            return library_component("quickjs-ng", f"{major}.{minor}.{patch}{suffix}", "MIT")
        case "zstd-sys":
            names = (f"ZSTD_VERSION_{part}" for part in ("MAJOR", "MINOR", "RELEASE"))
            version = ".".join(macros(crate.directory / "zstd/lib/zstd.h", *names))
            return library_component("zstd", version, "BSD-3-Clause", product="facebook:zstandard")
        case "libmimalloc-sys":
            # The minor version and the patch have two digits each.
            [digits] = macros(crate.directory / "mimalloc/include/mimalloc.h", "MI_MALLOC_VERSION")
            return library_component("mimalloc", f"{digits[:-4]}.{int(digits[-4:-2])}.{int(digits[-2:])}", "MIT")
    return None


def macros(header: Path, *names: str) -> list[str]:
    """The values of macros that are numbers or strings."""
    defined = dict(re.findall(r'^#define +(\w+) +(\d+|"[^"\n]*")', header.read_text("utf-8"), re.MULTILINE))
    if missing := [name for name in names if name not in defined]:
        raise ReleaseError(f"{header} does not define {missing[0]}")
    return [defined[name].strip('"') for name in names]


def rust_std(version: str | None) -> Component:
    return library_component("rust-std", version, "MIT OR Apache-2.0")


def rust_version(binary: Path) -> str | None:
    """From the comment section of an ELF file. This machine's Rust need not be the one that built the binary."""
    versions = set(re.findall(rb"rustc version (\d+\.\d+\.\d+\S*) \(", binary.read_bytes()))
    return versions.pop().decode() if len(versions) == 1 else None


def zig_libraries() -> list[Component]:
    zig = TOOLCHAINS["zig"]
    if f"ziglang=={zig['version']}" not in (ROOT / "tools/dist/requirements.in").read_text().split():
        raise ReleaseError("tools/dist/toolchains.toml describes another Zig than tools/dist/requirements.in names")
    origin = f"the copy in Zig {zig['version']}"
    return [
        library_component("musl", zig["musl"], "MIT", product="musl-libc:musl", description=origin),
        library_component("llvm-libunwind", None, "Apache-2.0 WITH LLVM-exception", description=origin),
    ]


def add_guest(inventory: Inventory, name: str, triple: str) -> None:
    path = f"modules/dist/{name}.wasm"
    tree = crates.tree(ROOT / "modules", name, triple)
    guest = built_component(tree.root, ROOT / path, path=path, description=f"a built-in guest, for {triple}")
    inventory.link(inventory.program, guest)
    inventory.add_crates(guest, tree)
    if name == "js":
        inventory.link(guest, npm_package("modules/js", "web-streams-polyfill"))
    module = (ROOT / path).read_bytes()
    toolchains = [toolchain for toolchain in TOOLCHAINS["guests"] if toolchain["marker"].encode() in module]
    if len(toolchains) != 1:
        raise ReleaseError(f"the toolchain that built {path} is unknown: describe it in tools/dist/toolchains.toml")
    [toolchain] = toolchains
    inventory.link(guest, rust_std(toolchain["rust"]))
    inventory.link(guest, Component("wasi-libc", toolchain["wasi-libc"], "MIT OR Apache-2.0", toolchain["wasi-libc-purl"]))


def add_dashboard(inventory: Inventory) -> None:
    dashboard = Component("sampan-ui", inventory.program.version, inventory.program.license, path="ui")
    inventory.link(inventory.program, dashboard)
    for name in DASHBOARD_PACKAGES:
        inventory.link(dashboard, npm_package("ui", name))


def npm_package(directory: str, name: str) -> Component:
    package = json.loads((ROOT / directory / "package-lock.json").read_text())["packages"][f"node_modules/{name}"]
    purl = f"pkg:npm/{quote(name)}@{quote(package['version'])}"
    checksum = ("SHA-512", base64.b64decode(package["integrity"].removeprefix("sha512-"), validate=True).hex())
    return Component(name, package["version"], package["license"], purl, checksum=checksum)

#!/usr/bin/env python3
"""Checks the order of crates and layers that ARCHITECTURE.md states; takes a second, without a build.

- The table of crates has every crate of the workspace, and a crate depends only on crates above it.
- A layer imports only layers above it in its table of layers, and two layers of one row do not import each other.
- Each module at the top of a crate of `FULLY_LAYERED` is a layer.
- In the crates of the layers and in those of `ACYCLIC`, no modules with the same parent import each other in a cycle.
  Unit tests do not count.
"""

import graphlib
import re
import sys
import tomllib
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
COMMENT_OR_LITERAL = re.compile(r"""//[^\n]*|r#".*?"#|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])'""", re.DOTALL)
USE = re.compile(r"\buse ([^;]+);")
PATH = re.compile(r"(?<![\w:])\w+(?:::\w+)+")
# The crates outside the tables of layers whose modules form no cycle.
ACYCLIC = ["runtime/agent"]
# The headings of the tables of layers.
LAYER_TABLES = ["### The layers of the WebAssembly host", "### The layers of Releases", "### The layers of the command"]
# The crates in which a new module must be given its place in a table, or it could import anything.
FULLY_LAYERED = ["runtime/wasm", "runtime/releases"]

# The path of a module or an item within its crate.
RustPath = tuple[str, ...]


def table(page: str, heading: str) -> list[list[str]]:
    """The paths in the first column of each row of the table under a heading."""
    section = page.split(f"\n{heading}\n")[1].split("\n#")[0]
    rows = [re.findall(r"`([^`]+)`", line.split("|")[1]) for line in section.splitlines() if line.startswith("|")]
    return [row for row in rows if row]


def check_crates(order: list[str]) -> Iterator[str]:
    """Compares the dependencies in the manifests with the order of the crates' directories."""
    workspace = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]
    members: list[str] = workspace["members"]
    manifests = {member: tomllib.loads((ROOT / member / "Cargo.toml").read_text()) for member in members}
    directories = {manifest["package"]["name"]: member for member, manifest in manifests.items()}
    yield from (f"{path} is in the table of crates, and does not exist" for path in order if not (ROOT / path).is_dir())
    for member, manifest in manifests.items():
        if member not in order:
            yield f"{member} is missing in the table of crates"
            continue
        for section in [manifest, *manifest.get("target", {}).values()]:
            for name in [*section.get("dependencies", {}), *section.get("build-dependencies", {})]:
                if name in directories and directories[name] not in order[: order.index(member)]:
                    yield f"{member} depends on {directories[name]}, which is not above it in the table of crates"


def expand(tree: str) -> list[str]:
    """The paths of a `use` declaration: `a::{b, c::d}` has `a::b` and `a::c::d`."""
    tree = re.sub(r"\s+as \w+|\s", "", tree)
    while group := re.search(r"((?:\w+::)*)\{([^{}]*)\}", tree):
        paths = ",".join(group[1] + path for path in group[2].split(",") if path)
        tree = tree[: group.start()] + paths + tree[group.end() :]
    return [path.removesuffix("::self") for path in tree.split(",")]


def imports(crate: Path) -> set[tuple[RustPath, RustPath]]:
    """Each pair of a module and another module of the crate that it names, also through a re-export."""
    code: dict[RustPath, str] = {}
    for file in (crate / "src").rglob("*.rs"):
        parts = file.relative_to(crate / "src").with_suffix("").parts
        text = file.read_text().split("\nmod tests {")[0]
        if parts != ("main",) and "tests" not in parts:
            code[parts[:-1] if parts[-1] in ("lib", "mod") else parts] = COMMENT_OR_LITERAL.sub("", text)
    declared = {module: [path for tree in USE.findall(text) for path in expand(tree)] for module, text in code.items()}

    def resolve(module: RustPath, path: str) -> RustPath | None:
        """The module that defines what `path` names in `module`; None if it is not of this crate."""
        for position, name in enumerate(path.split("::")):
            if name in ("crate", "self", "super"):
                module = {"crate": (), "self": module, "super": module[:-1]}[name]
            elif (*module, name) in code:
                module = (*module, name)
            elif position == 0:
                return None
            else:
                reexport = next((other for other in declared[module] if other.endswith(f"::{name}")), None)
                origin = resolve(module, reexport) if reexport else None
                # An item of another crate counts for the module that passes it on.
                return module if origin is None else origin
        return module

    return {
        (module, target)
        for module, text in code.items()
        for path in declared[module] + PATH.findall(USE.sub("", text))
        if (target := resolve(module, path)) is not None
    }


def check_modules(crate: str, ranks: dict[RustPath, int]) -> Iterator[str]:
    """Finds cycles in a crate, and imports against `ranks`: the rows of those of its modules that are layers."""
    graph: dict[RustPath, set[RustPath]] = defaultdict(set)
    for source, target in sorted(imports(ROOT / crate)):
        if crate in FULLY_LAYERED and source and not target:
            yield f"{crate}: {'::'.join(source)} imports from the crate's root, which has items of all layers"
        # An import counts for the two ancestors that have the same parent. A module and its own parts are one unit.
        depth = next((at + 1 for at, (one, other) in enumerate(zip(source, target)) if one != other), None)
        if depth is None:
            continue
        importer, imported = source[:depth], target[:depth]
        graph[importer].add(imported)
        if importer in ranks and imported in ranks and ranks[imported] >= ranks[importer]:
            yield f"{crate}: {'::'.join(source)} imports {'::'.join(target)}, whose layer is not above its own"
    try:
        graphlib.TopologicalSorter(graph).prepare()
    except graphlib.CycleError as error:
        yield f"{crate}: a cycle of imports: {' -> '.join('::'.join(module) for module in reversed(error.args[1]))}"


def check_layers(rows: list[list[str]], order: list[str]) -> Iterator[str]:
    """A layer is a crate's directory, or `CRATE/src/MODULE`."""
    ranks: dict[str, dict[RustPath, int]] = {}
    for rank, row in enumerate(rows):
        for layer in row:
            if not (ROOT / layer).exists():
                yield f"{layer} is in the table of layers, and does not exist"
            crate, _, module = layer.partition("/src/")
            ranks.setdefault(crate, {})[(module.removesuffix(".rs"),)] = rank
    if list(ranks) != [crate for crate in order if crate in ranks]:
        yield "the table of layers and the table of crates differ in their order"
    for crate, modules in ranks.items():
        if crate in FULLY_LAYERED:
            for path in sorted((ROOT / crate / "src").iterdir()):
                if path.stem != "lib" and (path.stem,) not in modules:
                    yield f"{path.relative_to(ROOT)} is missing in the table of layers"
        yield from check_modules(crate, modules)


def main() -> int:
    page = (ROOT / "ARCHITECTURE.md").read_text()
    order = [path for row in table(page, "## The crates") for path in row]
    problems = list(check_crates(order))
    problems += [problem for heading in LAYER_TABLES for problem in check_layers(table(page, heading), order)]
    problems += [problem for crate in ACYCLIC for problem in check_modules(crate, {})]
    for problem in problems:
        print(f"ARCHITECTURE.md: {problem}", file=sys.stderr)
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())

"""Links the program again, with the functions that run side by side. A step of tools/dist/build.

A working server runs a sixth of its code, scattered over all of it. The kernel reads the neighbours of each page too, so a small
machine would read the program again and again. qemu names each function that it translates, for any processor.
"""

import argparse
import filecmp
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections import defaultdict
from pathlib import Path

TOUR = Path(__file__).with_name("tour")
# With fewer functions, the tour has not been traced.
MIN_FUNCTIONS = 5000
# The functions in a line of the script, within which the linker chooses the order. It searches all sections again for each line.
GROUP = 64


def link(command: list[str], output: Path, *options: str) -> None:
    """Repeats rustc's command, which begins with its variables, for another file."""
    place = command.index("-o") + 1
    subprocess.run(["env", *command[:place], str(output), *command[place + 1 :], *options], check=True)


def trace(program: Path, options: argparse.Namespace, work: Path) -> list[str]:
    """The functions that the tour runs, in the order of their first calls."""
    subprocess.run([options.compiler, "image", "compile", "--into", program], check=True)
    tour = [TOUR, work, options.qemu, program, options.compiler, options.role]
    subprocess.run(["unshare", "--map-root-user", "--net", "--mount", *tour], check=True)
    names: dict[str, None] = {}
    # The server's functions come first, and then those that only an agent runs.
    for log in sorted(work.glob("*.trace"), reverse=True):
        with log.open(errors="replace") as lines:
            names.update((line[4:].strip(), None) for line in lines if line.startswith("IN: "))
    return list(names)


def with_aliases(names: list[str], program: Path) -> list[str]:
    """Equal functions share an address, and their section has the name of any one of them."""
    table = subprocess.run(["readelf", "--syms", "--wide", program], check=True, capture_output=True, text=True).stdout
    addresses = {}
    aliases = defaultdict(list)
    for address, name in re.findall(r"^ *\d+: (\w+) +\w+ FUNC .* (\S+)$", table, re.MULTILINE):
        addresses[name] = address
        aliases[address].append(name)
    return list(dict.fromkeys(alias for name in names if name in addresses for alias in aliases[addresses[name]]))


def script(functions: list[str]) -> str:
    """A linker script, because Zig refuses --symbol-ordering-file. In quotes, a name is no pattern."""
    sections = [f'".text.{name}" ".text.unlikely.{name}"' for name in functions]
    lines = "".join(f"*({' '.join(sections[first : first + GROUP])})\n" for first in range(0, len(sections), GROUP))
    return f"SECTIONS {{ .text.hot : {{\n{lines}}} }} INSERT BEFORE .text;\n"


def link_in_order(command: list[str], output: Path, options: argparse.Namespace) -> None:
    with tempfile.TemporaryDirectory(dir=output.parent) as directory:
        work = Path(directory)
        program = work / "sampan"
        link([word for word in command if word != "-Wl,--strip-all"], program)
        functions = with_aliases(trace(program, options, work), program)
        if len(functions) < MIN_FUNCTIONS:
            sys.exit(f"error: {options.qemu} has named only {len(functions)} functions")
        (work / "order.ld").write_text(script(functions))
        link(command, work / "ordered", f"-Wl,-T,{work}/order.ld")
        (work / "ordered").replace(output)
    print(f"{len(functions)} functions are side by side")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("command", type=Path, help="the output of rustc's --print link-args, whose inputs -C save-temps has kept")
    parser.add_argument("output", type=Path, help="the program, which is replaced")
    parser.add_argument("qemu", help="qemu-user for the program's processor")
    parser.add_argument("compiler", help="a sampan of the same sources that runs here, and has the compilers")
    parser.add_argument("role", choices=["server", "agent"], help="what the program can be")
    options = parser.parse_args()
    # It begins with `env` only if it removes variables.
    command = shlex.split(options.command.read_text().removeprefix("env "))
    linked = command[command.index("-o") + 1]
    if not filecmp.cmp(linked, options.output):
        sys.exit(f"error: {options.command} is the command of another build; remove {options.output.parent}, and build again")

    # It is kept, because the order takes minutes and Cargo often has nothing to do.
    ordered = options.command.with_suffix(".ordered")
    changed_at = max(path.stat().st_mtime for path in (options.command, TOUR, Path(__file__)))
    if not ordered.exists() or ordered.stat().st_mtime < changed_at:
        link_in_order(command, ordered, options)
    # The output is a hard link to Cargo's own file, which must stay as it is.
    options.output.unlink()
    shutil.copy(ordered, options.output)


if __name__ == "__main__":
    main()

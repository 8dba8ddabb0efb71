"""The machines on which the manual's commands run, and a reader who types them.

A machine has its own network, host name, home, /etc, /run and /var/lib, so the commands need none of the options that keep
other scenarios apart. Machines share the LAN 192.0.2.0/24, which has no way out.
"""

import os
import re
import shlex
import signal
import subprocess
import uuid
from functools import partial
from pathlib import Path

from harness import Cluster, Failure, attempt, passed, run, until
from pages import Step, matches, read_steps

# The LAN's switch is in the scenario's own network namespace.
SWITCH = "ip link add lan up type bridge; ip address add 192.0.2.254/24 dev lan"
# Seconds for a command or its output. Some pages compile a Rust project, also on a busy machine.
PATIENCE = 1800
NODE = re.compile(r"sampan (dev|server|agent)\b(?!.*--detach)")
# These change nothing, so they are repeated until they print what the page shows.
READS = re.compile(r"(sudo )?(curl|influx|mosquitto_rr|(kubectl|sampan) (get|describe|logs|health|\w+ (ls|list|pending)))\b")


def remove_cgroup(cgroup: Path) -> bool:
    """Raises OSError while the cgroup has a process."""
    cgroup.rmdir()
    return True


class Machine:
    """Namespaces that stand for a machine, with a shell that keeps its directory and variables between commands."""

    def __init__(self, lab: "Lab", name: str, image: Path | None) -> None:
        self.lab = lab
        self.name = name
        self.root = lab.work / name
        self.home = self.root / "home"
        self.number = len(lab.machines) + 1
        self.address = f"192.0.2.{self.number}"
        # A command that runs the shell, for example without privileges.
        self.wrapper: list[str] = []
        self.home.mkdir(parents=True)
        # In a terminal, curl shows no progress either.
        (self.home / ".curlrc").write_text("no-progress-meter\n")
        (self.root / "shell").write_text(f"export HOME={self.home} SERVICE_LOG={lab.work}/{name}-service.log; cd\n")
        holder = lab.spawn(name, "unshare", "--mount", "--net", "--uts", "sh", "-ec", self.boot_script(image))
        lab.wait(f"the machine {name}", (self.root / "booted").exists)
        self.enter = ["nsenter", f"--target={holder.pid}", "--mount", "--net", "--uts"]
        run("ip", "link", "add", f"port{self.number}", "type", "veth", "peer", "name", "eth0", "netns", str(holder.pid))
        run("ip", "link", "set", f"port{self.number}", "master", "lan", "up")
        self.run(f"ip link set lo up; ip link set eth0 up; ip address add {self.address}/24 dev eth0")
        self.run("ip route add default via 192.0.2.254")

    def boot_script(self, image: Path | None) -> str:
        """Mounts the machine's own directories. `image` has files that its disk came with."""
        lines = [f"echo {self.name} >/proc/sys/kernel/hostname", "mount -t tmpfs tmpfs /run", "mkdir -p /run/systemd/system"]
        for directory in ("/var/lib", "/mnt"):
            own = f"{self.root}{directory}"
            lines.append(f"mkdir -p {own}; mount --bind {own} {directory}")
        # In a container the temporary directory is an overlay itself, and cannot be the upper layer of another.
        lines.append(f"mkdir {self.root}/layers; mount -t tmpfs tmpfs {self.root}/layers")
        if not image:
            # A whiteout hides the directory at once. Removing it would race with other checks, which create and remove it.
            lines.append(f"mkdir {self.root}/layers/etc; mknod {self.root}/layers/etc/sampan c 0 0")
        for directory in ("/etc", "/opt", "/usr/local/bin"):
            own = f"{self.root}/layers{directory}"
            lower = f"{image}{directory}:{directory}" if image and Path(f"{image}{directory}").exists() else directory
            lines.append(f"mkdir -p {own} {own}.work")
            lines.append(f"mount -t overlay -o lowerdir={lower},upperdir={own},workdir={own}.work overlay {directory}")
        lines.append(f"rm -f /etc/resolv.conf /etc/machine-id; : >/etc/resolv.conf; echo {uuid.uuid4().hex} >/etc/machine-id")
        if not image:
            lines.append("rm -f /etc/systemd/system/sampan.service /usr/local/bin/sampan")
        lines.append(f"touch {self.root}/booted; exec sleep infinity")
        return "\n".join(lines)

    def shell(self, script: str) -> list[str]:
        """The command line that runs `script` in this machine's shell."""
        return [*self.enter, *self.wrapper, "bash", "-eo", "pipefail", "-c", f"exec 2>&1; . {self.root}/shell\n{script}"]

    def attempt(self, command: str) -> subprocess.CompletedProcess[str]:
        """Runs a command that may fail."""
        save = f"{{ export -p; printf 'cd %q\\n' \"$PWD\"; }} >{self.root}/shell"
        return attempt(*self.shell(f"{command}\nstatus=$?; {save}; exit $status"), timeout=PATIENCE)

    def run(self, command: str) -> str:
        """Returns the output of a command that must succeed."""
        done = self.attempt(command)
        if done.returncode != 0:
            raise Failure(f"{command}: {done.stdout}{done.stderr}")
        return done.stdout

    def start(self, command: str) -> str:
        """Runs a command in another terminal, and returns the name of its process."""
        name = f"{self.name}-{len(list(self.lab.work.glob('*.log')))}"
        self.lab.spawn(name, *self.shell(f"exec {command}"))
        return name

    def wait(self, command: str, pattern: str = "") -> str:
        """Repeats a command until it succeeds and its output has the pattern. Returns the pattern's group, if it has one."""

        def look() -> re.Match[str] | None:
            done = self.attempt(command)
            found = re.search(pattern, done.stdout, re.MULTILINE)
            if done.returncode != 0 or not found:
                raise OSError(done.stdout)
            return found

        found = until(command, look, PATIENCE, pause=1)
        return found[found.lastindex or 0]

    def limit_memory(self, size: str) -> None:
        """Limits the machine's service. Its commands stay outside, because they write to directories that are memory here."""
        own = re.search(r":memory:(.*)", Path("/proc/self/cgroup").read_text())
        parent, limit = (f"memory{own[1]}", "memory.limit_in_bytes") if own else ("", "memory.max")
        cgroup = Path("/sys/fs/cgroup", parent, f"{self.lab.work.name}-{self.name}")
        cgroup.mkdir()
        self.lab.cgroups.append(cgroup)
        (cgroup / limit).write_text(size)
        self.run(f"export SERVICE_CGROUP={cgroup}")

    def plug(self, state: str) -> None:
        """Sets the machine's cable `up` or `down`."""
        run("ip", "link", "set", f"port{self.number}", state)


class Lab(Cluster):
    """The machines of one story."""

    def __init__(self, title: str, sampan: str) -> None:
        super().__init__(title, sampan)
        self.machines: dict[str, Machine] = {}
        self.cgroups: list[Path] = []
        # The pages' commands use their defaults.
        for name in [name for name in os.environ if name.startswith(("SAMPAN_", "XDG_", "KUBECONFIG"))]:
            del os.environ[name]
        (self.work / "bin").mkdir()
        (self.work / "bin/sampan").symlink_to(self.sampan)
        os.environ["PATH"] = f"{self.work}/bin:{Path(__file__).resolve().parent}/bin:{os.environ['PATH']}"

    def machine(self, name: str, image: Path | None = None) -> Machine:
        """Switches a machine on. The first has the address 192.0.2.1, and so on."""
        self.machines[name] = Machine(self, name, image)
        return self.machines[name]

    def log(self, process: str) -> str:
        """What a process has printed."""
        return (self.work / f"{process}.log").read_text(errors="replace")

    def close(self) -> None:
        """Also ends the services, which are not children of this program."""
        if os.getppid() != 1:
            raise Failure("the lab is not in a PID namespace of its own")
        for entry in Path("/proc").glob("[0-9]*"):
            if int(entry.name) not in (1, os.getpid()):
                attempt("kill", "-KILL", entry.name)
        for process in self.processes.values():
            process.wait()
        for cgroup in self.cgroups:
            until(f"the removal of {cgroup}", partial(remove_cgroup, cgroup))


class Reader:
    """Follows a page from its top. A story steps in where the page's prose tells the reader to do something."""

    def __init__(self, machine: Machine, page: str) -> None:
        self.lab = machine.lab
        # Where commands without a comment `# on NAME` run.
        self.machine = machine
        self.steps = read_steps(page)
        # The real values of the page's placeholders.
        self.values: dict[str, str] = {}
        # The process of the last command that keeps running.
        self.running = ""

    def read_to(self, text: str) -> None:
        """Runs the steps before the next one that has `text`."""
        while self.steps and text not in self.steps[0].command:
            self.follow(self.steps.pop(0))
        if not self.steps:
            raise Failure(f"the page has no further command with {text!r}")

    def read_through(self, text: str) -> None:
        """Runs the steps up to the next one that has `text`, and that one."""
        self.read_to(text)
        self.follow(self.steps.pop(0))

    def skip(self, text: str) -> None:
        """Runs the steps before the next one that has `text`, and leaves that one out."""
        self.read_to(text)
        print(f"skipped {self.steps.pop(0).command}", flush=True)

    def finish(self) -> None:
        """Runs the remaining steps."""
        if not self.steps:
            raise Failure("the page has no further command")
        while self.steps:
            self.follow(self.steps.pop(0))

    def interrupt(self, process: str) -> None:
        """Presses Ctrl-C in the terminal of a process."""
        self.lab.stop(process, signal.SIGINT)

    def follow(self, step: Step) -> None:
        """Runs one step, and checks its output."""
        machine = self.lab.machines[step.machine] if step.machine else self.machine
        command = step.command
        for placeholder, value in self.values.items():
            command = command.replace(placeholder, value)
        if NODE.search(command) or "--watch" in command:
            output = self.start(machine, command, step.output)
        elif READS.match(command):
            output = until(command, lambda: [self.check(machine, command, step.output)], 300, pause=1)[0]
        else:
            output = self.check(machine, command, step.output)
        if "token create" in command:
            self.values["TOKEN"] = shlex.quote(output.split()[-1])
        passed(step.command.splitlines()[0])
        print("".join(f"        | {line}\n" for line in output.splitlines()), end="", flush=True)

    def start(self, machine: Machine, command: str, shown: str) -> str:
        """Starts a command that keeps running, and waits until it has printed what the page shows."""
        self.running = machine.start(command)
        if NODE.search(command):
            self.lab.wait("a healthy node", lambda: machine.attempt("sampan health").returncode == 0, PATIENCE)
        self.lab.wait(f"the output of {command}", lambda: matches(f"…{shown}…", self.lab.log(self.running)), PATIENCE)
        return self.lab.log(self.running)

    def check(self, machine: Machine, command: str, shown: str) -> str:
        """Runs a command once. Raises OSError, which `until` tolerates, if it fails or prints something else."""
        done = machine.attempt(command)
        if done.returncode != 0 or (shown and not matches(shown, done.stdout)):
            raise OSError(f"{command} has ended with {done.returncode} and printed:\n{done.stdout}{done.stderr}")
        return done.stdout

"""The machines of the random day: each has a memory cgroup, a disk, a clock and an uncached copy of the binary."""

import ctypes
import glob
import http.client
import os
import re
import shutil
import subprocess
import threading
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

from harness import UNAVAILABLE, Cluster, Failure, Word, isolate, live_bytes, run, until

SERVER_ADDRESS = "198.51.100.1"
AGENT_ADDRESS = "198.51.100.2"
REGISTRY = f"{SERVER_ADDRESS}:5000"
# What a machine rightly reports for some minutes after more work than its memory is meant for.
SHORT_OF_MEMORY = {"Thrashing", "CompilerPaging"}
CLONE_NEWNET = 0x40000000
T = TypeVar("T")


def eventually(what: str, look: Callable[[], T | None], timeout: float = 240) -> T:
    """Repeats a call until it returns something, whatever commands fail or fields are missing meanwhile."""
    return until(what, look, timeout, 0.5, (Failure, KeyError, *UNAVAILABLE))


def http_status(address: str, port: int, host: str = "localhost") -> int:
    connection = http.client.HTTPConnection(address, port, timeout=30)
    try:
        connection.request("GET", "/", headers={"Host": host})
        return connection.getresponse().status
    finally:
        connection.close()


@dataclass(frozen=True)
class Usage:
    """What a process holds."""

    live_mib: float
    files: int
    threads: int


class Machine:
    """A server or an agent; its name is its role."""

    def __init__(self, name: str, cluster: Cluster, memory: str, disk: str = "600M") -> None:
        self.name, self.cluster, self.directory = name, cluster, cluster.work / name
        self.disk, self.image, self.clock = self.directory / "disk", self.directory / "disk.img", self.directory / "clock"
        self.data, self.binary = cluster.data_dir(name), self.directory / "sampan"
        self.namespace = f"/run/netns/{name}"
        self.options: list[Word] = []
        self.process: subprocess.Popen[bytes] | None = None
        # Set while the machine's neighbour pod must answer.
        self.is_serving = threading.Event()
        self.disk.mkdir(parents=True)
        self.set_clock("+0")
        run("truncate", "-s", disk, self.image)
        run("mkfs.ext4", "-q", "-m", "0", self.image)
        self.mount()
        # The cgroup pays for the pages of code that it reads first.
        shutil.copy(cluster.sampan, self.binary)
        with self.binary.open("rb") as file:
            os.fsync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        own = re.search(r":memory:(.*)", Path("/proc/self/cgroup").read_text())
        parent, limit = (f"memory{own[1]}", "memory.limit_in_bytes") if own else ("", "memory.max")
        self.cgroup = Path("/sys/fs/cgroup", parent, f"sampan-day-{name}-{os.getpid()}")
        self.cgroup.mkdir()
        self.limit = self.cgroup / limit
        self.limit.write_text(memory)

    def mount(self) -> None:
        run("mount", "-o", "loop,errors=remount-ro", self.image, self.disk)

    def set_clock(self, offset: str) -> None:
        """Sets the difference to the real time, in libfaketime's syntax."""
        new = self.clock.with_suffix(".new")
        new.write_text(f"{offset}\n")
        new.replace(self.clock)

    def start(self) -> None:
        clock = [f"LD_PRELOAD={glob.glob('/usr/lib/*/faketime/libfaketimeMT.so.1')[0]}", f"FAKETIME_TIMESTAMP_FILE={self.clock}"]
        clock += ["FAKETIME_CACHE_DURATION=1", "FAKETIME_DONT_FAKE_MONOTONIC=1", "NO_FAKE_STAT=1"]
        enter = f'echo $$ >{self.cgroup}/cgroup.procs && ulimit -n 1024 && exec "$@"'
        program: list[Word] = ["sh", "-c", enter, "sh", "nsenter", f"--net={self.namespace}", "env", *clock]
        program += ["SAMPAN_COUNT_HEAP=1", self.binary]
        self.process = self.cluster.start_node(self.name, self.name, *self.options, program=program)

    def kill(self) -> None:
        self.is_serving.clear()
        if self.process:
            self.process = None
            self.cluster.kill(self.name)

    def enter_network(self) -> None:
        """Moves the calling thread into the machine's network namespace."""
        with open(self.namespace, "rb") as file:
            if ctypes.CDLL(None, use_errno=True).setns(file.fileno(), CLONE_NEWNET) != 0:
                raise OSError(ctypes.get_errno(), f"failed to enter {self.namespace}")

    def check_alive(self) -> None:
        events = "".join(file.read_text() for name in ("oom_control", "events") for file in self.cgroup.glob(f"memory.{name}"))
        if re.search(r"^oom_kill [1-9]", events, re.MULTILINE):
            raise Failure(f"the kernel has killed a process of the {self.name}")
        if (process := self.process) and process.poll() is not None and process is self.process:
            raise Failure(f"the {self.name} has ended with {process.returncode}")

    def usage(self) -> Usage:
        if not self.process:
            raise Failure(f"the {self.name} does not run")
        directory = Path("/proc", str(self.process.pid))
        metrics = f"/api/v1/nodes/{self.name}/proxy/metrics"
        # Just after a fault, the server may not reach the node yet.
        live = eventually("the metrics", lambda: live_bytes(self.cluster.api().send("GET", metrics)[1]))
        live_mib = round(live / 2**20, 2)
        return Usage(live_mib, len(os.listdir(directory / "fd")), len(os.listdir(directory / "task")))

    def describe(self) -> str:
        """Its memory, and what it has read from its disks: a machine that is short of memory reads its code again and again."""
        if not self.process:
            raise Failure(f"the {self.name} does not run")
        directory = Path("/proc", str(self.process.pid))
        anonymous = re.search(r"RssAnon:\s+(\d+)", (directory / "status").read_text())
        read = re.search(r"read_bytes: (\d+)", (directory / "io").read_text())
        if not anonymous or not read:
            raise Failure(f"the {self.name} has ended")
        return f"{self.name} {int(anonymous[1]) / 1024:4.1f} MiB anonymous, {int(read[1]) >> 20} MiB read"

    def remove(self) -> None:
        self.kill()
        run("umount", "--recursive", "--lazy", self.disk)
        until("the end of the cgroup's processes", lambda: not (self.cgroup / "cgroup.procs").read_text(), 600)
        self.cgroup.rmdir()


class Lab(Cluster):
    """A server in this program's own network namespace, and an agent in another one."""

    # The usual temporary directory may be in memory.
    work_parent = "/var/tmp"
    keeps_work_after_failure = True

    def __init__(self, title: str, sampan: Path, server_memory: str, agent_memory: str, disk: str = "600M") -> None:
        # The machines' records of their mounts stay out of this one's files.
        isolate("mount --mkdir -t tmpfs tmpfs /etc/sampan")
        super().__init__(title, sampan)
        run("ip", "netns", "attach", "server", str(os.getpid()))
        run("ip", "netns", "add", "agent")
        run("ip", "link", "add", "eth0", "type", "veth", "peer", "name", "eth0", "netns", "agent")
        for name, own, other in (("server", SERVER_ADDRESS, AGENT_ADDRESS), ("agent", AGENT_ADDRESS, SERVER_ADDRESS)):
            setup = f"link set lo up\nlink set eth0 up\naddress add {own}/24 dev eth0\nroute add default via {other}\n"
            run("ip", "-n", name, "-batch", "-", stdin=setup)
        self.server = Machine("server", self, server_memory, disk)
        self.agent = Machine("agent", self, agent_memory)
        self.machines = [self.server, self.agent]

    def data_dir(self, name: str) -> Path:
        """It is on the machine's disk, and begins empty: compiling with little memory is part of the check."""
        return self.work / name / "disk/sampan"

    def close(self) -> None:
        for machine in self.machines:
            machine.remove()
        super().close()

    def start(self) -> None:
        registries, resolver = self.work / "registries.yaml", self.work / "resolv.conf"
        registries.write_text(f'mirrors: {{"{REGISTRY}": {{endpoint: ["http://{REGISTRY}"]}}}}\n')
        resolver.touch()
        common: list[Word] = ["--private-registry", registries, "--resolv-conf", resolver]
        common += ["--eviction-pressure-transition-period", "10s"]
        self.server.options = [*common, "--ui"]
        self.server.start()
        self.await_api()
        self.agent.options = [*common, "--server", f"https://{SERVER_ADDRESS}:6443", "--token", self.token("server")]
        self.agent.start()
        self.await_health()

    def await_health(self) -> None:
        """Waits until both machines are healthy, and take new pods."""

        def is_healthy() -> bool:
            for machine in self.machines:
                self.admin(machine.name, "health", "--ignore-pods")
                # This waits until the server reaches the node: an agent needs a moment to notice the server's restart.
                machine.usage()
                node = self.api().get(f"/api/v1/nodes/{machine.name}")
                holding = {found["type"] for found in node["status"]["conditions"] if found["status"] == "True"}
                if holding - SHORT_OF_MEMORY != {"Ready"} or node["spec"].get("taints"):
                    raise Failure(f"the {machine.name} has the conditions {holding} and the taints {node['spec'].get('taints')}")
            return True

        eventually("healthy machines", is_healthy)

"""Runs sampan on stock Debian with systemd and cgroup v2, in 256 MB under qemu's software emulation.

It installs the service and an application, runs pods that leak, reboots without a network, and cuts the power. A cut
kills qemu: the machine loses its page cache, but the emulated disk has no volatile cache to lose.
"""

import argparse
import base64
import itertools
import random
import socket
import subprocess
import sys
import tarfile
import tempfile
import threading
import time
from pathlib import Path

from api_client import UNAVAILABLE, Client, Object, until

REPOSITORY = Path(__file__).resolve().parent.parent
PODS = "/api/v1/namespaces/default/pods"
MAPS = "/api/v1/namespaces/default/configmaps"
# Keeps a failed check from hanging; emulation is slow, and its speed is not checked.
TIMEOUT = 1800
# Keeps 48 KB more in each iteration.
LEAK = 'chunk=$(seq 10000); i=0; while :; do i=$((i + 1)); eval "kept$i=\\$i\\$chunk"; done'


def check(what: str, holds: bool, found: object = "") -> None:
    if not holds:
        raise SystemExit(f"FAILED  {what}: {found}")
    print(f"ok      {what}", flush=True)


class Machine:
    """The emulated machine. Its network reaches nothing; the API's port is forwarded to it."""

    def __init__(self, image: Path, work: Path) -> None:
        self.image, self.work = image, work
        self.qemu: subprocess.Popen[bytes] | None = None
        self.port = 0
        subprocess.run(["cp", "--sparse=always", image / "disk.img", work], check=True)

    def boot(self, network: list[str]) -> None:
        """Returns when the machine's shell accepts commands."""
        ours, theirs = socket.socketpair()
        ours.settimeout(TIMEOUT)
        self.serial, self.responses = ours, ours.makefile("rb")
        command = ["qemu-system-x86_64", "-accel", "tcg", "-cpu", "Nehalem", "-m", "256", "-nodefaults", "-no-reboot"]
        command += ["-kernel", f"{self.image}/vmlinuz", "-initrd", f"{self.image}/initrd.img", "-display", "none"]
        command += [
            "-append",
            "root=/dev/vda ro console=ttyS0 quiet panic=-1 no_timer_check",
            "-serial",
            f"file:{self.work}/console",
        ]
        command += ["-chardev", f"socket,id=shell,fd={theirs.fileno()}", "-serial", "chardev:shell"]
        command += ["-drive", f"file={self.work}/disk.img,format=raw,if=virtio"]
        command += ["-drive", f"file={self.work}/files.tar,format=raw,if=virtio,readonly=on", *network]
        with theirs:
            self.qemu = subprocess.Popen(command, pass_fds=[theirs.fileno()])
        if not any(line.endswith(b"ready\n") for line in self.responses):
            raise SystemExit(f"FAILED  the machine does not boot:\n{(self.work / 'console').read_text()}")

    def boot_with_network(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.port = free.getsockname()[1]
        self.boot(["-nic", f"user,model=virtio-net-pci,restrict=on,hostfwd=tcp:127.0.0.1:{self.port}-:6443"])

    def send(self, script: str) -> None:
        self.serial.sendall(base64.b64encode(script.encode()) + b"\n")

    def try_run(self, script: str) -> tuple[int, str]:
        """Runs a script as root; returns its exit code and output."""
        self.send(script)
        code, _, output = self.responses.readline().partition(b" ")
        if not code:
            raise SystemExit(f"FAILED  the machine has stopped:\n{(self.work / 'console').read_text()}")
        return int(code), base64.b64decode(output).decode(errors="replace").strip()

    def run(self, script: str) -> str:
        code, output = self.try_run(f"set -e; {script}")
        if code:
            raise SystemExit(f"FAILED  {script} (exit {code}):\n{output}")
        return output

    def api(self) -> Client:
        def connect() -> Client:
            client = Client(self.try_run("cat /etc/sampan/sampan.yaml")[1], self.port)
            client.get("/api/v1/namespaces/default")
            return client

        return until("the API", connect, 2, TIMEOUT)

    def await_page(self, path: str, part: str) -> None:
        """Waits until the application responds through its ingress."""
        request = f"curl -sf --max-time 60 http://127.0.0.1{path}"
        until(f"{part!r} at {path}", lambda: part in self.try_run(request)[1], 3, TIMEOUT)

    def await_application(self) -> None:
        self.await_page("/", "Harbour shop")
        self.await_page("/api/goods/", "lantern")
        self.await_page("/api/orders", "[")

    def shut_down(self) -> None:
        self.send("systemctl reboot")
        if self.qemu:
            self.qemu.wait(TIMEOUT)

    def cut_power(self) -> None:
        if self.qemu:
            self.qemu.kill()
            self.qemu.wait()


def install(machine: Machine) -> None:
    machine.boot_with_network()
    facts = machine.run("stat -fc %T /sys/fs/cgroup; cat /proc/1/comm; grep -E 'MemTotal|SwapTotal' /proc/meminfo").split()
    is_small = facts[:2] == ["cgroup2fs", "systemd"] and int(facts[3]) < 256 * 1024 and facts[6] == "0"
    check("the machine has systemd, cgroup v2, 256 MB and no swap", is_small, facts)
    machine.run("tar -xf /dev/vdb -C /root; /root/sampan check; /root/sampan install server")
    machine.api()
    check("'sampan install' starts the service", machine.run("systemctl is-active sampan") == "active")
    machine.run("sampan image import orders /root/orders.wasm; mkdir -p /var/lib/sampan/manifests")
    machine.run("cp /root/shop.yaml /root/orders.yaml /var/lib/sampan/manifests; sync")
    machine.await_application()
    orders = machine.run("curl -sf -d rope http://127.0.0.1/api/orders")
    check("the application serves its page and takes an order", "rope" in orders, orders)
    print(machine.run("grep -E 'RssAnon|RssFile' /proc/$(systemctl show -P MainPID sampan)/status; grep MemAv /proc/meminfo"))


def leak(machine: Machine, name: str, resources: Object) -> None:
    api = machine.api()

    def others() -> object:
        pods = [pod for pod in api.get(PODS)["items"] if pod["metadata"]["name"] != name]
        containers = {pod["metadata"]["uid"]: pod["status"].get("containerStatuses", []) for pod in pods}
        states = {uid: [(one["restartCount"], one["state"]) for one in statuses] for uid, statuses in containers.items()}
        return states, machine.run("systemctl show -p MainPID -p NRestarts sampan")

    def ended() -> Object | None:
        status: Object = api.get(f"{PODS}/{name}")["status"]
        return status if status["phase"] in ("Failed", "Succeeded") else None

    before = others()
    container = {"name": "leak", "image": "sampan/toolbox", "command": ["sh", "-c", LEAK], "resources": resources}
    api.call("POST", PODS, {"metadata": {"name": name}, "spec": {"restartPolicy": "Never", "containers": [container]}})
    status = until(f"the end of {name}", ended, 2, TIMEOUT)
    reasons = [status.get("reason")]
    reasons += [one["state"].get("terminated", {}).get("reason") for one in status.get("containerStatuses", [])]
    check(f"the pod {name} ends for lack of memory", "OOMKilled" in reasons or "Evicted" in reasons, status)
    killed = machine.run("grep oom_kill /proc/vmstat")
    check("the kernel has killed no process", killed == "oom_kill 0", killed)
    machine.await_application()
    after = others()
    check("sampan and the other pods have not restarted", after == before, (before, after))
    api.delete(f"{PODS}/{name}")


def reboot_without_network(machine: Machine) -> None:
    # Without its time limit, a service that waits for the network never starts.
    override = "/etc/systemd/system/systemd-networkd-wait-online.service.d"
    waits = "[Service]\\nExecStart=\\nExecStart=/lib/systemd/systemd-networkd-wait-online --timeout=0\\n"
    machine.run(f"mkdir -p {override}; printf '{waits}' >{override}/forever.conf")
    machine.shut_down()
    machine.boot([])
    machine.await_application()
    machine.await_page("/api/orders", "rope")
    interfaces = machine.run("ls /sys/class/net")
    check("without a network the application starts, and has its order", "en" not in interfaces, interfaces)
    machine.shut_down()
    machine.boot_with_network()


def write_until_cut(api: Client, prefix: str, acknowledged: list[str]) -> None:
    try:
        for number in itertools.count():
            name = f"{prefix}-{number}"
            api.call("POST", MAPS, {"metadata": {"name": name}, "data": {"text": name * 50}})
            acknowledged.append(name)
    except UNAVAILABLE:
        pass


def cut_power(machine: Machine, number: int, acknowledged: list[str]) -> None:
    wanted = len(acknowledged) + random.randint(20, 200)
    arguments = [(machine.api(), f"cut-{number}-{writer}", acknowledged) for writer in range(3)]
    writers = [threading.Thread(target=write_until_cut, args=own) for own in arguments]
    for writer in writers:
        writer.start()
    until("the writes", lambda: len(acknowledged) >= wanted, 0.01, TIMEOUT)
    machine.cut_power()
    for writer in writers:
        writer.join()
    machine.boot_with_network()
    if number % 2 == 0:
        # Another cut, while sampan recovers from the first.
        time.sleep(random.uniform(0, 5))
        machine.cut_power()
        machine.boot_with_network()
    stored = {one["metadata"]["name"]: one.get("data") for one in machine.api().get(MAPS)["items"]}
    lost = [name for name in acknowledged if stored.get(name) != {"text": name * 50}]
    machine.await_application()
    check(f"after power cut {number} the application runs, and all {len(acknowledged)} writes are stored", not lost, lost)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("sampan", type=Path, help="a release build for x86-64")
    parser.add_argument("image", type=Path, help="the directory that .ci/debian-image prints")
    parser.add_argument("--cuts", type=int, default=6, help="the number of power cuts during writes")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as work:
        with tarfile.open(Path(work, "files.tar"), "w", dereference=True) as files:
            files.add(options.sampan, "sampan")
            for name in ("examples/shop/shop.yaml", "examples/shop/orders.yaml", "modules/dist/orders.wasm"):
                files.add(REPOSITORY / name, Path(name).name)
        machine = Machine(options.image, Path(work))
        try:
            install(machine)
            leak(machine, "leak-with-limit", {"limits": {"memory": "32Mi"}})
            leak(machine, "leak-without-limit", {})
            reboot_without_network(machine)
            acknowledged: list[str] = []
            for number in range(1, options.cuts + 1):
                cut_power(machine, number, acknowledged)
        except SystemExit:
            if machine.qemu and machine.qemu.poll() is None:
                print(machine.try_run("journalctl --no-pager -n 40 -u sampan; dmesg | tail -n 20")[1])
            raise
        finally:
            machine.cut_power()
    return 0


if __name__ == "__main__":
    sys.exit(main())

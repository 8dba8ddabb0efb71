"""Runs sampan on stock Debian with systemd and cgroup v2, under qemu's software emulation. Each part has a new machine.

small: 256 MB, without containerd. Installs the service and an application, runs pods that leak, reboots without a
network, and cuts the power. A cut kills qemu: the machine loses its page cache, but the emulated disk has no volatile
cache to lose.

gateway: 512 MB. Runs a Linux and a WebAssembly pod beside containerd, udev, systemd-resolved, nftables.service and
dnsmasq, restarts these, and uninstalls the service.

laptop: 2 GB. An ordinary user runs `sampan dev --linux` in a delegated cgroup, where limits hold and usage is measured.

pi: 512 MB, with the memory controller off, as Raspberry Pi OS has it. `sampan check` and the list of problems name the cure.
"""

import argparse
import base64
import itertools
import json
import random
import shlex
import socket
import subprocess
import tarfile
import threading
import time
from pathlib import Path

from harness import UNAVAILABLE, Client, Cluster, Failure, Object, free_port, passed, until

REPOSITORY = Path(__file__).resolve().parents[2]
# The parts, with the megabytes of their machines.
PARTS = {"small": 256, "gateway": 512, "laptop": 2048, "pi": 512}
KERNEL_OPTIONS = {"small": "systemd.mask=containerd.service", "pi": "cgroup_disable=memory"}
PODS = "/api/v1/namespaces/default/pods"
SERVICES = "/api/v1/namespaces/default/services"
MAPS = "/api/v1/namespaces/default/configmaps"
# Keeps a failed check from hanging; emulation is slow, and its speed is not checked.
TIMEOUT = 1800
# Keeps 48 KB more in each iteration.
LEAK = 'chunk=$(seq 10000); i=0; while :; do i=$((i + 1)); eval "kept$i=\\$i\\$chunk"; done'

GATEWAY_UNITS = "containerd systemd-udevd systemd-resolved nftables dnsmasq"
LINUX_IMAGE = "localhost/shell:1"
# Imports the machine's busybox into containerd, as that image and as the one for sandboxes.
IMPORT_IMAGES = f"""
cd "$(mktemp -d)"; mkdir -p root/bin root/tmp; cp /bin/busybox root/bin
for name in $(busybox --list); do [ "$name" = busybox ] || ln -s busybox "root/bin/$name"; done
tar -C root -cf layer.tar .
printf '{{"architecture": "amd64", "os": "linux", "config": {{"Env": ["PATH=/bin"], "Cmd": ["sleep", "2147483647"]}},
  "rootfs": {{"type": "layers", "diff_ids": ["sha256:%s"]}}}}' "$(sha256sum layer.tar | cut -c1-64)" >config.json
sandbox=$(containerd config dump | sed -En 's/^ *sandbox(_image)? = .(.*).$/"\\2"/p')
echo '[{{"Config": "config.json", "Layers": ["layer.tar"], "RepoTags": ["{LINUX_IMAGE}", '"$sandbox"']}}]' >manifest.json
tar -cf image.tar manifest.json config.json layer.tar
ctr -n k8s.io images import image.tar
"""
# A web server behind a second interface, at the address that dnsmasq has for it. It has no route to the pods.
START_PLC = """
ip netns add plc; ip link add plc0 type veth peer name eth0 netns plc
ip address add 192.168.77.1/24 dev plc0; ip link set plc0 up
ip -n plc address add 192.168.77.2/24 dev eth0; ip -n plc link set eth0 up
mkdir -p /srv/plc; echo from the PLC >/srv/plc/index.html; ip netns exec plc busybox httpd -h /srv/plc
"""
# Prints all that sampan could leave behind.
LIST_TRACES = """
ls /sys/class/net /run/netns; ip -4 route show table all; ip -4 rule; nft list tables | sort
cat /proc/sys/vm/max_map_count; ctr -n k8s.io containers list --quiet
find / /run /dev/shm /sys/fs/cgroup -xdev -ignore_readdir_race \\
  -name '*sampan*' -o -name 'kubepods*' -o -name kubelet -o -path '/usr/lib/cni/*' | sort
"""


def check(what: str, holds: bool, found: object = "") -> None:
    if not holds:
        raise Failure(f"{what}: {found}")
    passed(what)


class Machine:
    """The emulated machine. Its network reaches nothing; the API's port is forwarded to it."""

    def __init__(self, image: Path, work: Path, megabytes: int, kernel_options: str = "") -> None:
        self.image, self.work, self.megabytes, self.kernel_options = image, work, megabytes, kernel_options
        self.qemu: subprocess.Popen[bytes] | None = None
        self.port = 0
        subprocess.run(["cp", "--sparse=always", image / "disk.img", work], check=True)

    def boot(self, network: list[str]) -> None:
        """Returns when the machine's shell accepts commands."""
        ours, theirs = socket.socketpair()
        ours.settimeout(TIMEOUT)
        self.serial, self.responses = ours, ours.makefile("rb")
        command = [
            "qemu-system-x86_64",
            "-accel",
            "tcg",
            "-cpu",
            "Nehalem",
            "-m",
            str(self.megabytes),
            "-nodefaults",
            "-no-reboot",
        ]
        command += ["-kernel", f"{self.image}/vmlinuz", "-initrd", f"{self.image}/initrd.img", "-display", "none"]
        command += [
            "-append",
            f"root=/dev/vda ro console=ttyS0 quiet panic=-1 no_timer_check {self.kernel_options}",
            "-serial",
            f"file:{self.work}/console",
        ]
        command += ["-chardev", f"socket,id=shell,fd={theirs.fileno()}", "-serial", "chardev:shell"]
        command += ["-drive", f"file={self.work}/disk.img,format=raw,if=virtio"]
        command += ["-drive", f"file={self.work}/files.tar,format=raw,if=virtio,readonly=on", *network]
        with theirs:
            self.qemu = subprocess.Popen(command, pass_fds=[theirs.fileno()])
        if not any(line.endswith(b"ready\n") for line in self.responses):
            raise Failure(f"the machine does not boot:\n{(self.work / 'console').read_text()}")

    def boot_with_network(self) -> None:
        self.port = free_port()
        self.boot(["-nic", f"user,model=virtio-net-pci,restrict=on,hostfwd=tcp:127.0.0.1:{self.port}-:6443"])

    def send(self, script: str) -> None:
        self.serial.sendall(base64.b64encode(script.encode()) + b"\n")

    def try_run(self, script: str) -> tuple[int, str]:
        """Runs a script as root; returns its exit code and output."""
        self.send(script)
        code, _, output = self.responses.readline().partition(b" ")
        if not code:
            raise Failure(f"the machine has stopped:\n{(self.work / 'console').read_text()}")
        return int(code), base64.b64decode(output).decode(errors="replace").strip()

    def run(self, script: str) -> str:
        code, output = self.try_run(f"set -e; {script}")
        if code:
            raise Failure(f"{script} (exit {code}):\n{output}")
        return output

    def api(self) -> Client:
        def connect() -> Client:
            client = Client(self.try_run("cat /etc/sampan/sampan.yaml")[1], self.port)
            client.get("/api/v1/namespaces/default")
            return client

        return until("the API", connect, TIMEOUT, 2)

    def await_page(self, path: str, part: str) -> None:
        """Waits until the application responds through its ingress."""
        request = f"curl -sf --max-time 60 http://127.0.0.1{path}"
        until(f"{part!r} at {path}", lambda: part in self.try_run(request)[1], TIMEOUT, 3)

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
    status = until(f"the end of {name}", ended, TIMEOUT, 2)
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
    until("the writes", lambda: len(acknowledged) >= wanted, TIMEOUT, 0.01)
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


def small(machine: Machine, cuts: int) -> None:
    install(machine)
    leak(machine, "leak-with-limit", {"limits": {"memory": "32Mi"}})
    leak(machine, "leak-without-limit", {})
    reboot_without_network(machine)
    acknowledged: list[str] = []
    for number in range(1, cuts + 1):
        cut_power(machine, number, acknowledged)


def serve(api: Client, name: str, container: Object) -> None:
    """Creates a pod that listens on port 8080, and a Service with its name."""
    container = {"name": name, "imagePullPolicy": "IfNotPresent", "ports": [{"containerPort": 8080}], **container}
    spec = {"terminationGracePeriodSeconds": 1, "containers": [container]}
    api.call("POST", PODS, {"metadata": {"name": name, "labels": {"app": name}}, "spec": spec})
    ports = [{"port": 80, "targetPort": 8080}]
    api.call("POST", SERVICES, {"metadata": {"name": name}, "spec": {"selector": {"app": name}, "ports": ports}})


def fetch(machine: Machine, image: str, url: str, dns_policy: str = "ClusterFirst") -> str:
    """Runs a pod that prints its resolv.conf, and requests a URL until that succeeds. Returns its log."""
    api = machine.api()
    script = f"cat /etc/resolv.conf; until wget -qO- {url}; do sleep 2; done"
    container = {"name": "fetch", "image": image, "imagePullPolicy": "IfNotPresent", "command": ["sh", "-c", script]}
    spec = {"restartPolicy": "OnFailure", "dnsPolicy": dns_policy, "containers": [container]}
    created = api.call("POST", PODS, {"metadata": {"generateName": "fetch-"}, "spec": spec})
    pod = f"{PODS}/{created['metadata']['name']}"
    until(f"{url} in a pod of {image}", lambda: api.get(pod)["status"]["phase"] == "Succeeded", TIMEOUT, 2)
    log = api.send("GET", f"{pod}/log")[1]
    api.delete(pod)
    return log


def talk(machine: Machine, when: str) -> None:
    log = fetch(machine, LINUX_IMAGE, "http://wasm/")
    check(f"{when}, a Linux pod reaches a WebAssembly pod by its name", "from WebAssembly" in log, log)
    log = fetch(machine, "sampan/toolbox", "http://linux/")
    check(f"{when}, a WebAssembly pod reaches a Linux pod by its name", "from Linux" in log, log)
    log = fetch(machine, LINUX_IMAGE, "http://plc.factory.example/", "Default")
    is_usable = "nameserver 127." not in log and "." not in log.split()
    check(f"{when}, a Linux pod reaches a PLC by a name of the machine's resolver", is_usable and "from the PLC" in log, log)


def boot_gateway(machine: Machine) -> None:
    machine.boot_with_network()
    # The shell may be ready before these.
    states = machine.try_run(f"systemctl start {GATEWAY_UNITS} systemd-networkd; systemctl is-active {GATEWAY_UNITS}")[1]
    check(f"the machine runs {GATEWAY_UNITS}", set(states.split()) == {"active"}, states)
    machine.run(START_PLC)
    until("the machine's network", lambda: "default via" in machine.run("ip -4 route"), TIMEOUT, 2)


def gateway(machine: Machine) -> None:
    boot_gateway(machine)
    resolv_conf = machine.run("cat /etc/resolv.conf")
    check("the machine's resolver is the stub of systemd-resolved", "nameserver 127.0.0.53" in resolv_conf, resolv_conf)
    machine.run(f"tar -xf /dev/vdb -C /root; {IMPORT_IMAGES}")
    before = machine.run(LIST_TRACES)
    machine.run("/root/sampan install server")
    api = machine.api()
    serve(api, "wasm", {"image": "sampan/hello-http", "env": [{"name": "GREETING", "value": "from WebAssembly"}]})
    script = "echo from Linux >/tmp/index.html; exec httpd -f -p 8080 -h /tmp"
    serve(api, "linux", {"image": LINUX_IMAGE, "command": ["sh", "-c", script]})
    talk(machine, "after the installation")

    machine.run("systemctl restart nftables")
    talk(machine, "after nftables.service has flushed the ruleset")

    machine.run("systemctl stop containerd; systemctl restart sampan; systemctl start containerd")
    talk(machine, "when containerd starts after sampan")

    no_stub = "printf '[Resolve]\\nDNSStubListener=no\\n' >/etc/systemd/resolved.conf.d/no-stub.conf"
    machine.run(f"{no_stub}; rm /etc/dnsmasq.d/loopback.conf; systemctl restart systemd-resolved; systemctl restart dnsmasq")
    listeners = machine.run("ss -Hlnu sport = :53")
    check("dnsmasq starts on all addresses while sampan runs", "0.0.0.0:53" in listeners.split(), listeners)
    machine.shut_down()
    boot_gateway(machine)
    talk(machine, "after a reboot with dnsmasq on all addresses")

    machine.run("sampan uninstall --purge")
    after = machine.run(LIST_TRACES)
    check("'sampan uninstall --purge' leaves nothing", after == before, set(after.splitlines()) ^ set(before.splitlines()))


def laptop(machine: Machine) -> None:
    machine.boot_with_network()
    machine.run("tar -xf /dev/vdb -C /usr/local/bin sampan; useradd -m sailor; loginctl enable-linger sailor")
    machine.run("systemctl start user@$(id -u sailor)")
    machine.run(f"{IMPORT_IMAGES}\ninstall -m 644 image.tar /home/sailor")

    def sampan(arguments: str) -> str:
        session = "HOME=/home/sailor XDG_RUNTIME_DIR=/run/user/$(id -u sailor) PATH=/usr/local/bin:/usr/bin"
        user = "setpriv --reuid sailor --regid sailor --clear-groups"
        return machine.run(f"cd /home/sailor; {user} env -i {session} sampan {arguments}")

    def start(name: str, script: str, limits: Object) -> None:
        container = {"name": name, "image": LINUX_IMAGE, "command": ["sh", "-c", script], "resources": {"limits": limits}}
        spec = {"restartPolicy": "Never", "terminationGracePeriodSeconds": 1, "containers": [container]}
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}
        machine.run(f"echo {shlex.quote(json.dumps(pod))} >/home/sailor/pod.json")
        sampan("apply -f pod.json")

    def await_state(name: str, state: str) -> None:
        query = f"get pod {name} -o 'jsonpath={{.status.containerStatuses[0].state}}'"
        until(f"{name} to be {state}", lambda: state in sampan(query), TIMEOUT, 5)

    started = sampan("dev --name laptop --linux --detach")
    check("the cluster starts without a warning", "warn" not in started.lower(), started)
    sampan(f"image import {LINUX_IMAGE} image.tar")
    start("greedy", "dd if=/dev/zero of=/dev/null bs=100M count=1", {"memory": "32Mi"})
    await_state("greedy", "OOMKilled")
    passed("a container that exceeds its memory limit is killed")

    start("busy", "while :; do :; done", {"cpu": "100m"})
    await_state("busy", "running")
    limit = sampan("exec busy -- cat /sys/fs/cgroup/cpu.max")
    check("a container has its CPU limit", limit == "10000 100000", limit)
    usage = "get pods.metrics.k8s.io -o 'jsonpath={.items[*].containers[*].name}'"
    until("its usage", lambda: "busy" in sampan(usage), TIMEOUT, 5)
    passed("its usage is measured")

    sampan("cluster delete laptop")
    traces = (
        "ls /home/sailor/.local/share/sampan-clusters; find /sys/fs/cgroup/user.slice /tmp -name '*sampan*' -o -name kubepods"
    )
    until("no file and no cgroup to be left", lambda: not machine.try_run(traces)[1], 60, 2)
    passed("'sampan cluster delete' leaves no file and no cgroup")


def pi(machine: Machine) -> None:
    cure = "cgroup_enable=memory"
    machine.boot_with_network()
    machine.run(f"systemctl start containerd; tar -xf /dev/vdb -C /root; {IMPORT_IMAGES}")
    report = machine.run("/root/sampan check")
    check("'sampan check' names the cure", cure in report, report)
    machine.run("/root/sampan install server")
    api = machine.api()
    serve(api, "free", {"image": LINUX_IMAGE})
    serve(api, "limited", {"image": LINUX_IMAGE, "resources": {"limits": {"memory": "32Mi"}}})
    until("the pod without a limit", lambda: api.get(f"{PODS}/free")["status"]["phase"] == "Running", TIMEOUT, 2)
    passed("a pod without a memory limit runs")
    until("the problem", lambda: cure in machine.try_run("sampan health")[1], TIMEOUT, 2)
    passed("the list of problems names the cure for a pod with a limit")


def run_part(part: str, image: Path, work: Path, cuts: int) -> None:
    machine = Machine(image, work, PARTS[part], KERNEL_OPTIONS.get(part, ""))
    try:
        if part == "small":
            small(machine, cuts)
        elif part == "gateway":
            gateway(machine)
        elif part == "laptop":
            laptop(machine)
        else:
            pi(machine)
    except Failure:
        if machine.qemu and machine.qemu.poll() is None:
            logs = "for unit in dnsmasq containerd sampan; do journalctl --no-pager -n 40 -u $unit; done"
            print(machine.try_run(f"{logs}; tail -n 5 /var/lib/sampan/kubelet/logs/*fetch*/*/*; dmesg | tail -n 20")[1])
        raise
    finally:
        machine.cut_power()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("sampan", type=Path, help="a release build for x86-64")
    parser.add_argument("image", type=Path, help="the directory that .ci/platforms/debian-image prints")
    parser.add_argument("--part", choices=PARTS, action="append", help="run only this part; may be repeated")
    parser.add_argument("--cuts", type=int, default=6, help="the number of power cuts during writes")
    options = parser.parse_args()
    with Cluster("machine", options.sampan) as cluster:
        with tarfile.open(cluster.work / "files.tar", "w", dereference=True) as files:
            files.add(options.sampan, "sampan")
            for name in ("examples/shop/shop.yaml", "examples/shop/orders.yaml", "modules/dist/orders.wasm"):
                files.add(REPOSITORY / name, Path(name).name)
        for part in options.part or PARTS:
            run_part(part, options.image, cluster.work, options.cuts)


if __name__ == "__main__":
    main()

"""Two machines in network namespaces, each with a node, a containerd and registries on its loopback address."""

import json
import subprocess

import harness
from linux import images
from world import World, ready_nodes

AREAS = [
    f"linux.{name}"
    for name in ("programs", "runtime", "security", "resources", "volumes", "services", "pods", "updates", "controllers", "webhooks")
]
ADDRESSES = {"first": "192.0.2.1", "second": "192.0.2.2"}
ENTER = {"first": [], "second": ["nsenter", "--net=/run/netns/second"]}

SET_UP = """
mkdir /run/first /run/second
mknod /run/zeros c 1 5
mount --make-rshared /
ip netns add second
ip link add eth0 type veth peer name eth0 netns second
ip address add 192.0.2.1/24 dev eth0
ip -n second address add 192.0.2.2/24 dev eth0
for link in lo eth0; do ip link set $link up; ip -n second link set $link up; done
ip route add default dev eth0
ip -n second route add default dev eth0
"""

CONTAINERD = """version = 2
root = "/run/{node}/root"
state = "/run/{node}/state"
grpc.address = "/run/{node}/containerd.sock"
[plugins."io.containerd.nri.v1.nri"]
disable = true
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{pause}"
restrict_oom_score_adj = true
cni = {{ bin_dir = "/run/{node}/cni/bin", conf_dir = "/run/{node}/cni/conf" }}
"""


def isolate():
    """Runs this program again in namespaces of its own, so that no container, mount or route outlives it."""
    harness.isolate(SET_UP, "--pid", "--mount-proc", "--kill-child")


class LinuxWorld(World):
    def start(self):
        self.work.chmod(0o755)
        (self.work / "passwords").write_text(images.PASSWORDS)
        (self.work / "resolv.conf").write_text("nameserver 127.0.0.1\n")
        for node in ADDRESSES:
            self.start_registry(node, images.REGISTRY)
            self.start_registry(node, images.PRIVATE, auth={"htpasswd": {"realm": "r", "path": f"{self.work}/passwords"}})
            config = self.work / f"{node}.toml"
            config.write_text(CONTAINERD.format(node=node, pause=images.PAUSE))
            self.spawn(f"containerd-{node}", *ENTER[node], "containerd", "--log-level", "warn", "--config", config)
        self.wait("the registry", lambda: images.request("GET", "/v2/"))
        images.push_all()
        self.start_machine("first", "server", "--device", "example.com/zeros=/run/zeros")
        self.connect()
        self.start_machine("second", "agent", "--server", f"https://{ADDRESSES['first']}:6443", "--token", self.token("first"))
        self.wait("two nodes", lambda: len(ready_nodes(self.client)) == 2)

    def start_registry(self, node, address, **more):
        name = f"registry-{node}-{address[-4:]}"
        config = {"version": "0.1", "storage": {"filesystem": {"rootdirectory": "/run/images"}}, "http": {"addr": address}}
        (self.work / name).write_text(json.dumps({**config, **more, "log": {"level": "error", "accesslog": {"disabled": True}}}))
        self.spawn(name, *ENTER[node], "docker-registry", "serve", self.work / name)

    def start_machine(self, node, role, *more):
        self.start_node(
            *(node, role, "--node-ip", ADDRESSES[node], "--container-runtime-endpoint", f"/run/{node}/containerd.sock"),
            *("--device-plugin-dir", f"/run/{node}/plugins", "--resolv-conf", self.work / "resolv.conf", *more),
            program=[*ENTER[node], self.sampan],
        )

    def ctr(self, node, *arguments):
        return subprocess.check_output(["ctr", "-a", f"/run/{node}/containerd.sock", "-n", "k8s.io", *arguments], text=True)

    def close(self):
        try:
            # The checks have deleted their pods. Their control groups would outlive the namespaces.
            for node in self.processes.keys() & ADDRESSES:
                self.wait("the removal of all containers", lambda: not self.ctr(node, "containers", "list", "--quiet"))
        finally:
            super().close()

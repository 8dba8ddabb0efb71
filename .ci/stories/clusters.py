"""The clusters on which stories are played. Each has the images busybox:1 and busybox:2, and one with the test guest."""

import base64
import hashlib
import json
import os
import platform
import shutil
import subprocess
import sys
from pathlib import Path

import harness
import lan
from harness import Cluster, Word, run

ADDRESS = "192.0.2.1"
DNS = "10.43.0.10"
PROJECT = Path(__file__).parents[2]
NOBODY = 65534
# A cluster changes this variable, by which rustup finds its toolchain.
HOME = Path.home()
CGROUPS = Path("/sys/fs/cgroup")

# Within a cgroup namespace, a hierarchy that is mounted again has the namespace's group as its root.
MOUNT_CGROUPS = """
grep -E '^[^ ]+ [^ ]+ cgroup2? ' /proc/mounts >/run/cgroups
while read -r _ path type options _; do umount $path; mount -t $type -o $options none $path; done </run/cgroups
"""

CONTAINERD = """version = 2
root = "{directory}/root"
state = "{directory}/state"
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[grpc]
address = "{directory}/containerd.sock"
[plugins."io.containerd.nri.v1.nri"]
  disable = true
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "busybox:1"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {{ bin_dir = "{plugins}", conf_dir = "{directory}/cni/conf" }}
"""

# The plugins of kubeadm's Corefile that shape the cluster's records. It has no cache, so that a change shows at once.
COREFILE = """.:53 {{
  bind {address}
  kubernetes cluster.local in-addr.arpa ip6.arpa {{
    kubeconfig {kubeconfig} k
    pods insecure
  }}
}}
"""

# The kubelet insists on these. It sees files in their place, so that the machine's settings stay.
SYSCTLS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1000000,
    "kernel/keys/root_maxbytes": 25000000,
}


def isolate() -> None:
    """Runs this program again in namespaces of its own, so that no container, mount or route outlives it."""
    setup = harness.ADD_INTERFACE
    options = ["--pid", "--mount-proc", "--kill-child"]
    if (CGROUPS / "memory").is_dir():
        if "STORIES_CGROUPS" not in os.environ:
            sys.exit(run_in_own_cgroups())
        setup += MOUNT_CGROUPS
        options.append("--cgroup")
    harness.isolate(setup + "mount --make-rshared /", *options)


def run_in_own_cgroups() -> int:
    """Runs this program in new cgroups (v1), and removes them afterwards. Returns its exit code."""
    groups = []
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        parent = CGROUPS / (controllers.removeprefix("name=") or "unified") / path.lstrip("/")
        if not parent.is_dir():
            continue
        group = parent / f"stories-{os.getpid()}"
        group.mkdir()
        groups.append(group)
        for name in ("cpuset.cpus", "cpuset.mems"):
            if (group / name).exists():
                (group / name).write_text((parent / name).read_text())
    enter = 'for group in $STORIES_CGROUPS; do echo $$ >$group/cgroup.procs; done; exec "$@"'
    environment = os.environ | {"STORIES_CGROUPS": " ".join(map(str, groups))}
    try:
        return subprocess.call(["sh", "-ec", enter, "sh", sys.executable, *sys.orig_argv[1:]], env=environment)
    finally:
        harness.until("the removal of the cgroups", lambda: remove_cgroups(groups))


def remove_cgroups(groups: list[Path]) -> bool:
    for group in groups:
        for directory, _, _ in os.walk(group, topdown=False):
            os.rmdir(directory)
    return True


class Stage(Cluster):
    """A cluster for stories."""

    def start(self, target: str, traits: set[str]) -> None:
        """`traits` may have "rootless" and "two-nodes"."""
        self.target = target
        self.traits = traits
        self.is_rootless = "rootless" in traits
        self.last_node = "b" if "two-nodes" in traits else "a"
        self.talker = self.work / "testguest"
        self.talker_image = "testguest:1"
        self.dns_options = ("@127.43.0.10", "-p", "10053") if self.is_rootless else (f"@{DNS}",)
        self.work.chmod(0o755)
        (self.work / "resolv.conf").write_text("nameserver 127.0.0.1\n")
        lan.add_switch()
        source = PROJECT / "modules/testguest/src/main.rs"
        run(
            "env",
            f"HOME={HOME}",
            "rustc",
            "--edition=2024",
            "-Ctarget-feature=+crt-static",
            "-Cstrip=symbols",
            "-o",
            self.talker,
            source,
        )
        if target in ("wasm", "linux"):
            self.start_sampan("a", "server", "--node-ip", ADDRESS)
        else:
            self.start_kubernetes()
        self.await_api()
        if self.last_node == "b":
            machine = lan.Machine()
            options = ("--node-ip", machine.address, "--server", f"https://{ADDRESS}:6443", "--token", self.token("a"))
            self.start_sampan("b", "agent", *options, enter=machine.enter)
        self.wait("the nodes", lambda: self.is_node_ready("a") and self.is_node_ready(self.last_node), 300)
        if target == "wasm":
            self.admin("a", "image", "import", self.talker_image, PROJECT / "modules/dist/testguest.wasm")

    def is_node_ready(self, name: str) -> bool:
        node = self.api().get(f"/api/v1/nodes/{name}")
        conditions = {condition["type"]: condition["status"] for condition in node["status"].get("conditions", [])}
        has_packets = self.last_node == "a" or self.is_rootless or "sampan.dev/routed" in node["metadata"]["annotations"]
        return conditions.get("Ready") == "True" and not node["spec"].get("taints") and has_packets

    def local_address(self, cluster_ip: str) -> str:
        """Where the programs of the first node's machine reach a Service."""
        return cluster_ip.replace("10.", "127.", 1) if self.is_rootless else cluster_ip

    def stop_proxy(self) -> None:
        """Stops the process that serves the first node's Services."""
        self.proxy_name = "a" if "a" in self.processes else "proxy"
        self.proxy_command = self.processes[self.proxy_name].args
        self.stop(self.proxy_name)

    def start_proxy(self) -> None:
        assert isinstance(self.proxy_command, tuple)
        self.spawn(self.proxy_name, *self.proxy_command)
        self.await_api()

    def close(self) -> None:
        for name in reversed(list(self.processes)):
            self.kill(name)
        # The volumes of pods that are left would keep the directory from being removed.
        mounts = [line.split()[1] for line in Path("/proc/mounts").read_text().splitlines()]
        for mount in reversed(mounts):
            if mount.startswith(f"{self.work}/"):
                harness.attempt("umount", "--lazy", mount)

    def show_logs(self) -> None:
        # The ends of the logs say nothing about one story among many.
        if not harness.STEPS["passed"]:
            super().show_logs()

    def start_sampan(self, name: str, role: str, *options: Word, enter: tuple[str, ...] = ()) -> None:
        runtime = self.start_containerd(name, f"/run/containerd-{name}/cni/bin", *enter) if self.target == "linux" else "none"
        program: list[Word] = [*enter, self.sampan]
        if self.is_rootless:
            # The user may not be able to enter the checkout.
            copy = shutil.copy(self.sampan, self.work / f"sampan-{name}")
            program = [*enter, "setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups", copy]
            run("chown", "-R", f"{NOBODY}:{NOBODY}", self.data_dir(name))
            os.chown(self.work, NOBODY, NOBODY)
        self.start_node(
            name,
            role,
            *(*options, "--container-runtime-endpoint", runtime),
            *("--device-plugin-dir", self.data_dir(name) / "plugins", "--resolv-conf", self.work / "resolv.conf"),
            program=program,
        )

    def start_containerd(self, node: str, plugins: str, *enter: str) -> str:
        """Returns its socket."""
        directory = f"/run/containerd-{node}"
        socket = f"{directory}/containerd.sock"
        config = self.work / f"containerd-{node}.toml"
        config.write_text(CONTAINERD.format(directory=directory, plugins=plugins))
        self.spawn(f"containerd-{node}", *enter, "containerd", "--log-level", "warn", "--config", config)
        self.wait("containerd", lambda: harness.attempt("ctr", "-a", socket, "version").returncode == 0)
        run("ctr", "-a", socket, "-n", "k8s.io", "images", "import", self.build_images(node))
        return socket

    def build_images(self, node: str) -> Path:
        """Packs this machine's busybox and the test guest as `docker save` would. busybox is the image of the sandboxes too."""
        root = self.work / f"root-{node}"
        image = self.work / f"image-{node}"
        for directory in (root / "bin", root / "etc", root / "tmp", image):
            directory.mkdir(parents=True)
        (root / "tmp").chmod(0o1777)
        shutil.copy("/bin/busybox", root / "bin")
        shutil.copy(self.talker, root / "bin")
        for name in set(run("/bin/busybox", "--list").split()) - {"busybox"}:
            (root / "bin" / name).symlink_to("busybox")
        run("tar", "-C", root, "-cf", image / "layer.tar", ".")
        digest = hashlib.sha256((image / "layer.tar").read_bytes()).hexdigest()
        manifests = []
        for name, tags, program in [
            ("busybox", ["busybox:1", "busybox:2"], {"Cmd": ["sleep", "9999999"]}),
            ("testguest", [self.talker_image], {"Entrypoint": ["testguest"]}),
        ]:
            config = {
                "os": "linux",
                "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
                "config": {"Env": ["PATH=/bin"], **program},
                "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
            }
            (image / f"{name}.json").write_text(json.dumps(config))
            manifests.append({"Config": f"{name}.json", "Layers": ["layer.tar"], "RepoTags": tags})
        (image / "manifest.json").write_text(json.dumps(manifests))
        run("tar", "-C", image, "-cf", self.work / "image.tar", *os.listdir(image))
        return self.work / "image.tar"

    def start_kubernetes(self) -> None:
        """Starts Kubernetes with kube-proxy and CoreDNS. One certificate is the CA's, the server's and every client's."""
        for directory in ("/var/lib", "/var/log"):
            run("mount", "-t", "tmpfs", "none", directory)
        key = self.work / "key"
        cert = self.work / "cert"
        run(
            *("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-keyout", key, "-out", cert),
            *("-subj", "/O=system:masters/CN=admin", "-addext", "subjectAltName=IP:127.0.0.1"),
        )
        cert_data = base64.b64encode(cert.read_bytes()).decode()
        key_data = base64.b64encode(key.read_bytes()).decode()
        self.kubeconfig.write_text(
            "apiVersion: v1\nkind: Config\ncurrent-context: k\ncontexts: [{name: k, context: {cluster: k, user: k}}]\n"
            f'clusters: [{{name: k, cluster: {{server: "https://127.0.0.1:6443", certificate-authority-data: "{cert_data}"}}}}]\n'
            f'users: [{{name: k, user: {{client-certificate-data: "{cert_data}", client-key-data: "{key_data}"}}}}]\n'
        )
        self.spawn("etcd", "etcd", "--data-dir", "/var/lib/etcd")
        self.spawn(
            *("apiserver", "kube-apiserver", "--etcd-servers", "http://127.0.0.1:2379", "--advertise-address", ADDRESS),
            *("--tls-cert-file", cert, "--tls-private-key-file", key, "--client-ca-file", cert),
            *("--service-account-key-file", key, "--service-account-signing-key-file", key),
            *("--service-account-issuer", "https://kubernetes.default.svc", "--service-cluster-ip-range", "10.43.0.0/16"),
        )
        self.wait("the API server", lambda: self.api().send("GET", "/readyz")[0] == 200, 300)
        common = ("--kubeconfig", self.kubeconfig, "--leader-elect=false", "--secure-port", "0")
        self.spawn("scheduler", "kube-scheduler", *common)
        self.spawn(
            *("controllers", "kube-controller-manager", *common, "--root-ca-file", cert),
            *("--service-account-private-key-file", key, "--flex-volume-plugin-dir", "/run/flex"),
        )
        self.start_kubelet()
        self.start_services()

    def start_services(self) -> None:
        # With these zeros it leaves the machine's connection tracking alone.
        untouched = [
            f"--conntrack-{name}=0" for name in ("max-per-core", "min", "tcp-timeout-established", "tcp-timeout-close-wait")
        ]
        self.spawn(
            *(
                "proxy",
                "kube-proxy",
                "--kubeconfig",
                self.kubeconfig,
                "--hostname-override",
                "a",
                "--cluster-cidr",
                "10.42.0.0/16",
            ),
            *(*untouched, f"--oom-score-adj={int(Path('/proc/self/oom_score_adj').read_text())}"),
        )
        run("iptables", "-t", "nat", "-A", "POSTROUTING", "-s", "10.42.0.0/16", "-o", "eth0", "-j", "MASQUERADE")
        run("ip", "address", "add", DNS, "dev", "lo", "scope", "host")
        (self.work / "Corefile").write_text(COREFILE.format(address=DNS, kubeconfig=self.kubeconfig))
        self.spawn("dns", "coredns", "-conf", self.work / "Corefile")

    def start_kubelet(self) -> None:
        for name, value in SYSCTLS.items():
            file = Path("/run") / Path(name).name
            file.write_text(f"{value}\n")
            run("mount", "--bind", file, f"/proc/sys/{name}")
        addresses = {"type": "host-local", "subnet": "10.42.0.0/22", "routes": [{"dst": "0.0.0.0/0"}]}
        network = {"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "ptp", "ipam": addresses}]}
        Path("/run/containerd-a/cni/conf").mkdir(parents=True)
        Path("/run/containerd-a/cni/conf/pods.conflist").write_text(json.dumps(network))
        socket = self.start_containerd("a", "/usr/lib/cni")
        config = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            # With the default, an edit of a ConfigMap takes a minute to arrive.
            "syncFrequency": "5s",
            # The statuses of so many pods would lag behind.
            "kubeAPIQPS": 1000,
            "kubeAPIBurst": 1000,
            "enforceNodeAllocatable": [],
            "protectKernelDefaults": True,
            "makeIPTablesUtilChains": False,
            "oomScoreAdj": int(Path("/proc/self/oom_score_adj").read_text()),
            "failSwapOn": False,
            "evictionHard": {"memory.available": "100Mi"},
            "imageGCHighThresholdPercent": 100,
            "volumePluginDir": "/run/flex",
            "clusterDomain": "cluster.local",
            "clusterDNS": [DNS],
            "containerRuntimeEndpoint": f"unix://{socket}",
            "resolvConf": str(self.work / "resolv.conf"),
        }
        (self.work / "kubelet.json").write_text(json.dumps(config))
        self.spawn(
            *("kubelet", "kubelet", "--kubeconfig", self.kubeconfig, "--config", self.work / "kubelet.json"),
            *("--root-dir", self.work / "kubelet", "--hostname-override", "a", "--node-ip", ADDRESS),
            # The collection of an ended container would take it out of its pod's status at any moment.
            "--minimum-container-ttl-duration=1h",
        )

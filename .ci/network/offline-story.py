#!/usr/bin/env python3
"""One random story at two sites with real agents, WebAssembly pods and Linux pods. One site keeps its link; that of the other is
cut as soon as each wish has arrived, and flaps. Their clients must see the same, and the server must end in the same state.

    .ci/network/offline-story.py SAMPAN SEED

With an odd seed, each site has two machines. It takes about ten minutes, and needs root, nft and what Linux pods need.
"""

import http.client
import json
import random
import sys
import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from pathlib import Path

from harness import Cluster, Failure, Object, attempt, check, isolate, passed, run, until

SITES = {"linked": "192.0.2", "cut": "203.0.113"}
SERVER = "198.51.100.1"
WASM, LINUX = "sampan/toolbox", "localhost:5000/busybox:1"
PORT = 8080
READY_TIMEOUT = 90
PREFIX = "/api/v1/namespaces/site-"
# The applications that run all the time, with their kinds and fields.
APPS: dict[str, tuple[str, Object]] = {
    "till": ("Deployment", {"strategy": {"type": "Recreate"}}),
    "page": ("Deployment", {"replicas": 2}),
    "db": ("StatefulSet", {}),
}
# The scenario's own namespace has the server and the registry, and is each site's router and client.
SET_UP = f"""
mount --make-rshared /
ip link add eth0 up type veth peer name switch
ip link set switch up
ip address add {SERVER}/24 dev eth0
ip route add default dev eth0
"""
CUT = f"""table ip cut {{
  chain in {{ type filter hook input priority 0; iifname cut ip daddr {SERVER} drop; }}
  chain out {{ type filter hook output priority 0; oifname cut ip saddr {SERVER} drop; }}
}}"""
CONTAINERD = """version = 2
root = "/run/{node}/root"
state = "/run/{node}/state"
grpc.address = "/run/{node}/containerd.sock"
[plugins."io.containerd.nri.v1.nri"]
disable = true
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost:5000/pause:1"
restrict_oom_score_adj = true
cni = {{ bin_dir = "/run/{node}/cni/bin", conf_dir = "/run/{node}/cni/conf" }}
registry.mirrors."localhost:5000".endpoint = ["http://{server}:5000"]
"""


def template(app: str, image: str, script: str, switches: Path, **container: object) -> Object:
    """A pod with the site's directory of switches, and a small volume that it can overfill."""
    volumes = [{"name": "site", "hostPath": {"path": str(switches)}}, {"name": "data", "emptyDir": {"sizeLimit": "1Mi"}}]
    mounts = [{"name": name, "mountPath": f"/{name}"} for name in ("site", "data")]
    main = {"name": "c", "image": image, "command": ["sh", "-c", script], "volumeMounts": mounts, **container}
    spec = {"terminationGracePeriodSeconds": 1, "volumes": volumes, "containers": [main]}
    return {"metadata": {"labels": {"app": app}}, "spec": spec}


def manifest(api_version: str, kind: str, name: str, spec: Object) -> Object:
    return {"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, "spec": spec}


def application(app: str, image: str, version: int, port: int, switches: Path) -> list[Object]:
    """It serves its version, is ready while the switch `APP-VERSION` exists, and overfills its volume at `fill-APP`.

    Its Service leads to `port`, by a name that changes with each version.
    """
    script = (
        f"echo {version} >/data/index.html; echo version {version}; httpd -p {PORT} -h /data; "
        f"until rm /site/fill-{app} 2>/dev/null; do sleep 1; done; "
        "head -c 3000000 /dev/zero >/data/cache; sleep 999999"
    )
    probe = {"exec": {"command": ["test", "-e", f"/site/{app}-{version}"]}, "periodSeconds": 2, "timeoutSeconds": 20}
    target = f"http-{version}"
    ports = [{"name": target, "containerPort": port}]
    pods = template(app, image, script, switches, ports=ports, readinessProbe={**probe, "failureThreshold": 1})
    kind, fields = APPS[app]
    path = {"path": "/", "pathType": "Prefix", "backend": {"service": {"name": app, "port": {"number": 80}}}}
    return [
        manifest("apps/v1", kind, app, {"selector": {"matchLabels": {"app": app}}, "template": pods, **fields}),
        manifest("v1", "Service", app, {"selector": {"app": app}, "ports": [{"port": 80, "targetPort": target}]}),
        manifest("networking.k8s.io/v1", "Ingress", app, {"rules": [{"host": app, "http": {"paths": [path]}}]}),
    ]


def schedule(name: str, image: str, switches: Path) -> Object:
    """Each minute, it appends the name of its Job to the file `runs`."""
    job = {"name": "JOB", "valueFrom": {"fieldRef": {"fieldPath": "metadata.labels['job-name']"}}}
    pods = template(name, image, "echo $JOB >>/site/runs", switches, env=[job])
    pods["spec"]["restartPolicy"] = "Never"
    return manifest("batch/v1", "CronJob", name, {"schedule": "* * * * *", "jobTemplate": {"spec": {"template": pods}}})


def lasting(pods: list[Object]) -> list[Object]:
    """The pods of the applications that have not ended."""
    return [pod for pod in pods if pod["metadata"]["labels"]["app"] in APPS and pod["status"]["phase"] != "Failed"]


def await_mid_minute() -> None:
    """Waits for a time at which no scheduled run is under way."""
    until("the middle of a minute", lambda: 25 <= time.time() % 60 < 40)


class Story(Cluster):
    def __init__(self, sampan: str, seed: int) -> None:
        super().__init__("offline", sampan)
        self.random = random.Random(seed)
        self.numbers = range(2, 3 + seed % 2)
        self.images = dict(zip(APPS, self.random.sample([WASM, LINUX, self.random.choice([WASM, LINUX])], 3), strict=True))
        # What the clients should get from each application.
        self.expected = dict.fromkeys(APPS, "1")
        self.version = 0
        self.is_cut = False
        self.next_flap = 0.0

    def machines(self, site: str) -> list[str]:
        return [f"{site}-{number}" for number in self.numbers]

    def switches(self, site: str) -> Path:
        return self.work / f"switches-{site}"

    def start(self) -> None:
        self.work.chmod(0o755)
        (self.work / "resolv.conf").touch()
        storage = {"filesystem": {"rootdirectory": "/run/images"}}
        quiet = {"level": "error", "accesslog": {"disabled": True}}
        (self.work / "registry").write_text(
            json.dumps({"version": "0.1", "storage": storage, "http": {"addr": ":5000"}, "log": quiet})
        )
        self.spawn("registry", "docker-registry", "serve", self.work / "registry")
        self.start_node("server", "server", "--disable-agent", "--node-ip", SERVER)
        self.await_api()
        conformance = Path(__file__).parent.parent / "conformance"
        run("env", f"PYTHONPATH={conformance}", sys.executable, "-c", "from linux import images; images.push_all()")
        run(self.sampan, "bundle", "key", self.work / "vendor.pem")
        for site, network in SITES.items():
            self.switches(site).mkdir()
            run("ip", "-batch", "-", stdin=f"link add {site} up type bridge\naddress add {network}.1/24 dev {site}")
            for number in self.numbers:
                self.start_machine(site, number)
            selector = {"matchLabels": {"sampan.dev/site": site}}
            spec = {"siteSelector": selector, "readyTimeout": f"{READY_TIMEOUT}s", "minReady": "2s"}
            run(self.sampan, "apply", "-f", "-", stdin=json.dumps(manifest("sampan.dev/v1", "Release", site, spec)))
        self.wait("the nodes", lambda: run(self.sampan, "get", "nodes").count(" Ready ") == len(SITES) * len(self.numbers))

    def start_machine(self, site: str, number: int) -> None:
        node, network = f"{site}-{number}", SITES[site]
        run("ip", "netns", "add", node)
        run("ip", "link", "add", f"to-{node}", "up", "master", site, "type", "veth", "peer", "name", "eth0", "netns", node)
        setup = f"link set lo up\nlink set eth0 up\naddress add {network}.{number}/24 dev eth0\nroute add default via {network}.1"
        run("ip", "-n", node, "-batch", "-", stdin=setup)
        enter = ["nsenter", f"--net=/run/netns/{node}"]
        (self.work / f"{node}.toml").write_text(CONTAINERD.format(node=node, server=SERVER))
        self.spawn(f"containerd-{node}", *enter, "containerd", "--log-level", "warn", "--config", self.work / f"{node}.toml")
        token = self.admin("server", "token", "create", "--role", "agent", "--site", site).split()[-1]
        self.start_node(
            *(node, "agent", "--server", f"https://{SERVER}:6443", "--token", token, "--autonomous"),
            *("--container-runtime-endpoint", f"/run/{node}/containerd.sock", "--device-plugin-dir", f"/run/{node}/plugins"),
            *("--resolv-conf", self.work / "resolv.conf"),
            program=[*enter, self.sampan],
        )

    def on_the_spot(self, node: str, *arguments: str) -> str:
        return run("nsenter", f"--net=/run/netns/{node}", self.sampan, *arguments, "--data-dir", self.data_dir(node))

    def pods_at(self, site: str) -> list[Object]:
        """The applications' pods as the site's machines know them."""
        lists = [json.loads(self.on_the_spot(node, "get", "pods", "-A", "-o", "json")) for node in self.machines(site)]
        return lasting([pod for listed in lists for pod in listed["items"]])

    def uids_at(self, site: str) -> set[str]:
        return {pod["metadata"]["uid"] for pod in self.pods_at(site)}

    def set_cut(self, is_cut: bool) -> None:
        if is_cut != self.is_cut:
            run("nft", CUT if is_cut else "delete table ip cut")
            self.is_cut = is_cut
            self.next_flap = time.monotonic() + self.random.uniform(10, 60)

    def eventually(self, what: str, holds: Callable[[], bool], timeout: float = 240) -> None:
        """A step that waits. A link that is cut comes back for moments meanwhile."""

        def look() -> bool:
            if self.is_cut and time.monotonic() > self.next_flap:
                self.set_cut(False)
                time.sleep(self.random.uniform(0.1, 2))
                self.set_cut(True)
            time.sleep(1)
            return holds()

        self.wait(what, look, timeout)
        passed(what)

    def view(self) -> dict[str, set[str]]:
        """What clients get from each application, at all machines of both sites."""
        seen: dict[str, set[str]] = {app: set() for app in APPS}
        for address in (f"{network}.{number}" for network in SITES.values() for number in self.numbers):
            for app in [*APPS] * 2:
                connection = http.client.HTTPConnection(address, timeout=10)
                connection.request("GET", "/", headers={"Host": app})
                response = connection.getresponse()
                seen[app].add(response.read().decode().strip() if response.status == 200 else str(response.status))
                connection.close()
        return seen

    def both_serve(self, text: str, **exceptions: str) -> None:
        wanted = {app: {answer} for app, answer in (self.expected | exceptions).items()}
        try:
            self.eventually(text, lambda: self.view() == wanted)
        except Failure:
            print(f"The clients want {wanted}, and get {self.view()}.")
            raise

    def release_of(self, site: str) -> str:
        status = self.api().get(f"/apis/sampan.dev/v1/namespaces/site-{site}/sitereleases/{site}").get("status", {})
        return f"{status.get('current', {}).get('version')} {status.get('phase')}"

    def server_state(self, site: str) -> Counter[str]:
        """The server's view of a site, without names and times."""
        state = Counter([self.release_of(site)])
        for pod in lasting(self.api().get(f"{PREFIX}{site}/pods")["items"]):
            readiness = [one["status"] for one in pod["status"].get("conditions", []) if one["type"] == "Ready"]
            state[f"{pod['spec']['containers'][0]['command']} {readiness} {'deletionTimestamp' in pod['metadata']}"] += 1
        return state

    def reconnect(self) -> None:
        before = self.uids_at("cut")
        self.set_cut(False)

        def is_adopted() -> bool:
            known = {pod["metadata"]["uid"] for pod in lasting(self.api().get(f"{PREFIX}cut/pods")["items"])}
            return known == self.uids_at("cut") and self.server_state("cut") == self.server_state("linked")

        self.eventually("the server has the same state for both sites", is_adopted)
        check("the reconnection has replaced no pod", self.uids_at("cut") - before, set())

    def ship(self, versions: dict[str, int], port: int = PORT) -> None:
        """Ships these versions of the applications. The Service of the newest one leads to `port`."""
        for site in SITES:
            objects = [schedule("close", WASM, self.switches(site)), schedule("backup", LINUX, self.switches(site))]
            for app, image in self.images.items():
                target = port if versions[app] == self.version else PORT
                objects += application(app, image, versions[app], target, self.switches(site))
            documents = "".join(f"---\n{json.dumps(one)}\n" for one in objects)
            bundle, key = self.work / f"{site}.bundle", self.work / "vendor.pem"
            options = ("--name", site, "--key", key, "--version", str(self.version))
            run(self.sampan, "bundle", "make", bundle, "-", *options, stdin=documents)
            self.admin("server", "bundle", "apply", bundle, "--key", f"{key}.pub")

    def set_switch(self, name: str, exists: bool) -> None:
        for site in SITES:
            if exists:
                (self.switches(site) / name).touch()
            else:
                (self.switches(site) / name).unlink()

    def first_release(self) -> None:
        self.version = 1
        for app in APPS:
            self.set_switch(f"{app}-1", True)
        self.ship(dict.fromkeys(APPS, 1))
        self.eventually("both sites have the first release", lambda: {self.release_of(site) for site in SITES} == {"1 Ready"})
        self.both_serve("they serve it")

    def release(self, app: str, gets_ready: bool = True, port: int = PORT) -> None:
        self.reconnect()
        self.version += 1
        if gets_ready:
            self.set_switch(f"{app}-{self.version}", True)
        self.ship({other: int(version) for other, version in self.expected.items()} | {app: self.version}, port)

        def has_switched(site: str) -> bool:
            return f"/site/{app}-{self.version}" in json.dumps(self.pods_at(site))

        self.wait("the switch", partial(has_switched, "cut"), 240)
        # The pod and the Delegations come by different watches.
        time.sleep(1)
        self.set_cut(True)
        cut_at = time.monotonic()
        if gets_ready and port == PORT:
            self.expected[app] = str(self.version)
            self.eventually(
                f"the update of {app} ends at the linked site", lambda: self.release_of("linked") == f"{self.version} Ready"
            )
            # A node that took the version for bad would go back at the end of this time.
            time.sleep(max(0, cut_at + READY_TIMEOUT + 15 - time.monotonic()))
        else:
            fault = "has a dead port" if gets_ready else "does not get ready"
            self.eventually(
                f"a {app} that {fault} is rolled back at the linked site", lambda: "RolledBack" in self.release_of("linked")
            )
            self.eventually("it is gone at the other site too", lambda: not has_switched("cut"))
        self.both_serve("both sites serve the right version")
        if not gets_ready:
            self.reconnect()
            logs = [self.failure_logs(site) for site in SITES]
            check("both sites have the log of the failed pod", logs, [[[f"version {self.version}"]]] * len(SITES))

    def failure_logs(self, site: str) -> list[list[str]]:
        status = self.api().get(f"/apis/sampan.dev/v1/namespaces/site-{site}/sitereleases/{site}")["status"]
        return [container["lines"] for container in status["failureLogs"]["containers"]]

    def probes(self, app: str) -> None:
        self.set_switch(f"{app}-{self.expected[app]}", False)
        self.both_serve(f"{app} gets no requests while its probes fail", **{app: "503"})
        self.set_switch(f"{app}-{self.expected[app]}", True)
        self.both_serve("it gets them again when it recovers")

    def await_replacement(self, text: str, before: dict[str, set[str]]) -> None:
        def is_replaced(site: str) -> bool:
            now = self.uids_at(site)
            return bool(now - before[site]) and bool(before[site] - now)

        self.eventually(text, lambda: all(map(is_replaced, SITES)))
        self.both_serve("its successor serves")

    def eviction(self, app: str) -> None:
        before = {site: self.uids_at(site) for site in SITES}
        self.set_switch(f"fill-{app}", True)
        self.await_replacement(f"an evicted pod of {app} is replaced", before)

    def deletion(self, app: str) -> None:
        before = {site: self.uids_at(site) for site in SITES}
        for site in SITES:
            pod = next(pod for pod in self.pods_at(site) if pod["metadata"]["labels"]["app"] == app)
            self.on_the_spot(pod["spec"]["nodeName"], "delete", "pod", "-n", f"site-{site}", pod["metadata"]["name"])
        self.await_replacement(f"a pod of {app} that is deleted on the spot is replaced", before)

    def kill_containers(self, node: str) -> None:
        ctr = ("ctr", "-a", f"/run/{node}/containerd.sock", "-n", "k8s.io", "tasks")
        for task in run(*ctr, "list", "--quiet").split():
            attempt(*ctr, "kill", "--signal", "KILL", task)

    def power_cut(self) -> None:
        await_mid_minute()
        for node in (self.machines(site)[0] for site in SITES):
            self.kill_containers(node)
            self.restart(node)
        self.both_serve("all is back after a power cut")

    def compare_runs(self, first: int) -> None:
        await_mid_minute()
        minutes = range(first, int(time.time()) // 60 + 1)
        wanted = Counter(f"{name}-{minute}" for name in ("close", "backup") for minute in minutes)
        for site in SITES:
            runs = Counter(job for job in (self.switches(site) / "runs").read_text().split() if int(job.split("-")[1]) in minutes)
            check(f"the {site} site has run each Job once in {len(minutes)} minutes", (runs - wanted, wanted - runs), ({}, {}))

        def jobs(site: str) -> list[str]:
            listed = self.api().get(f"/apis/batch/v1/namespaces/site-{site}/jobs")["items"]
            return [f"{job['metadata']['name']} {job['status'].get('succeeded')}" for job in listed]

        self.eventually("the server has the same history for both", lambda: jobs("cut") == jobs("linked"))

    def play(self) -> None:
        self.start()
        self.first_release()
        first_minute = int(time.time()) // 60 + 1
        any_app = partial(self.random.choice, list(APPS))
        episodes: list[Callable[[], None]] = [
            partial(self.probes, any_app()),
            partial(self.eviction, any_app()),
            partial(self.deletion, any_app()),
            partial(self.release, any_app()),
            partial(self.release, any_app(), gets_ready=False),
            partial(self.release, any_app(), port=PORT + 1),
            self.power_cut,
        ]
        self.random.shuffle(episodes)
        for episode in episodes:
            self.set_cut(True)
            episode()
        self.reconnect()
        self.compare_runs(first_minute)

    def show_logs(self) -> None:
        print(attempt(self.sampan, "get", "sitereleases,delegations,pods,jobs", "-A").stdout)
        for node in self.machines("cut"):
            print(
                attempt(
                    "nsenter", f"--net=/run/netns/{node}", self.sampan, "get", "pods", "-A", "--data-dir", self.data_dir(node)
                ).stdout
            )
        super().show_logs()

    def close(self) -> None:
        """Removes the Linux pods first: their control groups would outlive the namespaces."""
        self.set_cut(False)
        try:
            attempt(self.sampan, "delete", "releases", *SITES)
            for site in SITES:
                attempt(self.sampan, "delete", "cronjobs,deployments,statefulsets", "--all", "-n", f"site-{site}")
            self.wait("the removal of all pods", lambda: not self.api().get("/api/v1/pods")["items"])
        finally:
            super().close()


if __name__ == "__main__":
    isolate(SET_UP, "--pid", "--mount-proc", "--kill-child")
    with Story(sys.argv[1], int(sys.argv[2])) as story:
        story.play()

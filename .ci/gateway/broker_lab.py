"""A cluster with brokers, and Mosquitto beside it, for .ci/gateway/broker-scenario and .ci/gateway/broker-benchmark."""

import contextlib
import getpass
import http.client
import json
import os
import random
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TypeVar

from api_client import UNAVAILABLE, Client, Object

T = TypeVar("T")
METRICS_PORT = 9234
PORTS = (1883, 8883, 8884, METRICS_PORT)


def until(what: str, condition: Callable[[], T | None], seconds: float = 120) -> T:
    """Returns the first true result of `condition`; a server that is down counts as a false one."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with contextlib.suppress(*UNAVAILABLE):
            if result := condition():
                return result
        time.sleep(0.1)
    raise TimeoutError(f"timed out waiting for {what}")


def run(*command: str | Path, text: str = "") -> str:
    """Returns the output of a command that must succeed."""
    done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=120, check=False)
    if done.returncode != 0:
        raise RuntimeError(f"{command} exited with {done.returncode}: {done.stdout}{done.stderr}")
    return done.stdout


def is_listening(host: str, port: int) -> bool:
    socket.create_connection((host, port), timeout=5).close()
    return True


def free_port(host: str) -> int:
    with socket.create_server((host, 0)) as server:
        return int(server.getsockname()[1])


class Lab:
    """One `sampan dev` with its own directory, port and address ranges, and the Mosquittos that a check starts."""

    def __init__(self, sampan: str, work: Path) -> None:
        self.sampan, self.work, self.data = os.path.realpath(sampan), work, work / "data"
        self.image = "sampan/mqtt"
        self.range = random.SystemRandom().randrange(20, 220)
        self.processes: list[subprocess.Popen[bytes]] = []
        self.brokers: list[str] = []

    def spawn(self, log: str, *command: str | Path) -> subprocess.Popen[bytes]:
        environment = os.environ | {"SAMPAN_CONTAINER_RUNTIME_ENDPOINT": "none", "HOME": str(self.work)}
        with open(self.work / log, "ab") as output:
            self.processes.append(subprocess.Popen(command, stdout=output, stderr=output, env=environment))
        return self.processes[-1]

    def start(self) -> None:
        ranges = ["--cluster-cidr", f"10.{self.range}.0.0/16", "--service-cidr", f"100.{64 + self.range % 64}.0.0/16"]
        options = ["--data-dir", str(self.data), "--https-listen-port", "0", "--node-name", "broker", *ranges]
        self.server = self.spawn("sampan.log", self.sampan, "dev", *options)
        until("the cluster", lambda: self.get("/api/v1/namespaces/default/serviceaccounts/default"))

    def get(self, path: str) -> Object:
        return Client((self.data / "kubeconfig.yaml").read_text()).call("GET", path)

    def node_address(self) -> str:
        addresses = until("the node", lambda: self.get("/api/v1/nodes/broker")["status"].get("addresses"))
        return str(addresses[0]["address"])

    def apply(self, *objects: Object) -> None:
        text = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
        run(self.sampan, "apply", "-d", self.data, "-f", "-", text=text)

    def configure(self, name: str, files: dict[str, str]) -> None:
        """Sets the files in a broker's /mosquitto/config."""
        self.apply({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": files})

    def deploy(
        self,
        name: str,
        files: dict[str, str],
        claim: str = "",
        memory: str = "16Mi",
        env: dict[str, str] | None = None,
        secret: str = "",
    ) -> None:
        """Creates a broker's pod and Service, with a claim of a size and the empty Secret NAME-SECRET if those are given."""
        self.brokers.append(name)
        metadata = {"name": name, "labels": {"app": name}}
        volumes: list[Object] = []
        if files:
            self.configure(name, files)
            volumes.append({"name": "config", "secret": {"secretName": name}})
        if secret:
            self.configure(f"{name}-{secret}", {})
            volumes.append({"name": secret, "secret": {"secretName": f"{name}-{secret}"}})
        if claim:
            size = {"requests": {"storage": claim}}
            spec = {"storageClassName": "local-path-sized", "accessModes": ["ReadWriteOnce"], "resources": size}
            self.apply({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec})
            volumes.append({"name": "data", "persistentVolumeClaim": {"claimName": name}})
        container = {
            "name": "mqtt",
            "image": self.image,
            "env": [{"name": key, "value": value} for key, value in (env or {}).items()],
            "volumeMounts": [{"name": volume["name"], "mountPath": f"/mosquitto/{volume['name']}"} for volume in volumes],
            "resources": {"limits": {"memory": memory}},
        }
        service = {"selector": {"app": name}, "ports": [{"name": f"p{port}", "port": port} for port in PORTS]}
        self.apply(
            {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"containers": [container], "volumes": volumes}},
            {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": service},
        )

    def status(self, name: str) -> Object:
        status: Object = self.get(f"/api/v1/namespaces/default/pods/{name}")["status"]
        return status

    def address(self, name: str) -> str:
        """Waits until a broker is ready, and returns its pod's address. The first pod waits for the compiler."""
        until(f"the pod {name}", lambda: any(one["ready"] for one in self.status(name).get("containerStatuses", [])), 600)
        return str(self.status(name)["podIP"])

    def service(self, name: str) -> str:
        return str(self.get(f"/api/v1/namespaces/default/services/{name}")["spec"]["clusterIP"])

    def logs(self, name: str) -> str:
        command = [self.sampan, "logs", "-d", str(self.data), name]
        return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False).stdout

    def mosquitto(self, name: str, host: str, port: int, settings: str) -> subprocess.Popen[bytes]:
        """Starts Mosquitto; `settings` follow its first listener."""
        file = self.work / f"{name}.conf"
        file.write_text(f"user {getpass.getuser()}\nallow_anonymous true\nlistener {port} {host}\n{settings}")
        process = self.spawn(f"{name}.log", "mosquitto", "-c", file)
        until("Mosquitto", lambda: is_listening(host, port))
        return process


def metrics(host: str) -> dict[str, int]:
    """A broker's metrics, by their names without the prefix."""
    with contextlib.closing(http.client.HTTPConnection(host, METRICS_PORT, timeout=10)) as connection:
        connection.request("GET", "/metrics")
        lines = connection.getresponse().read().decode().splitlines()
    samples = (line.removeprefix("sampan_mqtt_").rsplit(" ", 1) for line in lines if not line.startswith("#"))
    return {name: int(value) for name, value in samples}


@contextlib.contextmanager
def laboratory(sampan: str) -> Iterator[Lab]:
    """Runs a cluster, and prints the logs if the caller fails."""
    # Debian has Mosquitto there.
    os.environ["PATH"] += ":/usr/sbin"
    with tempfile.TemporaryDirectory(prefix="sampan-broker-") as work:
        lab = Lab(sampan, Path(work))
        try:
            lab.start()
            if module := os.environ.get("MODULE"):
                lab.image = "mqtt:test"
                run(lab.sampan, "image", "import", "-d", lab.data, lab.image, module)
            yield lab
        except Exception:
            logs = {name: lab.logs(name) for name in lab.brokers} | {
                file.name: file.read_text() for file in lab.work.glob("*.log")
            }
            for name, text in logs.items():
                print(f"--- {name}", *text.splitlines()[-25:], sep="\n")
            raise
        finally:
            for process in reversed(lab.processes):
                process.terminate()
                process.wait()

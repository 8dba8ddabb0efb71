"""A cluster with brokers, for .ci/gateway/broker-scenario and .ci/gateway/broker-benchmark."""

import contextlib
import http.client
import json
import os

from harness import Cluster, Object, attempt, until

METRICS_PORT = 9234
PORTS = (1883, 8883, 8884, METRICS_PORT)
NODE = "broker"


class Lab(Cluster):
    """One `sampan dev`, with brokers as its pods."""

    def __init__(self, sampan: str) -> None:
        super().__init__("broker", sampan)
        self.image = "sampan/mqtt"
        self.brokers: list[str] = []

    def start(self) -> None:
        self.start_dev(NODE)
        if module := os.environ.get("MODULE"):
            self.image = "mqtt:test"
            self.admin(NODE, "image", "import", self.image, module)

    def show_logs(self) -> None:
        for name in self.brokers:
            print(f"--- {name}", *self.logs(name).splitlines()[-25:], sep="\n")
        super().show_logs()

    def get(self, path: str) -> Object:
        return self.api().get(path)

    def node_address(self) -> str:
        addresses = until("the node", lambda: self.get("/api/v1/nodes/broker")["status"].get("addresses"))
        return str(addresses[0]["address"])

    def apply(self, *objects: Object) -> None:
        text = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
        self.admin(NODE, "apply", "-f", "-", stdin=text)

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

    def problem(self, name: str) -> str:
        """The reason and the message of a pod's problem; empty if it has none."""
        found = [one for one in self.status(name).get("conditions", []) if one["type"] == "sampan.dev/Problem"]
        return "".join(f"{one['reason']}: {one['message']}" for one in found if one["status"] == "True")

    def address(self, name: str) -> str:
        """Waits until a broker is ready, and returns its pod's address. The first pod waits for the compiler."""
        until(f"the pod {name}", lambda: any(one["ready"] for one in self.status(name).get("containerStatuses", [])), 600)
        return str(self.status(name)["podIP"])

    def service(self, name: str) -> str:
        return str(self.get(f"/api/v1/namespaces/default/services/{name}")["spec"]["clusterIP"])

    def logs(self, name: str) -> str:
        return attempt(self.sampan, "logs", "-d", self.data_dir(NODE), name).stdout


def metrics(host: str) -> dict[str, int]:
    """A broker's metrics, by their names without the prefix."""
    with contextlib.closing(http.client.HTTPConnection(host, METRICS_PORT, timeout=10)) as connection:
        connection.request("GET", "/metrics")
        lines = connection.getresponse().read().decode().splitlines()
    samples = (line.removeprefix("sampan_mqtt_").rsplit(" ", 1) for line in lines if not line.startswith("#"))
    return {name: int(value) for name, value in samples}

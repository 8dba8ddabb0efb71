"""What .ci/gateway/plant-scenario runs: a PLC with its record, the gateway's three pods, a database, and the links between them."""

import contextlib
import json
import os
import select
import socket
import subprocess
import threading
import time
import urllib.parse
from typing import Any, NamedTuple

from forward_lab import NODE, PODS, get, start_influxdb, start_prometheus
from harness import Cluster, Failure, attempt, free_port

# The names and types of the PLC's variables. The last one never changes.
VARIABLES = {
    "level": "Double",
    "time": "Int32",
    "energy+": "UInt32",
    "energy-": "UInt32",
    "温度": "Double",
    "压力": "Double",
    "running": "Boolean",
    "setpoint": "Int16",
}
INFLUXDB_TYPES = {"Double": "float", "Boolean": "boolean"}


class Entry(NamedTuple):
    """A value of a variable, or an alarm's message with its severity."""

    name: str
    milliseconds: int
    value: float


class Link:
    """Relays TCP connections to a port. While it is cut, their bytes are lost, and they end when it is back."""

    def __init__(self, target: int) -> None:
        self.target = target
        self.is_cut = False
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        while True:
            threading.Thread(target=self.relay, args=[self.listener.accept()[0]], daemon=True).start()

    def relay(self, client: socket.socket) -> None:
        with client, contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.target)) as server:
            while True:
                for source in select.select([client, server], [], [])[0]:
                    data = source.recv(65536)
                    if self.is_cut or not data:
                        while self.is_cut:
                            time.sleep(0.1)
                        return
                    (server if source is client else client).sendall(data)


class Plc:
    """A server's process, and the record of all that it has confirmed."""

    def __init__(self, lab: "Lab", command: tuple[str, ...]) -> None:
        self.lab = lab
        self.port = free_port()
        self.command = (*command, str(self.port))
        self.record: list[Entry] = []
        self.current: dict[str, Entry] = {}
        self.last_time = 0

    def start(self) -> None:
        with (self.lab.work / "plc.log").open("ab") as log:
            self.lab.processes["plc"] = subprocess.Popen(self.command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log)
        for name, kind in VARIABLES.items():
            if name not in self.current:
                self.current[name] = self.note(name, False if kind == "Boolean" else 7)
            self.call("create", name, kind, self.current[name].value, self.current[name].milliseconds)
        self.call("start")

    def call(self, *command: Any) -> None:
        process = self.lab.processes["plc"]
        assert process.stdin and process.stdout
        process.stdin.write(json.dumps(command).encode() + b"\n")
        process.stdin.flush()
        # Libraries print their own lines too.
        if b"done\n" not in iter(process.stdout.readline, b""):
            raise Failure(f"the PLC has ended at {command}")

    def now(self) -> int:
        self.last_time = max(self.last_time + 1, time.time_ns() // 1_000_000)
        return self.last_time

    def note(self, name: str, value: float, milliseconds: int = 0) -> Entry:
        self.record.append(Entry(name, milliseconds or self.now(), value))
        return self.record[-1]

    def set(self, name: str, value: float, command: str = "set") -> None:
        self.current[name] = self.note(name, value)
        self.call(command, name, VARIABLES[name], value, self.current[name].milliseconds)

    def alarms(self, count: int) -> None:
        """Raises alarms of one instant."""
        milliseconds = self.now()
        for severity in range(1, count + 1):
            message = f"alarm {len(self.record)}"
            self.note(message, severity, milliseconds)
            self.call("alarm", message, severity, milliseconds)


class Lab(Cluster):
    def __init__(self, sampan: str, database: str, command: tuple[str, ...]) -> None:
        super().__init__("plant", sampan)
        self.database = database
        self.plc = Plc(self, command)
        self.ports = {name: free_port() for name in ("broker", "database", "exporter")}
        self.links = {
            "PLC": Link(self.plc.port),
            "poller": Link(self.ports["broker"]),
            "forwarder": Link(self.ports["broker"]),
            "database": Link(self.ports["database"]),
        }
        self.url = f"http://127.0.0.1:{self.ports['database']}"

    def show_logs(self) -> None:
        for pod in ("mqtt", "opcua", "forward") if self.kubeconfig.exists() else ():
            print(f"--- {pod}", attempt(self.sampan, "logs", pod, "--tail=40").stdout, sep="\n")
        super().show_logs()

    def start(self) -> None:
        self.plc.start()
        self.start_database()
        self.start_dev(NODE)
        for image, config in self.configurations().items():
            (self.work / image / "data").mkdir(parents=True)
            (self.work / image / "config").mkdir()
            (self.work / image / "config" / ("mosquitto.conf" if image == "mqtt" else "telegraf.conf")).write_text(config)
            if modules := os.environ.get("MODULES"):
                self.admin(NODE, "image", "import", f"test/{image}", f"{modules}/{image}.wasm")

    def configurations(self) -> dict[str, str]:
        nodes = ", ".join(f'{{ name = "{name}", id = "ns=1;s={name}" }}' for name in VARIABLES)
        listener = f"""
            [[inputs.opcua_listener]]
              name = "plc"
              endpoint = "opc.tcp://127.0.0.1:{self.links["PLC"].port}"
              security_policy = "None"
              timestamp = "source"
              nodes = [{nodes}]
              [[inputs.opcua_listener.events]]
                fields = ["Time", "Severity", "Message"]
                event_type_node = {{ id = "i=2041" }}
                node_ids = [{{ id = "i=2253" }}]
        """
        url = f"http://127.0.0.1:{self.links['database'].port}"
        output = f'[[outputs.influxdb]]\nurls = ["{url}"]\ndatabase = "plant"'
        if self.database == "prometheus":
            output = f'[[outputs.http]]\nurl = "{url}/api/v1/write"\ndata_format = "prometheusremotewrite"'
            output += "\nprometheus_string_as_label = true"
        exporter = f'[[outputs.prometheus_client]]\nlisten = "127.0.0.1:{self.ports["exporter"]}"\nexpiration_interval = "15s"'
        return {
            "mqtt": f"listener {self.ports['broker']} 127.0.0.1\nallow_anonymous true\n",
            "opcua": listener,
            "forward": f'[agent]\nflush_interval = "500ms"\n{output}\n{exporter}\n',
        }

    def start_database(self) -> None:
        if self.database == "influxdb":
            start_influxdb(self, "127.0.0.1", self.ports["database"], "database")
        else:
            start_prometheus(self, self.ports["database"], "database")

    def start_pod(self, image: str) -> None:
        paths = {"config": "/etc/config", "data": "/data"}
        variables = []
        if image == "mqtt":
            paths = {name: f"/mosquitto/{name}" for name in paths}
        else:
            link = self.links["poller" if image == "opcua" else "forwarder"]
            variables.append({"name": "SAMPAN_MQTT_BROKER", "value": f"mqtt://127.0.0.1:{link.port}"})
        container = {
            "name": image,
            "image": f"{'test' if os.environ.get('MODULES') else 'sampan'}/{image}",
            "env": variables,
            "resources": {"limits": {"memory": "8Mi" if image == "forward" else "16Mi"}},
            "volumeMounts": [{"name": name, "mountPath": path} for name, path in paths.items()],
        }
        volumes = [{"name": name, "hostPath": {"path": str(self.work / image / name)}} for name in paths]
        spec = {"containers": [container], "volumes": volumes, "hostNetwork": True}
        self.api().call("POST", PODS, {"metadata": {"name": image}, "spec": spec})
        self.wait(f"the pod {image}", lambda: self.condition(image, "Ready"), 600)

    def condition(self, pod: str, kind: str) -> dict[str, str]:
        conditions = self.api().get(f"{PODS}/{pod}")["status"].get("conditions", [])
        return next((one for one in conditions if one["type"] == kind and one["status"] == "True"), {})

    def influxql(self, query: str) -> list[dict[str, Any]]:
        parameters = urllib.parse.urlencode({"db": "plant", "q": query, "epoch": "ms"})
        all_series = json.loads(get(f"{self.url}/query?{parameters}"))["results"][0].get("series", [])
        return [dict(zip(series["columns"], row, strict=True)) for series in all_series for row in series["values"]]

    def stored(self) -> list[Entry]:
        """The database's content, by the names that it has there."""
        if self.database == "prometheus":
            query = urllib.parse.urlencode({"query": '{__name__=~".+"}[1h]'})
            entries = []
            for series in json.loads(get(f"{self.url}/api/v1/query?{query}"))["data"]["result"]:
                labels = series["metric"]
                name = labels.get("Message") or labels.get("original_name", labels["__name__"]).removeprefix("plc_")
                entries += [Entry(name, round(seconds * 1000), float(value)) for seconds, value in series["values"]]
            return entries
        entries = [Entry(row["Message"], row["time"], row["Severity"]) for row in self.influxql("select * from opcua_event")]
        for row in self.influxql("select * from plc"):
            values = {name: value for name, value in row.items() if value is not None and name not in ("time", "id", "Quality")}
            entries += [Entry(name.removesuffix("_"), row["time"], value) for name, value in values.items()]
        return entries

"""The clients and servers of a story of connections, and its DNS queries. `modules/testguest/src/talk.rs` has their scripts' steps."""

import os
import re
import subprocess
from pathlib import Path

import objects
from clusters import ADDRESS, Stage
from harness import Client, Object, attempt
from lan import Machine

KINDS = ("pod", "machine", "outside")
PORTS = [
    {"name": "tcp", "port": 8000, "targetPort": 8080},
    {"name": "udp", "port": 8000, "targetPort": 8080, "protocol": "UDP"},
    {"name": "closed", "port": 8001, "targetPort": 8081},
    {"name": "udp-closed", "port": 8001, "targetPort": 8081, "protocol": "UDP"},
]


def expand(stories: Object) -> Object:
    """Replaces each story that begins with `clients` by one for each of these kinds of client."""
    expanded = {}
    for name, (first, *rest) in stories.items():
        if "clients" not in first:
            expanded[name] = [first, *rest]
            continue
        for kind in first["clients"]:
            expanded[f"{name}-from-{kind}"] = [{"clients": kind}, *rest]
    return expanded


class Talkers:
    """Those of one story."""

    def __init__(self, namespace: str, stage: Stage, client: Client, directory: Path) -> None:
        self.namespace = namespace
        self.stage = stage
        self.client = client
        self.directory = directory
        self.kind = "pod"
        self.machines: dict[str, Machine] = {}
        self.processes: list[subprocess.Popen[bytes]] = []
        self.questions: list[str] = []

    def close(self) -> None:
        for process in self.processes:
            process.kill()
            process.wait()

    def create(self, kind: str, short: Object) -> None:
        self.client.call("POST", objects.url(self.namespace, kind), objects.expand(kind, short, self.directory))

    def expose(self, spec: Object) -> None:
        self.create("Service", {"type": "NodePort", "ports": PORTS, **spec})

    def start_server(self, short: Object | str) -> None:
        """Starts a pod on the last node. The Service selects it unless it has the label `app` of its own."""
        fields = {"say": short} if isinstance(short, str) else dict(short)
        name = fields.pop("name", "server")
        app = fields.pop("app", "x")
        self.start_pod(name, fields.pop("say"), app, {"nodeName": self.stage.last_node, **fields})

    def start_device(self, short: Object | str) -> None:
        """Starts a server on a machine of its own, behind a Service without a selector."""
        fields = {"say": short} if isinstance(short, str) else short
        machine = self.start_outside("server", fields["say"])
        endpoint: Object = {"addresses": [machine.address]}
        if fields.get("nodeName"):
            endpoint["nodeName"] = self.stage.last_node
        self.expose({"selector": None})
        ports = [{"name": port["name"], "port": port["targetPort"], "protocol": port.get("protocol", "TCP")} for port in PORTS]
        metadata = {"labels": {"kubernetes.io/service-name": "x"}}
        self.create("EndpointSlice", {"metadata": metadata, "addressType": "IPv4", "ports": ports, "endpoints": [endpoint]})

    def start_client(self, short: Object | str) -> None:
        """In its script, `{NAME}` stands for the address at which this kind of client reaches that port of the Service."""
        fields = {"say": short} if isinstance(short, str) else short
        spec = self.client.get(objects.url(self.namespace, "Service/x"))["spec"]
        addresses = {port["name"]: self.address(spec, port) for port in spec["ports"]}
        script = fields["say"].format_map(addresses | {"cluster-ip": spec["clusterIP"]})
        if self.kind == "pod":
            self.start_pod("client", script, fields.get("app", "client"), {"nodeName": "a"})
        elif self.kind == "machine":
            self.start_program("client", script, ADDRESS)
        else:
            self.start_outside("client", script)

    def address(self, service: Object, port: Object) -> str:
        if self.kind == "pod":
            return f"x:{port['port']}"
        if self.kind == "machine":
            return f"{self.stage.local_address(service['clusterIP'])}:{port['port']}"
        return f"{ADDRESS}:{port['nodePort']}"

    def start_pod(self, name: str, script: str, app: str, spec: Object) -> None:
        variables = [
            {"name": "STORY", "value": "/s"},
            {"name": "ADDRESS", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}},
        ]
        container = {"image": self.stage.talker_image, "args": ["talk", name, script], "env": variables}
        pod = objects.expand(
            "Pod", {"name": name, "containers": [container], "terminationGracePeriodSeconds": 1, **spec}, self.directory
        )
        pod["metadata"]["labels"]["app"] = app
        self.client.call("POST", objects.url(self.namespace, "Pod"), pod)

    def start_outside(self, name: str, script: str) -> Machine:
        machine = self.machines[name] = Machine()
        self.start_program(name, script, machine.address, *machine.enter)
        return machine

    def start_program(self, name: str, script: str, address: str, *enter: str) -> None:
        environment = os.environ | {"STORY": str(self.directory), "ADDRESS": address}
        command = [*enter, str(self.stage.talker), "talk", name, script]
        self.processes.append(subprocess.Popen(command, env=environment, stderr=subprocess.DEVNULL))

    def dns_lines(self) -> list[str]:
        return [f"{question}: {self.ask(question)}" for question in self.questions]

    def ask(self, question: str) -> str:
        """Asks the cluster's DNS for `TYPE NAME`, or for `PTR KIND/NAME`. The response names no address."""
        kind, name = question.split()
        suffix = f".{self.namespace}.svc.cluster.local."
        if kind == "PTR":
            self.client.connection.close()
            found = self.client.get(objects.url(self.namespace, name))
            query = ["-x", found["status"].get("podIP") or found["spec"].get("clusterIP") or "0.0.0.0"]
        else:
            query = [name if name.endswith(".") else name + suffix, kind]
        output = attempt("dig", *self.stage.dns_options, "+noall", "+comments", "+answer", "+tries=1", *query).stdout
        status = re.search(r"status: (\w+)", output)
        # The priorities and weights of SRV records are left out.
        records = [line.split() for line in output.splitlines() if line and not line.startswith(";")]
        texts = [" ".join([words[3], *words[6 if words[3] == "SRV" else 4 :]]).replace(suffix, "") for words in records]
        texts = [
            re.sub(r"\b(10|127)[.-]4([23])([.-]\d+){2}", lambda ip: {"2": "POD", "3": "SERVICE"}[ip[2]], text) for text in texts
        ]
        return ", ".join([status[1] if status else "no response", *sorted(texts)])

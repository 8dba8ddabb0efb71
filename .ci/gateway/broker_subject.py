"""One run of a case of the comparison with Mosquitto: its broker, its ports, and what its clients have seen."""

import getpass
import itertools
import re
import socket
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from broker_lab import Lab
from broker_wire import PATIENCE, Client, Link, Message
from harness import Failure, Object, until

HOST = "127.0.0.1"
OPEN = "listener {port}\nallow_anonymous true\n"
# They are below the ports that the kernel gives to outgoing connections.
CANDIDATE_PORTS = itertools.count(23000)


@dataclass
class Case:
    """`settings` is the broker's file, in which {port}, {second}, {link} and {files} are filled in."""

    settings: str
    perform: Callable[["Subject"], None]


CASES: dict[str, Case] = {}


def case(settings: str = OPEN) -> Callable[[Callable[["Subject"], None]], None]:
    def register(perform: Callable[[Subject], None]) -> None:
        CASES[perform.__name__.replace("_", "-")] = Case(settings, perform)

    return register


def reserve_port() -> int:
    while True:
        port = next(CANDIDATE_PORTS)
        try:
            socket.create_server(("", port)).close()
        except OSError:
            continue
        return port


class Subject:
    """A broker with a case's file. `files` is the directory with the passwords, the ACL and the certificates."""

    def __init__(self, lab: Lab, name: str, settings: str, files: Path) -> None:
        self.lab = lab
        self.name = name
        self.template = re.sub(r"(?m)^ +", "", settings)
        self.files = files
        self.port, self.second, self.far, self.far_tls = (reserve_port() for _ in range(4))
        self.link = Link(reserve_port(), self.far)
        self.seen: dict[str, object] = {}
        self.numbers = itertools.count()
        # A client that is collected would close its connection.
        self.clients: list[Client] = []

    def settings(self, files: str | Path) -> str:
        return self.template.format(port=self.port, second=self.second, link=self.link.port, tls=self.far_tls, files=files)

    def pod(self) -> list[Object]:
        files = {file.name: file.read_text() for file in self.files.iterdir() if f"/{file.name}" in self.template}
        files["mosquitto.conf"] = self.settings("/mosquitto/config")
        mounts = [{"name": name, "mountPath": f"/mosquitto/{name}"} for name in ("config", "data")]
        container = {"name": "mqtt", "image": self.lab.image, "volumeMounts": mounts, "resources": {"limits": {"memory": "16Mi"}}}
        volumes = [{"name": "config", "secret": {"secretName": self.name}}, {"name": "data", "emptyDir": {}}]
        spec = {"hostNetwork": True, "terminationGracePeriodSeconds": 0, "containers": [container], "volumes": volumes}
        common = {"apiVersion": "v1", "metadata": {"name": self.name}}
        return [common | {"kind": "Secret", "stringData": files}, common | {"kind": "Pod", "spec": spec}]

    def start_mosquitto(self, name: str, settings: str) -> None:
        file, log = (self.lab.work / f"{name}.{ending}" for ending in ("conf", "log"))
        file.write_text(f"user {getpass.getuser()}\n{settings}\n")
        log.unlink(missing_ok=True)
        process = self.lab.spawn(name, "mosquitto", "-c", file)
        until(name, lambda: process.poll() is not None or " running" in log.read_text())
        if process.poll() is not None:
            raise Failure(f"{name} does not start: {log.read_text()[-300:]}")

    def start_far(self, more: str = "") -> None:
        """Starts the Mosquitto at the other end of the link, without any state."""
        name = f"{self.name}-far"
        if name in self.lab.processes:
            self.lab.kill(name)
        self.start_mosquitto(name, OPEN.format(port=self.far) + more)

    def client(
        self,
        name: str | None = None,
        *,
        version: int = 5,
        port: int = 0,
        clean: bool = True,
        user: str | None = None,
        will: Message | None = None,
        keep_alive: int = 600,
        **properties: int | str,
    ) -> Client:
        client = Client(socket.create_connection((HOST, port or self.port), PATIENCE), version)
        client.connect(f"c{next(self.numbers)}" if name is None else name, clean, user, will, keep_alive, properties)
        self.clients.append(client)
        return client

    def session(self, name: str, version: int = 5, will: Message | None = None, expiry: int = 3600) -> Client:
        return self.client(name, version=version, clean=False, will=will, session_expiry=expiry)

    def reader(self, topic: str, options: int = 2, version: int = 5, port: int = 0, user: str | None = None) -> Client:
        client = self.client(version=version, port=port, user=user)
        client.subscribe(topic, options)
        return client

    def retained(self, topic: str = "#", port: int = 0) -> list[str]:
        """MQTT leaves their order open."""
        client = self.reader(topic, port=port)
        found = sorted(client.take())
        client.leave()
        return found

    def see(self, what: str, value: object) -> None:
        assert what not in self.seen
        self.seen[what] = value

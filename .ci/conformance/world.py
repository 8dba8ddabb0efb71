"""The cluster that checks ask."""

import os

from client import Client
from harness import Cluster, run


class World(Cluster):
    """Two nodes on this machine, an administrator's client and a kubectl."""

    def __init__(self, sampan, kubectl):
        super().__init__("conformance", sampan)
        self.program, self.environment = kubectl, os.environ

    def start(self):
        self.start_node(
            *("first", "server", "--https-listen-port", "0", "--ingress-http-port", "0", "--ingress-https-port", "0"),
            *("--bind-address", "127.0.0.1", *self.ranges),
        )
        self.connect()
        self.start_node(
            *("second", "agent", "--node-ip", "127.0.0.1", "--local-listen-port", "0"),
            *("--server", f"https://{self.client.address}", "--token", self.token("first")),
        )
        self.wait("two nodes", lambda: len(ready_nodes(self.client)) == 2)

    def connect(self):
        self.wait("the server", lambda: self.api().send("GET", "/readyz") == (200, "ok"))
        administrator = self.api()
        self.client = Client(administrator.address, administrator.context)

    def kubectl(self, *arguments, stdin=""):
        """What kubectl prints; an `AssertionError` with its complaint where it fails."""
        return run(self.program, *map(str, arguments), stdin=stdin, timeout=120)


def ready_nodes(client):
    return [
        node
        for node in client.kind("v1", "Node").items()
        if any(c["type"] == "Ready" and c["status"] == "True" for c in node.get("status", {}).get("conditions", []))
    ]

"""What the forwarder's scenarios run around it: a cluster, Mosquitto, databases, and servers that can misbehave."""

import contextlib
import gzip
import json
import os
import select
import socket
import socketserver
import ssl
import threading
import time
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterable
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from harness import Cluster, Object, attempt, free_port, run

NODE = "gateway"
PODS = "/api/v1/namespaces/default/pods"
TOPIC = "modbus/meter/1/readings"


def get(url: str, headers: dict[str, str] | None = None, context: ssl.SSLContext | None = None) -> str:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
    with opener.open(urllib.request.Request(url, headers=headers or {}), timeout=20) as response:
        return str(response.read().decode())


def reading(name: str, timestamp: int, **fields: Any) -> str:
    return json.dumps({"fields": fields, "name": name, "tags": {"name": "meter"}, "timestamp": timestamp})


def start_influxdb(cluster: Cluster, host: str, port: int, name: str = "influxdb") -> None:
    """Starts InfluxDB, also again after a stop."""
    data = cluster.work / "influxdb"
    config = cluster.work / "influxdb.conf"
    config.write_text(f"""
        reporting-enabled = false
        reporting-disabled = true
        bind-address = "127.0.0.1:{free_port()}"
        [meta]
        dir = "{data}/meta"
        [data]
        dir = "{data}/data"
        wal-dir = "{data}/wal"
        [monitor]
        store-enabled = false
        [http]
        bind-address = "{host}:{port}"
        log-enabled = false
    """)
    cluster.spawn(name, "influxd", "-config", config)
    cluster.wait("InfluxDB", lambda: get(f"http://127.0.0.1:{port}/query?q=show+databases"))


def start_prometheus(cluster: Cluster, port: int, name: str = "prometheus") -> None:
    """Starts a Prometheus that takes remote writes, also again after a stop."""
    (cluster.work / "prometheus.yml").touch()
    files = [f"--config.file={cluster.work}/prometheus.yml", f"--storage.tsdb.path={cluster.work}/prometheus"]
    cluster.spawn(name, "prometheus", *files, f"--web.listen-address=127.0.0.1:{port}", "--web.enable-remote-write-receiver")
    cluster.wait("Prometheus", lambda: get(f"http://127.0.0.1:{port}/-/ready"))


def relay(one: socket.socket, other: socket.socket) -> None:
    """Copies bytes in both directions until either side closes."""
    with contextlib.suppress(OSError):
        while True:
            for source in select.select([one, other], [], [])[0]:
                if not (data := source.recv(65536)):
                    return
                (other if source is one else one).sendall(data)


class OldBroker(socketserver.BaseRequestHandler):
    """Stands before Mosquitto, and refuses MQTT 5. A client then cannot ask for more than 20 unacknowledged messages."""

    port = 0

    def handle(self) -> None:
        connect = self.request.recv(65536)
        if b"MQTT\x05" in connect:
            self.request.sendall(b"\x20\x02\x00\x01")
            return
        with socket.create_connection(("127.0.0.1", self.port)) as broker:
            broker.sendall(connect)
            relay(self.request, broker)


class Receiver(ThreadingHTTPServer):
    """Keeps the requests that it confirms. As a proxy, it opens tunnels to one other receiver."""

    def __init__(self, context: ssl.SSLContext | None = None) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        if context:
            self.socket = context.wrap_socket(self.socket, server_side=True)
        self.requests: list[tuple[str, Message, bytes]] = []
        # The bytes of the next responses, instead of a confirmation.
        self.faults: list[Iterable[bytes]] = []
        self.status = 204
        # The port to which it opens tunnels, and how many it has opened.
        self.tunnel_port = 0
        self.tunnels = 0
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def handle_error(self, request: Any, client_address: Any) -> None:
        """The forwarder closes connections in the middle of faulty responses."""

    def metrics(self) -> list[Object]:
        return [metric for _, _, body in self.requests for metric in json.loads(body)["metrics"]]


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Receiver

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if self.server.faults:
            self.close_connection = True
            self.wfile.writelines(self.server.faults.pop(0))
            return
        if self.headers["Content-Encoding"] == "gzip":
            body = gzip.decompress(body)
        status = self.server.status
        if status == 204:
            self.server.requests.append((self.path, self.headers, body))
        self.wfile.write(f"HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n".encode())

    def do_CONNECT(self) -> None:
        assert self.path == f"localhost:{self.server.tunnel_port}"
        self.server.tunnels += 1
        self.close_connection = True
        with socket.create_connection(("127.0.0.1", self.server.tunnel_port)) as server:
            self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
            relay(self.connection, server)


class Lab(Cluster):
    def __init__(self, sampan: str) -> None:
        super().__init__("forward", sampan)
        self.ports = {name: free_port() for name in ("broker", "influxdb", "victoria", "exporter")}
        self.influxdb = f"http://127.0.0.1:{self.ports['influxdb']}"
        self.victoria = f"http://127.0.0.1:{self.ports['victoria']}"
        self.image = "sampan/forward"
        self.pod = ""

    def show_logs(self) -> None:
        if self.kubeconfig.exists():
            print("--- the forwarder", attempt(self.sampan, "logs", self.pod, "--tail=60").stdout, sep="\n")
        super().show_logs()

    def start(self) -> None:
        self.start_mosquitto("mosquitto", "127.0.0.1", self.ports["broker"], "max_queued_messages 0")
        start_influxdb(self, "127.0.0.1", self.ports["influxdb"])
        self.start_dev(NODE)
        if module := os.environ.get("MODULE"):
            self.image = "test/forward:v1"
            self.admin(NODE, "image", "import", self.image, module)

    def start_victoria(self) -> None:
        options = [f"-httpListenAddr=127.0.0.1:{self.ports['victoria']}", f"-storageDataPath={self.work}/victoria"]
        self.spawn("victoria", "victoria-metrics", *options, "-memory.allowedBytes=64MB")
        self.wait("VictoriaMetrics", lambda: get(f"{self.victoria}/health"))

    def start_old_broker(self) -> int:
        OldBroker.port = self.ports["broker"]
        server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), OldBroker)
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        return server.server_address[1]

    def path(self, name: str) -> Path:
        """A file of the present pod. The directories `config` and `data` are mounted in it."""
        return self.work / "pods" / self.pod / name

    def configure(self, text: str) -> None:
        self.path("config/new").write_text(text)
        self.path("config/new").rename(self.path("config/telegraf.conf"))

    def deploy(self, name: str, config: str, broker: int | None = None) -> None:
        """Replaces the forwarder with one of this name, and waits for its subscription. Its data outlasts the pod."""
        self.remove()
        self.pod = name
        self.path("config").mkdir(parents=True, exist_ok=True)
        self.path("data").mkdir(exist_ok=True)
        self.configure(config)
        mounts = {"config": "/etc/config", "data": "/data"}
        container = {
            "name": "forward",
            "image": self.image,
            "env": [{"name": "SAMPAN_MQTT_BROKER", "value": f"mqtt://127.0.0.1:{broker or self.ports['broker']}"}],
            "resources": {"limits": {"memory": "8Mi"}},
            "volumeMounts": [{"name": volume, "mountPath": path} for volume, path in mounts.items()],
        }
        volumes = [{"name": volume, "hostPath": {"path": str(self.path(volume))}} for volume in mounts]
        spec = {"containers": [container], "volumes": volumes, "hostNetwork": True}
        self.api().call("POST", PODS, {"metadata": {"name": name}, "spec": spec})
        self.wait("the subscription", lambda: "subscribed to" in self.log(), 300)

    def remove(self) -> None:
        if self.pod:
            self.api().delete(f"{PODS}/{self.pod}")
        self.pod = ""

    def kill_node(self) -> None:
        """Kills the node with its pods, and starts it again."""
        self.kill(NODE)
        self.start_dev(NODE)

    def log(self) -> str:
        return self.api().send("GET", f"{PODS}/{self.pod}/log")[1]

    def status(self) -> Object:
        status: Object = self.api().get(f"{PODS}/{self.pod}")["status"]
        return status

    def condition(self, kind: str) -> Object:
        """A condition of the pod if it is true, and otherwise an empty one."""
        return next((one for one in self.status()["conditions"] if one["type"] == kind and one["status"] == "True"), {})

    def expect_problem(self, reason: str, text: str) -> None:
        def is_reported() -> bool:
            problem = self.condition("sampan.dev/Problem")
            return problem.get("reason") == reason and text in problem["message"]

        self.wait(f"the problem {reason} with {text!r}", is_reported)
        self.wait("the pod's readiness", lambda: self.condition("Ready"))

    def expect_no_problem(self) -> None:
        self.wait("the end of the problem", lambda: not self.condition("sampan.dev/Problem"))

    def publish(self, messages: Iterable[str], topic: str = TOPIC) -> None:
        run("mosquitto_pub", "-p", str(self.ports["broker"]), "-q", "1", "-t", topic, "-l", stdin="\n".join(messages) + "\n")

    def query(self, database: str, query: str) -> list[list[Any]]:
        """InfluxDB's rows, with times in seconds."""
        text = get(f"{self.influxdb}/query?{urllib.parse.urlencode({'db': database, 'q': query, 'epoch': 's'})}")
        return [row for series in json.loads(text)["results"][0].get("series", []) for row in series["values"]]

    def export(self, metric: str) -> list[float]:
        """VictoriaMetrics' values of a metric, one for each timestamp."""
        get(f"{self.victoria}/internal/force_flush")
        samples: dict[int, float] = {}
        for line in get(f"{self.victoria}/api/v1/export?match[]={metric}").splitlines():
            series = json.loads(line)
            samples.update(zip(series["timestamps"], series["values"], strict=True))
        return [value for _, value in sorted(samples.items())]

    def expect(self, what: str, look: Callable[[], object], expected: object) -> None:
        began = time.monotonic()

        def is_expected() -> bool:
            # On a busy machine, constant queries would take the CPU time of the forwarder, which has a lower priority.
            time.sleep(min(2, (time.monotonic() - began) / 10))
            # The message of a timeout then shows what was found.
            if (found := look()) != expected:
                raise OSError(f"expected {expected!r:.300}, got {found!r:.300}")
            return True

        self.wait(what, is_expected)

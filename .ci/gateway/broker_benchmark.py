"""The measurements of .ci/gateway/broker-benchmark.

The two brokers take turns. One process is both publisher and subscriber, with MQTT 3.1.1 and payloads of 100 bytes. It
sends prepared bytes, so that it is not the bottleneck, and counts only messages that arrive.
"""

import contextlib
import itertools
import os
import re
import select
import socket
import statistics
import struct
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from broker_lab import NODE, Lab
from harness import free_port, passed, until

PAYLOAD = b"x" * 100
# The most messages between publisher and subscriber, so that neither broker drops any.
WINDOWS = {0: 800, 1: 100}
LIMITS = "max_inflight_messages 100\n"


@dataclass
class Broker:
    host: str
    port: int
    pid: int
    memory: Callable[[], int]

    def cpu_seconds(self) -> float:
        fields = Path(f"/proc/{self.pid}/stat").read_text().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def field(text: str) -> bytes:
    return struct.pack(">H", len(text)) + text.encode()


def packet(head: int, body: bytes) -> bytes:
    assert len(body) < 128
    return bytes([head, len(body)]) + body


def read(connection: socket.socket, length: int) -> bytes:
    data = b""
    while len(data) < length:
        data += read_some(connection, length - len(data))
    return data


def read_some(connection: socket.socket, length: int = 1 << 18) -> bytes:
    if not (data := connection.recv(length)):
        raise ConnectionError("the broker closed the connection")
    return data


def connect(broker: Broker, name: str, topic: str = "", qos: int = 0, clean: bool = True) -> socket.socket:
    connection = socket.create_connection((broker.host, broker.port), timeout=30)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.sendall(packet(0x10, field("MQTT") + bytes([4, 2 * clean, 0, 0]) + field(name)))
    assert read(connection, 4)[3] == 0
    if topic:
        connection.sendall(packet(0x82, b"\0\1" + field(topic) + bytes([qos])))
        assert read(connection, 5)[4] == qos
    return connection


def publish(qos: int, number: int) -> bytes:
    return packet(0x30 | qos << 1, field("t") + (struct.pack(">H", number + 1) if qos else b"") + PAYLOAD)


def exchange(broker: Broker, qos: int, clean: bool, window: int, seconds: float) -> list[tuple[float, int]]:
    """Keeps `window` messages on their way, and returns the times at which the count of arrived ones rose."""
    size, messages = len(publish(qos, 0)), b"".join(publish(qos, number) for number in range(window)) * 2
    sent, arrived, acknowledged_bytes, rest, marks = 0, 0, 0, b"", [(time.perf_counter(), 0)]
    with connect(broker, "reader", "t", qos, clean) as reader, connect(broker, "writer") as writer:
        end = time.perf_counter() + seconds
        while (done := min(arrived, acknowledged_bytes // 4) if qos else arrived) < sent or time.perf_counter() < end:
            if (count := window - (sent - done)) and time.perf_counter() < end:
                writer.sendall(messages[sent % window * size :][: count * size])
                sent += count
            elif done == sent:
                break
            if not (ready := select.select([reader, writer], [], [], 30)[0]):
                raise TimeoutError(f"{sent - arrived} messages did not arrive")
            if writer in ready:
                acknowledged_bytes += len(read_some(writer))
            if reader in ready:
                rest += read_some(reader)
                whole = len(rest) // size
                if qos:
                    reader.sendall(b"".join(b"\x40\x02" + rest[at + 5 : at + 7] for at in range(0, whole * size, size)))
                arrived, rest = arrived + whole, rest[whole * size :]
                marks.append((time.perf_counter(), arrived))
    # A clean start ends the persistent session.
    connect(broker, "reader").close()
    return marks


def rate(broker: Broker, qos: int, clean: bool, seconds: float) -> str:
    before = broker.cpu_seconds()
    marks = exchange(broker, qos, clean, WINDOWS[qos], seconds)
    count = marks[-1][1]
    return f"{count / (marks[-1][0] - marks[0][0]):,.0f} ({(broker.cpu_seconds() - before) / count * 1e6:.1f} µs)"


def latency(broker: Broker, qos: int, clean: bool, seconds: float) -> str:
    times = [moment for moment, _ in exchange(broker, qos, clean, 1, seconds)[1:]]
    percentiles = statistics.quantiles(
        [later - earlier for earlier, later in itertools.pairwise(times)], n=100, method="inclusive"
    )
    return f"{percentiles[49] * 1e3:.2f}; {percentiles[98] * 1e3:.2f}"


def memory(broker: Broker, clients: int) -> str:
    """Each client subscribes to a topic of its own and to a common one, of which it gets a message."""
    with contextlib.ExitStack() as stack:
        connections = [stack.enter_context(connect(broker, f"client{number}", "t")) for number in range(clients)]
        for number, connection in enumerate(connections):
            connection.sendall(packet(0x82, b"\0\2" + field(f"devices/{number}/#") + b"\1"))
            read(connection, 5)
        for connection in connections[:1]:
            connection.sendall(publish(0, 0))
        for connection in connections:
            read(connection, len(publish(0, 0)))
        return f"{broker.memory() / (1 << 20):.1f}"


def brokers(lab: Lab) -> list[Broker]:
    lab.deploy("bench", {"mosquitto.conf": f"listener 1883\nallow_anonymous true\n{LIMITS}"}, claim="1Gi", memory="8Mi")
    port = free_port("127.0.0.1")
    lab.start_mosquitto("mosquitto", "127.0.0.1", port, f"{LIMITS}set_tcp_nodelay true")
    mosquitto = lab.processes["mosquitto"]

    def container() -> int:
        pods = until("the summary", lambda: lab.get("/api/v1/nodes/broker/proxy/stats/summary")["pods"])
        return int(next(pod for pod in pods if pod["podRef"]["name"] == "bench")["containers"][0]["memory"]["workingSetBytes"])

    def process() -> int:
        return int(re.findall(r"VmRSS:\s*(\d+)", Path(f"/proc/{mosquitto.pid}/status").read_text())[0]) << 10

    return [
        Broker(lab.address("bench"), 1883, lab.processes[NODE].pid, container),
        Broker("127.0.0.1", port, mosquitto.pid, process),
    ]


def main() -> None:
    seconds = float(sys.argv[2]) if len(sys.argv) > 2 else 5
    rows: dict[str, Callable[[Broker], str]] = {
        "memory when idle, MiB": lambda broker: memory(broker, 0),
        "memory with 100 clients, MiB": lambda broker: memory(broker, 100),
        "QoS 0, messages a second (CPU time each)": lambda broker: rate(broker, 0, True, seconds),
        "QoS 1": lambda broker: rate(broker, 1, True, seconds),
        "QoS 1 to a persistent session": lambda broker: rate(broker, 1, False, seconds),
        "latency with QoS 0, ms: median; 99th percentile": lambda broker: latency(broker, 0, True, seconds),
        "with QoS 1": lambda broker: latency(broker, 1, True, seconds),
        "with QoS 1 to a persistent session": lambda broker: latency(broker, 1, False, seconds),
    }
    with Lab(sys.argv[1]) as lab:
        lab.start()
        both = brokers(lab)
        print("| | `sampan/mqtt` | Mosquitto |\n|---|---|---|")
        for name, measure in rows.items():
            print(f"| {name} | {' | '.join(measure(broker) for broker in both)} |", flush=True)
        print("Sampan's memory is the container's usage, and Mosquitto's is its resident set. Only sampan syncs each message.")
        passed("both brokers have delivered every message")


if __name__ == "__main__":
    main()

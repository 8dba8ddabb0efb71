"""The measurement of .ci/gateway/window-benchmark: window_benchmark.py SAMPAN PLC-COMMAND..."""

import contextlib
import queue
import socket
import sys
import threading
import time

from harness import free_port, isolate_if_possible, passed, run
from plant_lab import Lab, Link

ONE_WAY = 0.05
MESSAGES = 6000


class SlowLink(Link):
    """Delays all bytes, and takes no connection while it is cut."""

    def relay(self, client: socket.socket) -> None:
        with client, contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.target)) as server:
            threading.Thread(target=self.carry, args=[server, client], daemon=True).start()
            self.carry(client, server)

    def carry(self, source: socket.socket, sink: socket.socket) -> None:
        on_the_way: queue.SimpleQueue[tuple[float, bytes]] = queue.SimpleQueue()
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

        def deliver() -> None:
            with contextlib.suppress(OSError):
                for due, data in iter(on_the_way.get, (0.0, b"")):
                    time.sleep(max(0, due - time.monotonic()))
                    sink.sendall(data)
                sink.shutdown(socket.SHUT_RDWR)

        threading.Thread(target=deliver, daemon=True).start()
        with contextlib.suppress(OSError):
            while (data := source.recv(65536)) and not self.is_cut:
                on_the_way.put((time.monotonic() + ONE_WAY, data))
        on_the_way.put((0.0, b""))


def measure(lab: Lab, link: SlowLink, port: int) -> float:
    """Fills the outbox while the link is cut, and returns the rate at which it then arrives."""
    link.is_cut = True
    for _ in range(MESSAGES // 500):
        lab.plc.alarms(500)
        time.sleep(0.5)
    link.target = port
    threading.Timer(2, setattr, [link, "is_cut", False]).start()
    lines = run("mosquitto_sub", "-p", str(port), "-t", "opcua/plc/readings", "-F", "%U", "-C", str(MESSAGES)).split()
    return (MESSAGES - 1) / (float(lines[-1]) - float(lines[0]))


def main(sampan: str, *command: str) -> None:
    isolate_if_possible()
    with Lab(sampan, "influxdb", command) as lab:
        link = lab.links["poller"] = SlowLink(lab.ports["broker"])
        lab.start()
        for pod in ("mqtt", "opcua"):
            lab.start_pod(pod)
        passed(f"sampan/mqtt: {measure(lab, link, lab.ports['broker']):.0f} messages a second")
        for window in (20, 256):
            port = free_port()
            lab.start_mosquitto(f"mosquitto-{window}", "127.0.0.1", port, f"max_inflight_messages {window}")
            passed(f"Mosquitto with max_inflight_messages {window}: {measure(lab, link, port):.0f} messages a second")


if __name__ == "__main__":
    main(*sys.argv[1:])

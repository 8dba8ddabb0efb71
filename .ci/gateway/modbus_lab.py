"""What .ci/gateway/modbus-scenario runs around the poller: pymodbus as meters, Mosquitto with a subscriber, and a cluster."""

import asyncio
import json
import os
import random
import socket
import struct
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

from paho.mqtt import client as mqtt  # type: ignore[import-untyped]
from pymodbus import FramerType  # type: ignore[import-not-found]
from pymodbus.server import ModbusSerialServer, ModbusTcpServer  # type: ignore[import-not-found]
from pymodbus.simulator import DataType, SimData, SimDevice  # type: ignore[import-not-found]

T = TypeVar("T")
# Holding registers with a behaviour of their own.
COUNTER, LIMIT, SLOW_WRITE, MISSING = 30, 31, 32, 41
PATIENCE = 120


def until(what: str, find: Callable[[], T | None]) -> T:
    """Waits for a true value."""
    deadline = time.monotonic() + PATIENCE
    while not (found := find()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited in vain for {what}")
        time.sleep(0.05)
    return found


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


def words(form: str, *values: Any) -> list[int]:
    data = struct.pack(form, *values)
    return list(struct.unpack(f">{len(data) // 2}H", data))


class Meter:
    """Slave 1. It counts the reads of COUNTER, confirms a write to SLOW_WRITE too late, and has no register MISSING."""

    def __init__(self) -> None:
        self.count = 0
        self.writes: list[tuple[int, list[int]]] = []
        # The next read of address 20 gets its response after so many seconds.
        self.delay = 0.0

    def device(self) -> Any:
        values = words(">fhQ6sf", 230.5, -215, 2**64 - 1, b'A"b', float("nan")) + words(">i", -100_000)[::-1]
        blocks = [(0, values), (20, [111]), (22, [222]), (COUNTER, [0, 16, 0]), (MISSING - 1, [40]), (MISSING + 1, [42])]
        registers = [SimData(address, values=block, datatype=DataType.REGISTERS) for address, block in blocks]
        bits = [SimData(0, values=[True] + [False] * 15, datatype=DataType.BITS)]
        inputs = [SimData(0, values=[500], datatype=DataType.REGISTERS)]
        return SimDevice(1, simdata=(bits, bits, registers, inputs), action=self.access)

    async def access(self, function: int, start: int, address: int, _count: int, registers: list[int], new: Any) -> None:
        if new:
            self.writes.append((address, [int(value) for value in new]))
            if address == SLOW_WRITE:
                registers[address - start] = new[0]
                await asyncio.sleep(3)
        elif function == 3 and address == COUNTER:
            self.count += 1
            registers[address - start] = self.count
        elif function == 3 and address == 20 and self.delay:
            delay, self.delay = self.delay, 0
            await asyncio.sleep(delay)


class Lab:
    def __init__(self, sampan: str, kubectl: str, work: Path) -> None:
        self.sampan, self.work = sampan, work
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.ports = {name: free_port() for name in ("broker", "tcp", "faulty", "rtu", "api")}
        self.kubeconfig = work / "data/kubeconfig.yaml"
        # With an empty kubeconfig and no server, kubectl would try localhost:8080.
        self.kubectl = [kubectl, "--kubeconfig", str(self.kubeconfig), "--server", f"https://127.0.0.1:{self.ports['api']}"]
        # It refuses connections, and no other program can take its port.
        self.closed = socket.socket()
        self.closed.bind(("127.0.0.1", 0))
        self.ports["closed"] = self.closed.getsockname()[1]
        self.meters = {name: Meter() for name in ("tcp", "faulty", "rtu", "serial")}
        self.messages: list[tuple[str, Any]] = []
        self.subnet = random.randrange(20, 220)
        self.environment = os.environ | {
            "HOME": str(work),
            "KUBECONFIG": str(self.kubeconfig),
            "SAMPAN_DATA_DIR": str(work / "data"),
            "SAMPAN_CONTAINER_RUNTIME_ENDPOINT": "none",
        }
        self.client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, "observer", clean_session=False)

    def start(self, name: str, *command: str) -> None:
        with (self.work / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(command, stdout=log, stderr=log, env=self.environment)

    def stop(self, name: str) -> None:
        process = self.processes.pop(name)
        process.terminate()
        process.wait()

    def close(self) -> None:
        for name in reversed(list(self.processes)):
            self.stop(name)

    def start_meters(self) -> None:
        ends = [self.work / "meter.tty", self.work / "poller.tty"]
        self.start("socat", "socat", *(f"pty,raw,echo=0,link={end}" for end in ends))
        until("the pseudo-terminals", lambda: all(end.exists() for end in ends))

        async def serve() -> None:
            servers = [ModbusSerialServer(self.meters["serial"].device(), port=str(ends[0]), ignore_missing_devices=True)]
            for name, framer in (("tcp", FramerType.SOCKET), ("faulty", FramerType.SOCKET), ("rtu", FramerType.RTU)):
                address = ("127.0.0.1", self.ports[name])
                device = self.meters[name].device()
                servers.append(ModbusTcpServer(device, framer=framer, address=address, ignore_missing_devices=True))
            await asyncio.gather(*(server.serve_forever() for server in servers))

        threading.Thread(target=lambda: asyncio.run(serve()), daemon=True).start()

    def start_broker(self) -> None:
        settings = self.work / "mosquitto.conf"
        lines = [f"listener {self.ports['broker']} 127.0.0.1", "allow_anonymous true", "max_queued_messages 0", "user root"]
        # With queue_qos0_messages, only a clean session keeps commands from waiting for the poller.
        lines += ["persistence true", f"persistence_location {self.work}/", "queue_qos0_messages true"]
        settings.write_text("\n".join(lines) + "\n")
        self.start("mosquitto", "mosquitto", "-c", str(settings))

    def observe(self) -> None:
        subscribed = threading.Event()

        def receive(_client: Any, _data: Any, message: Any) -> None:
            if "/set/" not in message.topic:
                self.messages.append((message.topic, json.loads(message.payload or "null")))

        self.client.on_message = receive
        self.client.on_connect = lambda client, *_: client.subscribe("modbus/#", 1)
        self.client.on_subscribe = lambda *_: subscribed.set()
        self.client.reconnect_delay_set(0.1, 0.1)
        self.client.connect_async("127.0.0.1", self.ports["broker"])
        self.client.loop_start()
        until("the observer's subscription", subscribed.is_set)

    def start_node(self) -> None:
        network = ["--cluster-cidr", f"10.{self.subnet}.0.0/16", "--service-cidr", f"100.{64 + self.subnet % 64}.0.0/16"]
        device = ["--device", f"sampan.dev/serial={self.work}/poller.tty"]
        self.start("sampan", self.sampan, "dev", "--https-listen-port", str(self.ports["api"]), *network, *device)
        until("the kubeconfig", lambda: self.kubeconfig.exists() and self.kubeconfig.stat().st_size)
        until("the API", lambda: self.attempt(*self.kubectl, "get", "serviceaccount", "default").returncode == 0)

    def attempt(self, *command: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            command, input=stdin, capture_output=True, text=True, env=self.environment, timeout=PATIENCE, check=False
        )

    def run(self, *command: str, stdin: str = "") -> str:
        result = self.attempt(*command, stdin=stdin)
        assert result.returncode == 0, f"{command}: {result.stdout}{result.stderr}"
        return result.stdout

    def k(self, *arguments: str, stdin: str = "") -> str:
        return self.run(*self.kubectl, *arguments, stdin=stdin)

    def received(self, topic: str, since: int = 0) -> list[Any]:
        return [payload for name, payload in self.messages[since:] if name == f"modbus/{topic}"]

    def expect(self, topic: str, matches: Callable[[Any], bool] = bool, since: int = 0) -> Any:
        return until(f"a message on {topic}", lambda: next(filter(matches, self.received(topic, since)), None))

    def command(self, device: str, field: str, payload: Any) -> Any:
        """Publishes a command, and returns the next result."""
        since = len(self.messages)
        self.client.publish(f"modbus/{device}/set/{field}", json.dumps(payload), qos=1)
        return self.expect(f"{device}/result", since=since)

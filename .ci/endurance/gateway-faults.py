"""Runs examples/gateway without its simulated parts on a small server, between a meter and Mosquitto as the cloud.

It goes through an outage of the cloud, kills of the server at random moments, and a full disk. A reading counts as
acknowledged when a subscriber of the gateway's broker has got it; all of those must reach the cloud, in order.
So must its alarms. The page's history must keep each minute that it has shown. The script needs root.
"""

import argparse
import itertools
import json
import random
import shutil
import socketserver
import struct
import subprocess
import threading
import time
import urllib.request
from pathlib import Path

from day_lab import SERVER_ADDRESS, Lab, eventually, http_status
from harness import Failure, passed, run

EXAMPLE = Path(__file__).resolve().parents[2] / "examples/gateway"
CLOUD_PORT, METER_PORT = 11883, 11502
# The first start compiles four modules, on a small server in a page file.
FIRST_START = 1800


class Meter(socketserver.StreamRequestHandler):
    """Responds to the example's request. Its energy is the number of the reading."""

    numbers = itertools.count(1)

    def handle(self) -> None:
        try:
            while len(request := self.rfile.read(12)) == 12:
                number = next(self.numbers)
                registers = struct.pack(">HHiI", 2300, 500, 2500 if number % 10 < 5 else 1000, number)
                self.wfile.write(request[:4] + struct.pack(">H2sB", 15, request[6:8], 12) + registers)
        except ConnectionError:
            return


class Subscriber:
    """mosquitto_sub, which connects again by itself."""

    def __init__(self, lab: Lab, name: str, *options: str) -> None:
        self.file = lab.work / name
        lab.spawn(f"{name}-subscriber", "mosquitto_sub", "-q", "1", "-v", *options, output=self.file)

    def readings(self) -> list[int]:
        """The numbers of the readings in the order of their first arrival."""
        lines = (line.split(" ", 1) for line in self.file.read_text().split("\n")[:-1])
        numbers = (json.loads(text)["fields"]["energy"] for topic, text in lines if topic.endswith("/readings"))
        return list(dict.fromkeys(numbers))

    def alarms(self) -> set[str]:
        return {line.split(" ", 1)[1] for line in self.file.read_text().split("\n")[:-1] if "alarms/" in line}

    def await_more(self, count: int) -> None:
        wanted = len(self.readings()) + count
        eventually(f"{count} more readings in {self.file.name}", lambda: len(self.readings()) >= wanted)


class Gateway:
    """The server with the example's pods, and its peers."""

    def __init__(self, lab: Lab) -> None:
        self.lab, self.server, self.work = lab, lab.server, lab.work
        self.minutes: set[tuple[int, int]] = set()

    def start_peers(self) -> None:
        meter = socketserver.ThreadingTCPServer((SERVER_ADDRESS, METER_PORT), Meter)
        meter.daemon_threads = True
        threading.Thread(target=meter.serve_forever, daemon=True).start()
        self.start_cloud()
        connect = ("-h", SERVER_ADDRESS, "-p", str(CLOUD_PORT))
        self.cloud = Subscriber(self.lab, "cloud", *connect, "-c", "-i", "collector", "-t", "sites/#")

    def start_cloud(self) -> None:
        self.lab.start_mosquitto("mosquitto", SERVER_ADDRESS, CLOUD_PORT, "max_queued_messages 0")

    def address(self, service: str) -> str:
        return str(self.lab.api().get(f"/api/v1/namespaces/default/services/{service}")["spec"]["clusterIP"])

    def start(self) -> None:
        (self.work / "resolv.conf").touch()
        self.server.options = ["--resolv-conf", self.work / "resolv.conf"]
        self.server.options += ["--eviction-pressure-transition-period", "10s"]
        self.server.start()
        self.lab.await_api()
        manifests = "---\n".join((EXAMPLE / f"{name}.yaml").read_text() for name in ("broker", "poller", "rules"))
        manifests = manifests.replace("cloud:1883", f"{SERVER_ADDRESS}:{CLOUD_PORT}")
        manifests = manifests.replace("meter:1502", f"{SERVER_ADDRESS}:{METER_PORT}")
        run(self.lab.sampan, "apply", "-f", "-", stdin=manifests)
        eventually("an alarm in the cloud", lambda: "sites/1/alarms/meter/1 " in self.cloud.file.read_text(), FIRST_START)
        self.local = Subscriber(self.lab, "gateway", "-h", self.address("broker"), "-t", "modbus/+/+/readings", "-t", "alarms/#")

    def history(self) -> set[tuple[int, int]]:
        """The timestamps and watts of the page's chart; none if the page does not respond."""
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(f"http://{self.address('page')}:8080/history", timeout=30) as response:
                return {(timestamp, watts) for timestamp, watts in json.load(response).get("meter/1", [])}
        except OSError:
            return set()

    def check_history(self, what: str) -> None:
        minutes = eventually("a minute in the history", self.history)
        if lost := sorted(self.minutes - minutes):
            raise Failure(f"{what}: the history has lost the minutes {lost}")
        if not all(1000 <= watts <= 2500 for _, watts in minutes):
            raise Failure(f"{what}: the history has a power that the meter never had: {sorted(minutes)}")
        self.minutes = minutes

    def check(self, what: str) -> None:
        """Checks that the gateway works, and that the cloud has every acknowledged reading."""
        self.local.await_more(3)
        eventually("the page", lambda: http_status(self.address("page"), 8080) == 200)
        self.check_history(what)
        acknowledged, alarms = self.local.readings(), self.local.alarms()
        eventually("every acknowledged alarm in the cloud", lambda: alarms <= self.cloud.alarms())
        eventually("the last acknowledged reading in the cloud", lambda: acknowledged[-1] in self.cloud.readings())
        arrived = self.cloud.readings()
        if lost := sorted(set(acknowledged) - set(arrived)):
            raise Failure(f"{what}: the readings {lost} have not reached the cloud")
        if arrived != sorted(arrived):
            raise Failure(f"{what}: the readings are out of order: {arrived}")
        self.server.check_alive()
        passed(f"{what}: {len(arrived)} of {arrived[-1]} readings arrived; {self.server.describe()}")

    def kill(self) -> None:
        self.server.check_alive()
        self.server.kill()
        self.server.start()

    def outage(self) -> None:
        self.lab.stop("mosquitto")
        self.local.await_more(10)
        self.start_cloud()
        self.check("an outage")
        arrived = self.cloud.readings()
        if arrived != list(range(1, len(arrived) + 1)):
            raise Failure(f"readings are missing although nothing was killed: {arrived}")

    def kills(self, count: int, chance: random.Random) -> None:
        for number in range(count):
            # The second half of the kills comes while the cloud is away.
            if number == count // 2:
                self.lab.stop("mosquitto")
            if chance.random() < 0.8:
                self.local.await_more(2)
            time.sleep(chance.uniform(0, 2))
            self.kill()
        self.start_cloud()
        self.check(f"{count} kills")

    def full_disk(self) -> None:
        self.lab.stop("mosquitto")
        self.local.await_more(5)
        ballast = self.server.disk / "ballast"
        subprocess.run(["dd", "if=/dev/zero", f"of={ballast}", "bs=64k"], capture_output=True, check=False)
        if shutil.disk_usage(self.server.disk).free > 1 << 20:
            raise Failure("the disk is not full")
        time.sleep(30)
        self.kill()
        time.sleep(15)
        ballast.unlink()
        self.start_cloud()
        self.check("a full disk, with a kill")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("sampan", type=Path)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 16))
    parser.add_argument("--kills", type=int, choices=range(1, 1000), metavar="COUNT", default=10)
    parser.add_argument("--memory", default="64M")
    options = parser.parse_args()
    with Lab(f"gateway-{options.seed}", options.sampan, options.memory, options.memory) as lab:
        print(f"seed {options.seed}", flush=True)
        gateway, began = Gateway(lab), time.monotonic()
        gateway.start_peers()
        gateway.start()
        gateway.check(f"the first start in {options.memory}, after {time.monotonic() - began:.0f} s")
        gateway.outage()
        gateway.kills(options.kills, random.Random(options.seed))
        gateway.full_disk()


if __name__ == "__main__":
    main()

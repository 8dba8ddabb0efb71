"""The measurements of .ci/gateway/forward-benchmark.

A publisher sends 100 readings of 10 values a second. The forwarder's CPU time is that of its whole node, so that it
includes the node's work for its sockets; the same node's time without readings is printed beside it.
"""

import os
import random
import re
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from forward_lab import NODE, TOPIC, Lab
from harness import isolate_if_possible, passed, until

READINGS_A_SECOND = 100
FIELDS = 10


def config(lab: Lab, name: str) -> str:
    """Telegraf takes the same file. The readings are line protocol, which needs no mapping there."""
    return f"""
        [agent]
          flush_interval = "10s"
          omit_hostname = true
        [[inputs.mqtt_consumer]]
          servers = ["tcp://127.0.0.1:{lab.ports["broker"]}"]
          topics = ["{TOPIC}"]
          qos = 1
          client_id = "{name}"
          persistent_session = true
          data_format = "influx"
        [[outputs.influxdb]]
          urls = ["{lab.influxdb}"]
          database = "{name}"
    """


def cpu_seconds(pid: int) -> float:
    user, system = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def publish(lab: Lab, seconds: int) -> None:
    command = ["mosquitto_pub", "-p", str(lab.ports["broker"]), "-q", "1", "-t", TOPIC, "-l"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, text=True) as publisher:
        assert publisher.stdin
        started = time.monotonic()
        for number in range(seconds * READINGS_A_SECOND):
            time.sleep(max(0, started + number / READINGS_A_SECOND - time.monotonic()))
            fields = ",".join(f"f{field}={random.uniform(0, 400):.1f}" for field in range(FIELDS))
            print(f"modbus,slave_id={number % READINGS_A_SECOND} {fields} {time.time_ns()}", file=publisher.stdin, flush=True)


def measure(lab: Lab, name: str, pid: int, memory: Callable[[], int], seconds: int) -> None:
    before = cpu_seconds(pid)
    time.sleep(seconds)
    idle = cpu_seconds(pid) - before
    before = cpu_seconds(pid)
    publish(lab, seconds)
    busy = cpu_seconds(pid) - before
    size = memory()
    lab.expect("all readings", lambda: lab.query(name, "select count(f0) from modbus"), [[0, seconds * READINGS_A_SECOND]])
    passed(f"{name}: {size / 2**20:.1f} MiB, {busy / seconds:.1%} of a core, {idle / seconds:.1%} without readings")


def main(sampan: str, seconds: str) -> None:
    isolate_if_possible()
    with Lab(sampan) as lab:
        lab.start()
        lab.deploy("forward", config(lab, "forward"))

        def container() -> int:
            pods = until("the summary", lambda: lab.api().get(f"/api/v1/nodes/{NODE}/proxy/stats/summary")["pods"])
            return int(pods[0]["containers"][0]["memory"]["workingSetBytes"])

        measure(lab, "forward", lab.processes[NODE].pid, container, int(seconds))
        lab.remove()
        if program := os.environ.get("TELEGRAF"):
            (lab.work / "telegraf.conf").write_text(config(lab, "telegraf"))
            pid = lab.spawn("telegraf", program, "--config", lab.work / "telegraf.conf").pid
            lab.wait("Telegraf", lambda: "Connected" in (lab.work / "telegraf.log").read_text())

            def process() -> int:
                return int(re.findall(r"VmRSS:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) << 10

            measure(lab, "telegraf", pid, process, int(seconds))


if __name__ == "__main__":
    main(*sys.argv[1:])

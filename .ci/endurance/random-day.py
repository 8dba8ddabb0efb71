"""A random day: users' work and faults on a small server and a small agent, in an order that a seed decides.

It fails if the kernel kills a process, an acknowledged write is lost, a neighbour pod does not answer while its machine runs,
work fails without a fault, files and threads do not return to their level, or a heap keeps growing. The seed decides what
happens, but not its exact timing. Run it as root, with kubectl and helm on the PATH.
"""

import argparse
import contextlib
import functools
import http.server
import itertools
import random
import socket
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from day_faults import BURSTS, FAULTS, RESTARTS, STUCK_PORT
from day_lab import SERVER_ADDRESS, Lab, Machine, Usage, eventually, http_status
from day_work import CONFIG_MAPS, PODS, WORK, Step, pod_spec, tidy
from harness import UNAVAILABLE, Failure, Object, passed, run
from leaks import Heaps

# What a machine at rest may hold beyond its level after the first round: the Deployments' pods vary in number.
MORE_FILES, MORE_THREADS = 40, 4
# The part of the steps that have a fault.
FAULT_RATE = 0.4
# The Jobs on each machine between two steps, while the heaps are judged.
JOBS = 3
# The machines' memory during that time, which the manual names for heavy use. With less, they refuse large requests after the Jobs.
MEMORY_FOR_JOBS = {"server": "96M", "agent": "64M"}
# A machine gets the memory of a burst back within these seconds. Until then it may refuse large requests.
RECOVERY = 6


class Registry(http.server.SimpleHTTPRequestHandler):
    """Serves the files of images."""

    def log_message(self, format: str, *args: object) -> None:
        """Logs nothing."""

    def handle(self) -> None:
        # A fault may end the client in the middle of a download.
        with contextlib.suppress(ConnectionError):
            super().handle()


class Witness:
    """Writes to the API and calls the neighbour pods all the time, and keeps the failures that it sees."""

    def __init__(self, lab: Lab) -> None:
        self.lab, self.lock = lab, threading.Lock()
        self.failures: list[str] = []
        # The ConfigMaps whose creation was acknowledged, and whose deletion was not requested yet.
        self.acknowledged: list[str] = []
        self.deleted: list[str] = []
        self.writes = 0
        self.addresses: dict[str, str] = {}

    def start(self) -> None:
        tasks: list[Callable[[], None]] = [functools.partial(self.call_neighbour, machine) for machine in self.lab.machines]
        for task in [self.write, *tasks]:
            threading.Thread(target=self.supervise, args=[task], daemon=True).start()

    def supervise(self, task: Callable[[], None]) -> None:
        try:
            task()
        finally:
            self.failures.append(f"a thread of the check has ended: {sys.exc_info()[1]!r}")

    def write(self) -> None:
        api = self.lab.api()
        for number in itertools.count():
            with self.lock, contextlib.suppress(*UNAVAILABLE):
                api.call("POST", CONFIG_MAPS, {"metadata": {"name": f"write-{number}", "labels": {"day": "write"}}})
                self.acknowledged.append(f"write-{number}")
                self.writes += 1
            time.sleep(0.5)

    def call_neighbour(self, machine: Machine) -> None:
        machine.enter_network()
        while True:
            process, must_answer = machine.process, machine.is_serving.is_set()
            try:
                outcome = str(http_status(self.addresses[machine.name], 8080))
            except UNAVAILABLE as error:
                outcome = repr(error)
            if process and process is machine.process:
                if outcome == "200":
                    machine.is_serving.set()
                elif must_answer:
                    self.failures.append(f"the neighbour on the {machine.name} has not answered: {outcome}")
            time.sleep(0.3)

    def find_neighbours(self) -> bool:
        for machine in self.lab.machines:
            self.addresses[machine.name] = self.lab.api().get(f"{PODS}/neighbour-{machine.name}")["status"]["podIP"]
        return all(machine.is_serving.is_set() for machine in self.lab.machines)

    def check_writes(self) -> None:
        with self.lock:
            listed = eventually("the list", lambda: self.lab.api().get(f"{CONFIG_MAPS}?labelSelector=day%3Dwrite"))
            stored = {item["metadata"]["name"] for item in listed["items"]}
            if lost := [name for name in self.acknowledged if name not in stored] + sorted(stored & set(self.deleted)):
                raise Failure(f"acknowledged writes are lost: {lost}")
            self.acknowledged, self.deleted, api = self.acknowledged[-10:], self.deleted[-100:], self.lab.api()
            for name in sorted(stored - set(self.acknowledged)):
                api.call("DELETE", f"{CONFIG_MAPS}/{name}")
                self.deleted.append(name)


def prepare(lab: Lab) -> None:
    """Creates what runs all day."""
    for machine in lab.machines:
        shell = pod_spec(machine.name, "sampan/toolbox", command=["sh", "-c", "while true; do echo tick; sleep 2; done"])
        for name, spec in (("shell", shell), ("neighbour", pod_spec(machine.name, "sampan/hello-http"))):
            spec["tolerations"] = [{"operator": "Exists"}]
            lab.api().call("POST", PODS, {"metadata": {"name": f"{name}-{machine.name}"}, "spec": spec})
            run("kubectl", "wait", f"pod/{name}-{machine.name}", "--for=condition=Ready", "--timeout=280s")
    api = lab.api()
    endpoints: Object = {"addressType": "IPv4", "ports": [{"port": STUCK_PORT}], "endpoints": [{"addresses": [SERVER_ADDRESS]}]}
    endpoints["metadata"] = {"name": "stuck", "labels": {"kubernetes.io/service-name": "stuck"}}
    api.call("POST", "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices", endpoints)
    api.call("POST", "/api/v1/namespaces/default/services", {"metadata": {"name": "stuck"}, "spec": {"ports": [{"port": 80}]}})
    run("kubectl", "create", "ingress", "stuck", "--rule=stuck/*=stuck:80")


class Day:
    """Runs steps, and checks the machines after each."""

    def __init__(self, lab: Lab, seed: int) -> None:
        self.lab, self.chance, self.witness, self.begun = lab, random.Random(seed), Witness(lab), time.monotonic()
        self.level: dict[str, Usage] = {}
        self.heaps = Heaps(lab)

    def step(self, work: list[Step], fault: Step | None) -> None:
        names = " + ".join(step.__name__ for step in [*work, *filter(None, [fault])]) or "rest"
        print(f"{(time.monotonic() - self.begun) / 60:6.1f}  {names}", flush=True)
        # Whatever accepts these connections never reads them; closing it resets them.
        with socket.create_server((SERVER_ADDRESS, STUCK_PORT), backlog=1000), ThreadPoolExecutor() as threads:
            working = [threads.submit(step, self.lab, random.Random(self.chance.random())) for step in work]
            if fault:
                fault(self.lab, random.Random(self.chance.random()))
        self.check_machines()
        for result in working:
            # Work may fail during a fault.
            with contextlib.suppress(*((Failure, *UNAVAILABLE) if fault else ())):
                result.result()
        if fault in BURSTS:
            time.sleep(RECOVERY)
        self.lab.await_health()
        eventually("the neighbours", self.witness.find_neighbours)
        eventually("the removal of what the step has left", lambda: tidy(self.lab))
        run("kubectl", "wait", "pod/shell-server", "pod/shell-agent", "--for=condition=Ready", "--timeout=120s")
        self.witness.check_writes()
        self.check_machines()

    def check_machines(self) -> None:
        for machine in self.lab.machines:
            machine.check_alive()
        if self.witness.failures:
            raise Failure(self.witness.failures[0])

    def is_at_level(self) -> bool:
        for machine in self.lab.machines:
            now, level = machine.usage(), self.level[machine.name]
            if now.files > level.files + MORE_FILES or now.threads > level.threads + MORE_THREADS:
                raise Failure(f"the {machine.name} has {now}, and had {level}")
        return True

    def describe(self) -> None:
        print(f"        {'; '.join(machine.describe() for machine in self.lab.machines)}", flush=True)

    def churn(self) -> None:
        """Measures the heaps with the same pods each time, and runs short ones."""
        for machine in self.lab.machines:
            run("kubectl", "delete", "deployment", f"web-{machine.name}", "--ignore-not-found", "--cascade=foreground")
        print(f"        {self.heaps.measure()}", flush=True)
        for _ in range(JOBS):
            self.heaps.run_pods()

    def play(self, minutes: float, kinds: list[Step], pause: float, after_step: Callable[[], None]) -> None:
        """Runs random steps with these kinds of faults."""
        end, faults = time.monotonic() + minutes * 60, list[Step]()
        while time.monotonic() < end:
            fault = None
            if self.chance.random() < FAULT_RATE:
                # Each kind of fault occurs once before any occurs again.
                faults = faults or self.chance.sample(kinds, len(kinds))
                fault = faults.pop()
            if fault in RESTARTS:
                eventually("the former level", self.is_at_level)
            self.step(self.chance.sample(WORK, self.chance.randint(1, 2)), fault)
            after_step()
            time.sleep(self.chance.random() * pause)
        eventually("the former level", self.is_at_level)

    def restart_with_more_memory(self) -> None:
        for machine in self.lab.machines:
            machine.kill()
            machine.limit.write_text(MEMORY_FOR_JOBS[machine.name])
            machine.start()
        # A step without work waits until all is well again.
        self.step([], None)

    def run(self, minutes: float, leak_minutes: float, pause: float) -> None:
        prepare(self.lab)
        self.witness.find_neighbours()
        self.witness.start()
        # The first round fills caches and histories.
        for work in WORK:
            self.step([work], None)
        for burst in BURSTS:
            self.step(self.chance.sample(WORK, 2), burst)
        time.sleep(20)
        self.level = {machine.name: machine.usage() for machine in self.lab.machines}
        self.play(minutes / 2, FAULTS, pause, self.describe)
        # From here on a restart would hide what has piled up.
        faults = [fault for fault in FAULTS if fault not in RESTARTS]
        self.play(minutes / 2, faults, pause, self.describe)
        self.restart_with_more_memory()
        self.play(leak_minutes, faults, pause, self.churn)
        self.heaps.judge()
        self.check_machines()
        if not self.witness.writes:
            raise Failure("no write was acknowledged")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("sampan", type=Path)
    parser.add_argument("--seed", type=int, required=True)
    parser.add_argument("--minutes", type=float, default=120, help="the duration after the first round")
    parser.add_argument("--leak-minutes", type=float, default=90, help="the time after that, in which the heaps are judged")
    parser.add_argument("--pause", type=float, default=0, help="the longest pause between two steps, in seconds")
    parser.add_argument("--server-memory", default="64M")
    parser.add_argument("--agent-memory", default="40M")
    options = parser.parse_args()
    with Lab(f"day-{options.seed}", options.sampan, options.server_memory, options.agent_memory) as lab:
        print(f"seed {options.seed}", flush=True)
        handler = functools.partial(Registry, directory=f"{lab.work}/registry")
        registry = http.server.ThreadingHTTPServer((SERVER_ADDRESS, 5000), handler)
        threading.Thread(target=registry.serve_forever, daemon=True).start()
        day = Day(lab, options.seed)
        lab.start()
        day.run(options.minutes, options.leak_minutes, options.pause)
        passed(f"{day.witness.writes} acknowledged writes were kept")


if __name__ == "__main__":
    main()

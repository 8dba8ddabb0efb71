"""The day of .ci/gateway/plant-scenario: plant_day.py SAMPAN DATABASE SEED PLC-COMMAND..."""

import random
import sys
import time
from collections.abc import Callable
from functools import partial

from forward_lab import NODE, PODS, get
from harness import check, isolate_if_possible, passed
from plant_lab import INFLUXDB_TYPES, VARIABLES, Entry, Lab

CHANGING = list(VARIABLES)[:-1]


class Day:
    def __init__(self, lab: Lab, seed: int) -> None:
        self.lab = lab
        self.random = random.Random(seed)
        # What has happened while no subscription existed.
        self.untold: set[Entry] = set()
        # The first values of the nodes that were created anew.
        self.created: list[Entry] = []

    def change(self, name: str, command: str = "set") -> None:
        former = self.lab.plc.current[name].value
        # Floats are often whole, which must not change their type.
        steps = [1, 2.5, -0.5] if VARIABLES[name] == "Double" else [1, 2, 1000]
        value = (not former) if VARIABLES[name] == "Boolean" else former + self.random.choice(steps)
        self.lab.plc.set(name, value, command)

    def work(self, rounds: int = 2) -> None:
        """A second of the plant for each round, in which a server's sampling sees every change."""
        for _ in range(rounds):
            for name in self.random.sample(CHANGING, 4):
                self.change(name)
            self.lab.plc.alarms(self.random.randint(1, 3))
            time.sleep(1)

    def missing(self) -> set[Entry]:
        plc = self.lab.plc
        return (set(plc.record) - self.untold | set(plc.current.values())) - set(self.lab.stored())

    def failed(self) -> list[str]:
        newest = {row["id"]: row["Quality"] for row in self.lab.influxql("select id, Quality from plc")}
        return [node for node, quality in newest.items() if "StatusGood" not in quality]

    def rest(self) -> None:
        def is_complete() -> bool:
            # The message of a timeout then shows it.
            if missing := self.missing():
                time.sleep(0.3)
                raise OSError(f"the database lacks {sorted(missing)}")
            return True

        self.lab.wait("the PLC's record", is_complete)

    def cut(self, link: str) -> None:
        self.lab.links[link].is_cut = True
        # The PLC's link stays cut beyond the client's timeout, and within the ten changes that the server queues for a node.
        self.work(6 if link == "PLC" else 3)
        time.sleep(6 if link == "PLC" else 0)
        self.lab.links[link].is_cut = False

    def restart_pod(self, pod: str) -> None:
        self.lab.api().delete(f"{PODS}/{pod}")
        count = len(self.lab.plc.record)
        self.work()
        if pod == "opcua":
            self.untold.update(self.lab.plc.record[count:])
        self.lab.start_pod(pod)

    def restart_database(self) -> None:
        self.lab.stop("database")
        self.work()
        self.lab.start_database()

    def restart_plc(self) -> None:
        self.lab.kill("plc")
        self.lab.plc.start()
        # Its arrival shows that the new subscription exists.
        self.change("level")

    def kill_node(self) -> None:
        """The broker then repeats its last messages to a forwarder that knows nothing of them."""
        # Several values of a node then arrive last, and no later message makes the broker store that it has sent them.
        self.cut("poller")
        self.rest()
        self.lab.kill(NODE)
        self.lab.start_dev(NODE)
        # Its arrival shows that the new subscription exists.
        self.change("level")

    def download(self) -> None:
        for name in ("level", "time"):
            self.change(name, "create")
            self.created.append(self.lab.plc.current[name])

    def invented(self, stored: list[Entry]) -> set[Entry]:
        """What is not in the PLC's record. A new node's value is repeated once if the old node's failure has a later time."""
        others = set(stored) - set(self.lab.plc.record)
        for name, milliseconds, value in self.created:
            repeats = [entry for entry in others if (entry.name, entry.value) == (name, value)]
            others -= {entry for entry in repeats[:1] if entry.milliseconds > milliseconds}
        return others

    def events(self) -> list[tuple[str, Callable[[], None]]]:
        events: list[tuple[str, Callable[[], None]]] = [
            ("a restart of the database", self.restart_database),
            ("a restart of the PLC", self.restart_plc),
            ("a kill of the node", self.kill_node),
            ("a download to the PLC", self.download),
        ]
        events += [(f"a cut of the {link}'s link", partial(self.cut, link)) for link in self.lab.links]
        events += [(f"a restart of the pod {pod}", partial(self.restart_pod, pod)) for pod in ("mqtt", "opcua", "forward")]
        self.random.shuffle(events)
        return events


def main(sampan: str, database: str, seed: str, *command: str) -> None:
    isolate_if_possible()
    with Lab(sampan, database, command) as lab:
        day = Day(lab, int(seed))
        lab.start()
        for pod in ("mqtt", "opcua", "forward"):
            lab.start_pod(pod)
        day.rest()
        passed("a forwarder that comes last gets the values that do not change")

        for title, event in day.events():
            day.work(1)
            day.rest()
            event()
            day.rest()
            if database == "influxdb":
                lab.wait("a good value as each node's newest row", lambda: not day.failed())
            passed(f"the database has the PLC's record after {title}")

        stored = lab.stored()
        check("the database has nothing else", day.invented(stored), set())
        check("it has nothing twice", len(stored), len(set(stored)))
        rejected = lab.work / "forward/data/rejected.jsonl"
        check("no reading is set aside", rejected.read_text() if rejected.exists() else "", "")
        if database == "influxdb":
            found = {row["fieldKey"].removesuffix("_"): row["fieldType"] for row in lab.influxql("show field keys from plc")}
            types = {name: INFLUXDB_TYPES.get(kind, "integer") for name, kind in VARIABLES.items()}
            check("each value has its type", found, types | {"Quality": "string"})

        # Without the forwarder's requests to read, the steady value would expire in this time.
        time.sleep(16)
        lab.wait("the steady value", lambda: "plc_setpoint{" in get(f"http://127.0.0.1:{lab.ports['exporter']}/metrics"))
        passed("prometheus_client keeps a value that does not change")


if __name__ == "__main__":
    main(*sys.argv[1:])

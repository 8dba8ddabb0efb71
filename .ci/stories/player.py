"""Plays the steps of one story, in a namespace and a directory of its own."""

import difflib
import re
import shutil
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import objects
from clusters import Stage
from harness import UNAVAILABLE, Failure, Object, until
from talkers import Talkers
from view import View

HERE = Path(__file__).parent
# How many seconds a view must stay as it is. A recording waits longer, because it does not know what to expect.
STEADY = 2
STEADY_FOR_RECORDING = 9


class Player:
    def __init__(self, name: str, stage: Stage, view: View, timeout: float) -> None:
        self.name = name
        self.stage = stage
        self.target = stage.target
        self.client = stage.api()
        self.view = view
        self.timeout = timeout
        self.talkers = Talkers(name, stage, self.client, view.directory)
        # What the present step looks at.
        self.look = view.lines

    def play(self, steps: list[Object], recorded: list[list[str]]) -> list[list[str]]:
        """Returns the view at each `see`, `glimpse` and `hear`. Raises `Failure` at the first that is not the recorded one."""
        self.prepare()
        seen: list[list[str]] = []
        try:
            for step in steps:
                verb, argument = next(iter(step.items()))
                self.look = self.heard_lines if verb == "hear" else self.view.lines
                if verb not in ("see", "glimpse", "hear"):
                    self.act(verb, argument)
                    continue
                if self.target == "record":
                    seen.append(self.record(argument, 0 if verb == "glimpse" else STEADY_FOR_RECORDING))
                elif len(seen) < len(recorded):
                    expected = self.apply_difference(step, recorded[len(seen)])
                    seen.append(self.compare(argument, expected, 0 if verb == "glimpse" else STEADY))
                else:
                    raise Failure("the story has no recording of this step")
                self.view.begin_step()
        finally:
            self.talkers.close()
            self.client.connection.close()
            self.client.call("DELETE", f"/api/v1/namespaces/{self.name}")
            self.client.send("DELETE", objects.url(self.name, "Pod?gracePeriodSeconds=1"))
            self.act("touch", "go")
        return seen

    def heard_lines(self) -> list[str]:
        return self.view.file_lines() + self.talkers.dns_lines()

    def prepare(self) -> None:
        directory = self.view.directory
        (directory / "marks").mkdir(parents=True)
        (directory / "reports").mkdir()
        if self.stage.is_rootless:
            directory.chmod(0o777)
            (directory / "reports").chmod(0o777)
            (directory / "marks").chmod(0o777)
        (directory / "log").touch()
        (directory / "v1").touch()
        shutil.copy(HERE / "container.sh", directory)
        self.client.call("POST", "/api/v1/namespaces", {"metadata": {"name": self.name}})
        until("the service account", lambda: self.client.get(f"/api/v1/namespaces/{self.name}/serviceaccounts/default"))

    def act(self, verb: str, argument: Any) -> None:
        # The server may have closed the connection during a long wait.
        self.client.connection.close()
        match verb:
            case "touch":
                (self.view.directory / argument).touch()
            case "remove":
                (self.view.directory / argument).unlink()
            case "sleep":
                time.sleep(argument)
            case "wait":
                self.record(argument, 0)
            case "event":
                until(f"the event {argument!r}", lambda: self.view.has_event(argument), self.timeout)
            case "delete":
                self.client.call("DELETE", objects.url(self.name, argument))
            case "patch":
                for reference, patch in argument.items():
                    self.client.call("PATCH", objects.url(self.name, reference), patch)
            case "version":
                for kind, version in argument.items():
                    self.act("patch", {f"{kind}/x": {"spec": {"template": {"metadata": {"labels": {"v": str(version)}}}}}})
            case "debug":
                self.act("patch", {"Pod/x/ephemeralcontainers": {"spec": {"ephemeralContainers": [objects.container(argument)]}}})
            case "clients":
                self.talkers.kind = argument
            case "expose":
                self.talkers.expose(argument)
            case "server":
                self.talkers.start_server(argument)
            case "device":
                self.talkers.start_device(argument)
            case "client":
                self.talkers.start_client(argument)
            case "plug" | "unplug":
                self.talkers.machines[argument].plug(verb == "plug")
            case "await":
                until(f"the file {argument}", (self.view.directory / argument).exists, self.timeout)
            case "ask":
                self.talkers.questions = argument
            case "proxy" if argument == "stops":
                self.stage.stop_proxy()
            case "proxy":
                self.stage.start_proxy()
            case _:
                self.client.call("POST", objects.url(self.name, verb), objects.expand(verb, argument, self.view.directory))

    def await_view(self, is_wanted: Callable[[list[str]], bool], steady: float) -> tuple[list[str], bool]:
        """Returns the last view, and whether it is a wanted one that has stayed for `steady` seconds."""
        since = time.monotonic()
        deadline = since + self.timeout + steady
        lines: list[str] = []
        while time.monotonic() < deadline:
            current = self.look()
            if current != lines:
                lines = current
                since = time.monotonic()
            if is_wanted(lines) and time.monotonic() - since >= steady:
                return lines, True
            time.sleep(0.2)
        return lines, False

    def record(self, pattern: str, steady: float) -> list[str]:
        lines, is_found = self.await_view(lambda lines: bool(re.search(pattern, "\n".join(lines), re.DOTALL)), steady)
        if not is_found:
            raise Failure("\n".join([f"no steady view has {pattern!r}; the last one is:", *lines]))
        return lines

    def compare(self, pattern: str, expected: list[str], steady: float) -> list[str]:
        lines, is_found = self.await_view(lambda lines: lines == expected, steady)
        if not is_found:
            difference = [line for line in difflib.ndiff(expected, lines) if not line.startswith("?")]
            raise Failure("\n".join([f"at {pattern!r} (- expected, + {self.target}):", *difference, *self.warnings()]))
        return lines

    def warnings(self) -> list[str]:
        """The story's warning events, which often tell why it went another way."""
        self.client.connection.close()
        try:
            events = self.client.get(f"/api/v1/namespaces/{self.name}/events?fieldSelector=type=Warning")
        except (Failure, *UNAVAILABLE) as error:
            return [f"failed to list the events: {error}"]
        return [f"event: {event['message']!r} ({event.get('count', 1)})" for event in events["items"]]

    def apply_difference(self, step: Object, recorded: list[str]) -> list[str]:
        """Changes a recording by a difference that sampan keeps. The manual must list it."""
        holds = [self.target, "sampan", *self.stage.traits]
        # A key such as `rootless+outside` asks for several things, among them the kind of client.
        keys = [key for key in step if all(word in (*holds, self.talkers.kind) for word in key.split("+"))]
        # The first key that holds counts, so one without replacements makes an exception from those after it.
        replacements = step[keys[0]] if keys else {}
        if self.target == "kubernetes" or not replacements:
            return recorded
        if f"\n| {step['difference']} |" not in (HERE / "../../docs/compatibility.md").read_text():
            raise Failure(f"docs/compatibility.md does not list the difference {step['difference']!r}")
        text = "\n".join(recorded)
        for pattern, replacement in replacements.items():
            text, count = re.subn(pattern, replacement, text)
            if not count:
                raise Failure(f"the recording has no {pattern!r}")
        return text.splitlines()

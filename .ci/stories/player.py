"""Plays the steps of one story, in a namespace and a directory of its own."""

import difflib
import re
import shutil
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import objects
from harness import UNAVAILABLE, Client, Failure, Object, until
from view import View

HERE = Path(__file__).parent
# How many seconds a view must stay as it is. A recording waits longer, because it does not know what to expect.
STEADY = 2
STEADY_FOR_RECORDING = 9


class Player:
    def __init__(self, name: str, target: str, client: Client, view: View, timeout: float) -> None:
        self.name = name
        self.target = target
        self.client = client
        self.view = view
        self.timeout = timeout

    def play(self, steps: list[Object], recorded: list[list[str]]) -> list[list[str]]:
        """Returns the view at each `see` and `glimpse`. Raises `Failure` at the first that is not the recorded one."""
        self.prepare()
        seen: list[list[str]] = []
        try:
            for step in steps:
                verb, argument = next(iter(step.items()))
                if verb not in ("see", "glimpse"):
                    self.act(verb, argument)
                    continue
                if self.target == "record":
                    seen.append(self.record(argument, STEADY_FOR_RECORDING if verb == "see" else 0))
                elif len(seen) < len(recorded):
                    expected = self.apply_difference(step, recorded[len(seen)])
                    seen.append(self.compare(argument, expected, STEADY if verb == "see" else 0))
                else:
                    raise Failure("the story has no recording of this step")
                self.view.begin_step()
        finally:
            self.client.connection.close()
            self.client.call("DELETE", f"/api/v1/namespaces/{self.name}")
            self.client.send("DELETE", objects.url(self.name, "Pod?gracePeriodSeconds=1"))
            self.act("touch", "go")
        return seen

    def prepare(self) -> None:
        directory = self.view.directory
        (directory / "marks").mkdir(parents=True)
        (directory / "reports").mkdir()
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
            case _:
                self.client.call("POST", objects.url(self.name, verb), objects.expand(verb, argument, self.view.directory))

    def await_view(self, is_wanted: Callable[[list[str]], bool], steady: float) -> tuple[list[str], bool]:
        """Returns the last view, and whether it is a wanted one that has stayed for `steady` seconds."""
        since = time.monotonic()
        deadline = since + self.timeout + steady
        lines: list[str] = []
        while time.monotonic() < deadline:
            current = self.view.lines()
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
        replacements = step.get(self.target) or step.get("sampan")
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

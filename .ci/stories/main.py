"""Plays many stories side by side on one cluster. The script `run` has the command line."""

import http.client
import json
import os
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path

import clusters
import harness
import objects
import talkers
import yaml  # type: ignore[import-untyped]
from player import Player
from view import WATCHED, View

HERE = Path(__file__).parent
AT_A_TIME = 16
TRAITS = {"rootless", "two-nodes"}
# The seconds after which a view that has not come is a failure.
TIMEOUT = float(os.environ.get("STORIES_TIMEOUT", "180"))
WARM_UP: list[harness.Object] = [{"Pod": {}}, {"wait": "c-idles"}]


def watch(client: harness.Client, kind: str, views: dict[str, View]) -> None:
    """Passes each change of a kind to the view of its namespace, for as long as the program runs."""
    version = "0"
    while True:
        connection = http.client.HTTPSConnection(client.address, context=client.context)
        try:
            connection.request("GET", objects.url("", f"{kind}?watch=true&resourceVersion={version}"))
            for line in connection.getresponse():
                event = json.loads(line)
                if event["type"] == "ERROR" and event["object"]["code"] == 410:
                    # A story has restarted the server.
                    version = "0"
                    break
                if event["type"] == "ERROR":
                    harness.failed(f"the watch of {kind}", event["object"]["message"])
                    return
                metadata = event["object"]["metadata"]
                version = metadata["resourceVersion"]
                if view := views.get(metadata["namespace"]):
                    view.update(kind, event["type"], event["object"])
        except harness.UNAVAILABLE:
            time.sleep(1)


def read_all(directory: str) -> dict[str, harness.Object]:
    """The content of each YAML file, by its name."""
    return {file.stem: yaml.safe_load(file.read_text()) for file in sorted((HERE / directory).glob("*.yaml"))}


def main() -> None:
    cluster, *wanted = sys.argv[1:] or [""]
    target, *traits = cluster.split("+")
    if target not in ("wasm", "linux", "kubernetes", "record") or not TRAITS.issuperset(traits):
        sys.exit(f"invalid target {cluster!r}: expected wasm, linux, kubernetes or record, and perhaps +rootless or +two-nodes")
    sampan = wanted.pop(0) if target in ("wasm", "linux") else ""
    clusters.isolate()
    files = {name: talkers.expand(file) for name, file in read_all("stories").items()}
    recorded = {name: views for file in read_all("recorded").values() for name, views in file.items()}
    stories = {name: steps for file in files.values() for name, steps in file.items()}
    usual = [file for file in files if not file.startswith("deep-")]
    names = [name for word in wanted or usual for name in files.get(word, [word])]
    if unknown := set(names) - set(stories):
        sys.exit(f"no such story: {', '.join(unknown)}")

    with clusters.Stage(f"stories-{cluster}", sampan) as stage, ThreadPoolExecutor(AT_A_TIME) as pool:
        stage.start(target, set(traits))
        views = {name: View(Path("/run/stories") / name) for name in [*names, "warm-up"]}
        for kind in WATCHED:
            threading.Thread(target=watch, args=(stage.api(), kind, views), daemon=True).start()
        # A node compiles the toolbox for its first pod, which would use up the deadlines in the first stories.
        Player("warm-up", stage, views["warm-up"], 600).play(WARM_UP, [])
        playing = {}
        for name in names:
            player = Player(name, stage, views[name], TIMEOUT)
            playing[pool.submit(player.play, stories[name], recorded.get(name, []))] = name
        for done in as_completed(playing):
            name = playing[done]
            try:
                recorded[name] = done.result()
                harness.passed(name)
            except (harness.Failure, *harness.UNAVAILABLE) as error:
                harness.failed(name, str(error))
        if target == "record":
            for file, of_file in files.items():
                text = yaml.safe_dump({name: recorded[name] for name in of_file if name in recorded}, sort_keys=False, width=300)
                (HERE / "recorded" / f"{file}.yaml").write_text(f"# Written by `.ci/stories/run record`.\n{text}")


main()

"""The subjects and cases of .ci/gateway/delivery-scenario.

A run is one case for one subject and version of MQTT. It has its own broker and pod, which relays numbered messages from
in/TOPIC to out/TOPIC, so both of its directions are judged. All runs are concurrent.
"""

import asyncio
import itertools
import os
import random
import re
import sys
import time
from collections.abc import Callable
from pathlib import Path

from broker_lab import NODE, Lab
from delivery_broker import REJECTED, V5, V311, WINDOW, Broker, Cut, Response, take
from harness import Failure, Object, failed, isolate_if_possible, passed, until

GUESTS = Path(os.environ.get("GUESTS") or Path(__file__).resolve().parents[2] / "modules/dist")
SEED = os.environ.get("SEED") or str(random.randrange(10**6))
# It only keeps a failed run from hanging: pauses between connections reach 30 seconds, and those between calls a minute.
DEADLINE = 300
SUBJECTS = ("handler", "sdk", "bridge", "script")
GOOD = ("a", "b")
SCRIPT = """
import { publish } from "sampan";
export const messages = { "in/#": (message) => publish(message.topic.replace("in/", "out/"), message.payload) };
"""
# A message never returns to the bridge that brought it, so there are two. The listener only has to avoid those of other pods.
# The client IDs are fixed, because they seed the cuts of the link.
BRIDGES = """
listener {port} 127.0.0.2
connection source
remote_clientid source
address 127.0.0.1:{port}
bridge_protocol_version {version}
restart_timeout 1 4
topic # in 1 relay/ in/
connection sink
remote_clientid sink
address 127.0.0.1:{port}
bridge_protocol_version {version}
restart_timeout 1 4
sampan_bridge_ack_timeout 5
topic # out 1 relay/ out/
"""


class Run:
    """One case for one subject and version: its broker, its pod, and the steps of which cases consist."""

    def __init__(self, lab: Lab, name: str, broker: Broker) -> None:
        self.lab = lab
        self.name = name
        self.broker = broker

    def objects(self) -> list[Object]:
        """The pod, and before it what it mounts."""
        port = self.broker.port
        version = "mqttv50" if self.broker.version == V5 else "mqttv311"
        files = {"main.js": SCRIPT, "mosquitto.conf": BRIDGES.format(port=port, version=version)}
        env = {"SAMPAN_MQTT_BROKER": f"mqtt://127.0.0.1:{port}", "SAMPAN_MQTT_CLIENT_ID": self.name}
        container: Object = {"name": "relay"}
        mounts = {}
        match self.broker.subject:
            case "handler":
                container["image"] = "msgguest:test"
                env["SAMPAN_MQTT_TOPICS"] = "in/#"
            case "sdk":
                container["image"] = "sdkguest:test"
                container["args"] = ["mqtt-relay /data/outbox"]
                mounts = {"data": "/data"}
            case "bridge":
                container["image"] = self.lab.image
                mounts = {"data": "/mosquitto/data", "files": "/mosquitto/config"}
            case "script":
                container["image"] = "sampan/js"
                mounts = {"data": "/data", "files": "/etc/scripts"}
        container["env"] = [{"name": name, "value": value} for name, value in env.items()]
        container["volumeMounts"] = [{"name": name, "mountPath": path} for name, path in mounts.items()]
        container["resources"] = {"limits": {"memory": "16Mi"}}
        sources = {"data": {"persistentVolumeClaim": {"claimName": self.name}}, "files": {"configMap": {"name": self.name}}}
        volumes = [{"name": name, **sources[name]} for name in mounts]
        pod = {"hostNetwork": True, "terminationGracePeriodSeconds": 0, "containers": [container], "volumes": volumes}
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "100Mi"}}}
        parts: Object = {"ConfigMap": {"data": files}, "PersistentVolumeClaim": {"spec": claim}, "Pod": {"spec": pod}}
        return [{"apiVersion": "v1", "kind": kind, "metadata": {"name": self.name}, **part} for kind, part in parts.items()]

    def kill(self) -> None:
        # Unlike a forced deletion, a deadline shows when the container has ended, so that two never share the claim.
        api = self.lab.api()
        path = f"/api/v1/namespaces/default/pods/{self.name}"
        api.call("PATCH", path, {"spec": {"activeDeadlineSeconds": 1}})
        until("the kill", lambda: "terminated" in api.get(path)["status"]["containerStatuses"][0]["state"], DEADLINE, 0.5)
        api.delete(path)

    async def restart_pod(self) -> None:
        """Kills the pod, and starts another with a broker that takes all messages."""
        await asyncio.to_thread(self.kill)
        self.broker.disconnect()
        self.broker.respond = take
        await asyncio.to_thread(lambda: self.lab.api().call("POST", "/api/v1/namespaces/default/pods", self.objects()[-1]))

    async def wait(self, what: str, is_done: Callable[[], object], timeout: float = DEADLINE) -> None:
        deadline = time.monotonic() + timeout
        while not self.broker.violations and not is_done():
            if time.monotonic() > deadline:
                raise Failure(f"timed out after {timeout} s waiting for {what}")
            await asyncio.sleep(0.2)
        if self.broker.violations:
            raise Failure(self.broker.violations[0])

    async def send_burst(self) -> None:
        """Publishes more than a window, and returns in the middle of its delivery."""
        before = self.broker.responses.total()
        self.broker.send(*GOOD * WINDOW)
        await self.wait("a message", lambda: self.broker.responses.total() > before)

    async def check_complete(self) -> None:
        await self.wait("all messages", lambda: self.broker.is_complete(*self.broker.sent))

    async def check_complete_and_ordered(self) -> None:
        await self.check_complete()
        for topic in GOOD:
            self.broker.check_order(topic)

    async def check_after_outage(self) -> None:
        # A handler's call fails while it cannot publish, and later messages then overtake its message.
        await (self.check_complete() if self.broker.subject == "handler" else self.check_complete_and_ordered())


async def hostile(run: Run, broker: Broker) -> None:
    """The link splits packets into single bytes, is cut in either direction, and loses acknowledgements."""
    await run.send_burst()
    await run.check_complete_and_ordered()
    for client in broker.connections:
        generator = random.Random(f"{SEED} {run.name} {client}")
        cuts = generator.sample([*Cut, Cut.READING, Cut.WRITING], 5)
        broker.cuts[client] = [(cut, generator.randrange(1, 200)) for cut in cuts]
    broker.disconnect()
    broker.send(*GOOD * WINDOW)

    def send_until_all_cuts_are_made() -> bool:
        if broker.unacknowledged(GOOD[0]) < 2:
            broker.send(*GOOD)
        return not any(broker.cuts.values()) and not any(connection.cut for connection in broker.connections.values())

    await run.wait("the cuts", send_until_all_cuts_are_made)
    await run.check_after_outage()


async def throttled(run: Run, broker: Broker) -> None:
    """The broker silently drops what exceeds its rate, and answers pings. That may reorder messages."""
    allowance = 20
    renewal = 0.0

    def respond(_topic: str) -> Response:
        nonlocal allowance, renewal
        if allowance < 0 and time.monotonic() > renewal:
            allowance = 20
        if allowance == 0:
            # The period is counted from the first drop, so a slow machine exceeds the rate too.
            renewal = time.monotonic() + 3
        allowance -= 1
        return Response.TAKE if allowance >= 0 else Response.IGNORE

    broker.respond = respond
    broker.send(*GOOD * 24)
    await run.check_complete()


async def quota(run: Run, broker: Broker) -> None:
    """The broker is over its quota for a while. The end of that may fall between two messages in flight, and reorder them."""
    broker.respond = lambda _: Response.QUOTA_EXCEEDED
    await run.send_burst()
    await asyncio.sleep(5)
    broker.respond = take
    await run.send_burst()
    await run.check_complete()


async def restarts(run: Run, broker: Broker) -> None:
    """The broker goes away while it owes acknowledgements, and returns: once with its sessions, and once without."""
    for sessions in (broker.sessions, {}):
        broker.respond = lambda _: Response.IGNORE
        await run.send_burst()
        broker.stop()
        await asyncio.sleep(3)
        broker.sessions = sessions
        broker.respond = take
        await broker.start()
        await run.wait("a subscription", broker.is_subscribed)
        await run.send_burst()
        await run.check_after_outage()


async def dropping(run: Run, broker: Broker) -> None:
    """The broker closes every connection at its first PUBLISH, often enough for probes. No message may be set aside for it."""
    broker.respond = lambda _: Response.CLOSE
    await run.send_burst()
    await run.wait("five connections", lambda: broker.responses[Response.CLOSE] >= 5)
    broker.respond = take
    await run.check_after_outage()


async def rejecting(run: Run, broker: Broker) -> None:
    """The broker rejects one topic: with MQTT 3.1.1 by closing the connection, as AWS IoT does."""
    count = 48
    rejection = Response.NOT_AUTHORIZED if broker.version == V5 else Response.CLOSE
    broker.respond = lambda topic: rejection if topic == REJECTED else Response.TAKE
    broker.send(*(REJECTED, *GOOD) * count)

    def have_good_topics_arrived() -> bool:
        if broker.responses[Response.CLOSE] > count:
            raise Failure("the rejected topic costs more than a connection for each of its messages")
        return broker.is_complete(*GOOD) and broker.responses[rejection] > 0

    await run.wait("the good topics", have_good_topics_arrived)
    await run.restart_pod()
    await run.check_complete_and_ordered()


async def killed(run: Run, broker: Broker) -> None:
    """The pod is killed with messages in flight in both directions, of which the broker has taken the first."""
    broker.respond = lambda _: Response.TAKE if broker.responses[Response.TAKE] < WINDOW else Response.IGNORE
    await run.send_burst()
    await run.wait("a message in flight", lambda: broker.responses[Response.IGNORE])
    # A handler's messages are stored and acknowledged when they have waited for two seconds.
    await asyncio.sleep(3)
    await run.restart_pod()
    await run.send_burst()
    await run.check_complete_and_ordered()


CASES = {case.__name__: case for case in (hostile, throttled, quota, restarts, dropping, rejecting, killed)}


async def perform(run: Run, case: str) -> None:
    try:
        # The first pod of each subject waits for the compiler, which gets little of a busy machine.
        await run.wait("a subscription", run.broker.is_subscribed, 900)
        await CASES[case](run, run.broker)
        passed(run.name)
    except Failure as failure:
        failed(f"{run.name}: {failure}", run.broker.summary())
        run.lab.brokers.append(run.name)


async def perform_all(lab: Lab, pattern: str) -> None:
    runs = {}
    for subject, case, version in itertools.product(SUBJECTS, CASES, (V311, V5)):
        name = f"{subject}-{case}-v{5 if version == V5 else 3}"
        # MQTT 3.1.1 has no reason codes.
        if re.search(pattern, name) and (case, version) != ("quota", V311):
            run = Run(lab, name, Broker(subject, version))
            await run.broker.start()
            runs[run] = case
    await asyncio.to_thread(lab.apply, *(item for run in runs for item in run.objects()))
    await asyncio.gather(*(perform(run, case) for run, case in runs.items()))


def main() -> None:
    isolate_if_possible()
    print(f"SEED={SEED}", flush=True)
    with Lab(sys.argv[1]) as lab:
        lab.title = "delivery"
        lab.start()
        for guest in ("msgguest", "sdkguest"):
            # The node would prefer the handler of version 0.3 to msgguest's handler that is written with the SDK.
            module = (GUESTS / f"{guest}.wasm").read_bytes().replace(b"messaging/handler@0.3.0", b"messaging/ignored@0.3.0")
            (lab.work / "guest.wasm").write_bytes(module)
            lab.admin(NODE, "image", "import", f"{guest}:test", lab.work / "guest.wasm")
        asyncio.run(perform_all(lab, sys.argv[2] if sys.argv[2:] else ""))


if __name__ == "__main__":
    main()

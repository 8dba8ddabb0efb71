"""The cases of the comparison with Mosquitto in which the broker has a bridge. The remote broker is always Mosquitto."""

import time

from broker_subject import OPEN, Subject, case
from broker_wire import RETAIN_AS_PUBLISHED, Client
from harness import until

BRIDGE = OPEN + "connection cloud\naddress 127.0.0.1:{link}\nremote_clientid site\nrestart_timeout 1 2\n"
STATE = "$SYS/broker/connection/site/state"
# For what must not happen, and for the pause before the retained messages of two-way topics are repeated.
SETTLE = 7
AS_PUBLISHED = 2 | RETAIN_AS_PUBLISHED


def await_state(s: Subject, state: int, topic: str = STATE) -> None:
    until(f"the state {state}", lambda: "".join(s.retained(topic)).startswith(f"{topic}={state}"), pause=0.3)


def connect(s: Subject, topic: str = STATE) -> None:
    s.link.restore()
    await_state(s, 1, topic)
    time.sleep(SETTLE)


def cut(s: Subject, topic: str = STATE) -> None:
    s.link.cut()
    await_state(s, 0, topic)


def ends(s: Subject, topic: str = "#") -> tuple[Client, Client]:
    """Starts the remote broker, and returns a subscriber on each side."""
    s.start_far()
    # With a full window, a broker would let messages of QoS 0 pass the others on their way to these subscribers.
    near, far = (s.client(port=port, receive_maximum=1000) for port in (s.port, s.far))
    for client in (near, far):
        client.subscribe(topic, AS_PUBLISHED)
    return near, far


def exchange(s: Subject) -> None:
    """Messages in each direction and with each QoS. Each must arrive once."""
    near, far = ends(s, "t/#")
    connect(s)
    for name, sender, receiver in [("out", near, far), ("in", far, near)]:
        for qos in range(3):
            sender.publish(f"t/{qos}", name, qos, qos == 1, user="a=b")
        s.see(f"going {name}", sorted(receiver.take(3)))
        time.sleep(2)
        s.see(f"echoes of going {name}", [sorted(sender.take()), receiver.take()])
    s.see("retained on both sides", [s.retained(), s.retained(port=s.far)])


@case(BRIDGE + "topic t/# both 2")
def bridge_both(s: Subject) -> None:
    exchange(s)


@case(BRIDGE + "topic t/# both 1\nbridge_protocol_version mqttv50")
def bridge_mqtt_5(s: Subject) -> None:
    exchange(s)


@case(BRIDGE + "topic t/# both\nbridge_protocol_version mqttv31")
def bridge_mqtt_31(s: Subject) -> None:
    exchange(s)


@case(BRIDGE + "topic t/# both 1\ntry_private false")
def bridge_not_private(s: Subject) -> None:
    near, far = ends(s)
    connect(s)
    near.publish("t/a", "out", 1)
    far.take(1)
    far.publish("t/a", "in", 1, True)
    time.sleep(2)
    s.see("here", near.take(2))
    s.see("there", far.take())


@case(
    BRIDGE
    + """
    topic # out 1 up/ site/7/
    topic set/+ in 1 down/ site/7/
    topic "" out 1 one/topic other/name
    topic plain/# out 1
    topic plain/special out 1 "" moved/
    topic uptime out 0 $SYS/broker/ health/
    bridge_outgoing_retain false
    """
)
def bridge_prefixes(s: Subject) -> None:
    near, far = ends(s)
    connect(s)
    for topic in ("up/a/b", "one/topic", "plain/a", "plain/special", "unselected"):
        near.publish(topic, "1", 1, True)
    for topic in ("site/7/set/a", "site/7/set/a/b", "site/8/set/a"):
        far.publish(topic, "2", 1)
    time.sleep(SETTLE)
    s.see("here", near.take(6))
    lines = far.take(8)
    s.see("there", sorted({line for line in lines if not line.startswith("health/")}))
    s.see("$SYS", any(line.startswith("health/uptime=") for line in lines))


@case(BRIDGE + "topic out/# out 1\ntopic in/# in 1")
def bridge_outage(s: Subject) -> None:
    near, far = ends(s)
    near.publish("out/before", "1", 0, True)
    far.publish("in/before", "1", 0, True)
    connect(s)
    s.see("the first connection", [s.retained(), s.retained(port=s.far)])
    for client, side in [(near, "out"), (far, "in")]:
        for name in ("changed", "removed", "removed0", "mixed"):
            client.publish(f"{side}/{name}", "old", 1, True)
    near.take(10)
    far.take(10)
    cut(s)
    for client, side in [(near, "out"), (far, "in")]:
        for number in range(30):
            client.publish(f"{side}/backlog", str(number), 1)
        client.publish(f"{side}/lost", "1", 0)
        client.publish(f"{side}/changed", "new", 0, True)
        client.publish(f"{side}/removed", "", 1, True)
        client.publish(f"{side}/removed0", "", 0, True)
        client.publish(f"{side}/mixed", "older", 1, True)
        client.publish(f"{side}/mixed", "newer", 0, True)
        client.take()
    connect(s)
    for client, side, port in [(far, "out", s.far), (near, "in", s.port)]:
        lines = client.take(30)
        s.see(f"the backlog going {side}", [line for line in lines if "/backlog" in line or "/lost" in line])
        s.see(f"an unchanged state going {side}", [line for line in lines if "/before" in line])
        s.see(f"two changes going {side}", [line for line in lines if "/mixed" in line])
        for name in ("changed", "removed", "removed0", "mixed"):
            s.see(f"the state {side}/{name}", s.retained(f"{side}/{name}", port))


@case(BRIDGE + "topic out/# out 1\ntopic in/# in 1\ntopic both/# both 1")
def bridge_forgotten(s: Subject) -> None:
    near, _ = ends(s)
    connect(s)
    for topic, qos in [("out/a", 0), ("out/b", 1), ("both/a", 1)]:
        near.publish(topic, "1", qos, True)
    time.sleep(2)
    cut(s)
    s.start_far()
    connect(s)
    s.see("the state after the remote broker has lost it", s.retained(port=s.far))
    near.take()
    s.client(port=s.far).publish("in/a", "1", 1)
    s.see("the subscription", near.take(1))


@case(BRIDGE + "topic # both 1")
def bridge_two_way_state(s: Subject) -> None:
    near, far = ends(s)
    connect(s)
    for name in ("here", "there", "neither"):
        near.publish(name, "old", 0, True)
    far.take(3)
    cut(s)
    near.publish("here", "new", 0, True)
    far.publish("there", "new", 0, True)
    connect(s)
    for name in ("here", "there", "neither"):
        s.see(f"changed {name}", s.retained(name) + s.retained(name, s.far))


@case(BRIDGE + "topic out out 1\ntopic in in 1\ncleansession true")
def bridge_clean(s: Subject) -> None:
    near, far = ends(s)
    connect(s)
    cut(s)
    for client, topic in [(near, "out"), (far, "in")]:
        client.publish(topic, "1", 1)
        client.take()
    connect(s)
    s.see("going out in an outage", far.take())
    s.see("coming in in an outage", near.take())


@case(BRIDGE + "topic t out 1\nnotification_topic state")
def bridge_notifications(s: Subject) -> None:
    await_state(s, 0, "state")
    near, far = ends(s, "state")
    connect(s, "state")
    cut(s, "state")
    connect(s, "state")
    s.see("here", near.take(4))
    s.see("there", far.take(3))


@case(
    BRIDGE + "topic t out 1\nconnection told\naddress 127.0.0.1:{link}\nremote_clientid told\nrestart_timeout 1 2\n"
    "topic t out 1\nnotifications true\nconnection local\naddress 127.0.0.1:{link}\nremote_clientid local\n"
    "restart_timeout 1 2\ntopic t out 1\nnotifications_local_only true"
)
def bridge_states(s: Subject) -> None:
    s.start_far()
    connect(s)
    s.see("here", s.retained("$SYS/broker/connection/#"))
    for name in ("site", "told", "local"):
        s.see(f"{name} there", s.retained(f"$SYS/broker/connection/{name}/state", s.far))


@case(BRIDGE.replace("{link}", "{link} 127.0.0.1:{tls}") + "topic t out 1")
def bridge_fallback(s: Subject) -> None:
    near, first = ends(s, "t")
    s.start_mosquitto(f"{s.name}-spare", OPEN.format(port=s.far_tls))
    spare = s.reader("t", port=s.far_tls)
    await_state(s, 1)
    near.publish("t", "1", 1)
    s.see("the second address", spare.take(1))
    s.link.restore()
    s.see("the return to the first", until("the return", lambda: near.publish("t", "2") and first.take(), pause=1)[0])


def secure_bridge(name: str, host: str, more: str) -> str:
    return f'connection {name}\naddress {host}:{{tls}}\nrestart_timeout 1 2\ntopic t out 1 "" {name}/\n{more}\n'


TRUST = "bridge_cafile {files}/ca.crt\n"
IDENTITY = "bridge_certfile {files}/bob.crt\nbridge_keyfile {files}/bob.key\n"


@case(
    OPEN
    + secure_bridge("named", "localhost", TRUST + IDENTITY)
    + secure_bridge("insecure", "127.0.0.1", TRUST + IDENTITY + "bridge_insecure true")
    + secure_bridge("misnamed", "127.0.0.1", TRUST + IDENTITY)
    + secure_bridge("anonymous", "localhost", TRUST)
    + secure_bridge("untrusted", "localhost", "bridge_cafile {files}/stranger.crt\nbridge_insecure true\n" + IDENTITY)
)
def bridge_tls(s: Subject) -> None:
    files = f"cafile {s.files}/ca.crt\ncertfile {s.files}/server.crt\nkeyfile {s.files}/server.key"
    s.start_far(f"listener {s.far_tls}\n{files}\nrequire_certificate true")
    s.client().publish("t", "1", 1, True)
    until("two bridges", lambda: len(s.retained(port=s.far)) >= 2, pause=0.5)
    time.sleep(SETTLE)
    s.see("the bridges that connect", s.retained(port=s.far))

"""The steps of .ci/gateway/broker-scenario about invalid edits, problems, and the manual's memory limit."""

import re
import socket
import ssl

from broker_comparison import MANUAL, make_files
from broker_lab import NODE, Lab
from broker_wire import PATIENCE, Client
from harness import check, free_port, until

OPEN = "listener 1883\nallow_anonymous true\n"


def connect(host: str, name: str, user: str | None = None) -> Client:
    client = Client(socket.create_connection((host, 1883), PATIENCE), 5)
    client.connect(name, True, user, None, 600, {})
    return client


def await_problem(lab: Lab, name: str, *parts: str) -> bool:
    return until(f"a problem of {name} with {parts}", lambda: all(part in lab.problem(name) for part in parts), pause=0.5)


def house(lab: Lab) -> None:
    """Twice what Home Assistant and Zigbee2MQTT retain in a large house."""
    limit = re.findall(r"limits: {memory: (\d+Mi)}", MANUAL.read_text())[0]
    lab.deploy("house", {"mosquitto.conf": OPEN}, claim="300Mi", memory=limit)
    host = lab.address("house")
    writer = connect(host, "writer")
    for number in range(2200):
        writer.send(3, b"\0\x06d/%04d\0" % number + b"x" * 700, 1)
    check("the manual's manifest takes a list of devices of 600 kB", writer.publish("list", "x" * 600_000, 1, True), "0x10")
    reader = connect(host, "reader")
    reader.subscribe("#", 1)
    check("and retains it with 2,200 descriptions", len(reader.take(2201)), 2201)
    check("without a problem", lab.problem("house"), "")
    writer.publish("list", "x" * 2_000_000, 1, True)
    check("a larger packet is a problem", await_problem(lab, "house", "MessagesRejected", "limits.memory"))


def without_claim(lab: Lab) -> None:
    """A WebSocket listener that has never had its certificate, and an edit that discards a queue."""
    settings = OPEN + "listener 9001\nprotocol websockets\ncertfile /none.crt\nkeyfile /none.key\n"
    lab.deploy("unsaved", {"mosquitto.conf": settings})
    host = lab.address("unsaved")
    check("a WebSocket listener without its certificate stops no start", await_problem(lab, "unsaved", "9001 stays closed"))
    check("and no Release", "sampan.dev/InvalidSettings" not in str(lab.status("unsaved")))
    reader = Client(socket.create_connection((host, 1883), PATIENCE), 4)
    reader.connect("reader", False, None, None, 600, {})
    reader.subscribe("t", 1)
    reader.leave()
    check("a message is queued", connect(host, "writer").publish("t", "1", 1), "0x0")
    lab.configure("unsaved", {"mosquitto.conf": settings + "max_queued_messages 7"})
    check("an edit that discards it says so", await_problem(lab, "unsaved", "discarded queued messages"))


def edits(lab: Lab) -> None:
    without_claim(lab)
    directory, far = lab.work / "edits", lab.node_address()
    make_files(directory)
    port, far_port = free_port(far), free_port(far)
    lab.start_mosquitto(
        "remote", far, port, f"listener {far_port} {far}\ncertfile {directory}/server.crt\nkeyfile {directory}/server.key"
    )
    settings = f"""
        password_file @/passwords
        acl_file @/acl
        listener 1883
        listener 8883
        certfile @/server.crt
        keyfile @/server.key
        connection cloud
        address {far}:{far_port}
        bridge_cafile @/ca.crt
        bridge_insecure true
        restart_timeout 1
        topic up out 1
    """.replace("@", "/mosquitto/config")
    valid = {file.name: file.read_text() for file in directory.iterdir()} | {"mosquitto.conf": settings}
    lab.deploy("edited", valid, claim="16Mi")
    lab.address("edited")
    host = lab.service("edited")
    remote = Client(socket.create_connection((far, port)), 5)
    remote.connect("remote", True, None, None, 600, {})
    remote.subscribe("up", 1)

    def check_service(when: str, has_key: bool = True) -> None:
        ann = until("the broker", lambda: connect(host, "ann", "ann:first"), pause=0.5)
        check(f"{when}, the ACL holds", [ann.publish(topic, when, 1) for topic in ("up", "secret/a")], ["0x0", "0x87"])
        check("the bridge works", until("the message", lambda: f"up={when} q1" in remote.take(1)))
        if has_key:
            check("the certificate is served", ssl.get_server_certificate((host, 8883), timeout=60), valid["server.crt"])
        else:
            check("the listener whose key is gone stays closed", await_problem(lab, "edited", "8883 stays closed"))
        check("and a revoked password is not accepted", connect(host, "bob", "bob:second").accepted, "refused 0x87")

    revoked = valid | {"passwords": valid["passwords"].replace("bob:", "#")}
    broken = {
        "mosquitto.conf": settings + "max_queued_messages 1OOO",
        "acl": "topik #",
        "ca.crt": "",
        "server.key": valid["bob.key"],
    }
    lab.configure("edited", revoked | broken)
    places = ["InvalidConfiguration", "mosquitto.conf:14", "acl:1", "ca.crt", "server.key"]
    check("an idle broker reports each invalid file", await_problem(lab, "edited", *places))
    check_service("after the edit")
    lab.kill(NODE)
    lab.start_dev(NODE)
    check_service("after a kill", has_key=False)
    check("the problem is still reported", await_problem(lab, "edited", *places))
    lab.configure("edited", revoked)
    check("valid files end it", until("the end of the problem", lambda: not lab.problem("edited"), pause=0.5))
    check_service("after the repair")
    lab.configure("edited", revoked | {"mosquitto.conf": settings.replace("bridge_insecure true", "")})
    check("a bridge that is refused names its cure", await_problem(lab, "edited", "ConnectionRefused", "bridge_insecure"))
    check("and would roll no Release back", "sampan.dev/InvalidSettings" not in str(lab.status("edited")))
    lab.configure("edited", revoked | {"mosquitto.conf": settings + "topci down in 1"})
    check("a misspelt line is named", await_problem(lab, "edited", "InvalidConfiguration", "mosquitto.conf:14: topci"))

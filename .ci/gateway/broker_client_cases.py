"""The cases of the comparison with Mosquitto in which clients meet at one broker."""

import socket
import ssl
import threading
import time
from typing import Any

import broker_wire as wire
from broker_subject import HOST, OPEN, Subject, case
from broker_wire import PATIENCE, Client, Message, string

# The linters' environment lacks Paho.
paho: Any = __import__("paho.mqtt.client", fromlist=["Client"])

ACL = """
topic read public/#
user ann
topic #
topic deny secret/#
topic read $SYS/#
user bob
topic read shared/#
topic write inbox/ann
topic readwrite with space
pattern own/%u/#
pattern write ids/%c
"""
ANN, BOB = "ann:first", "bob:second"
TLS = "certfile {files}/server.crt\nkeyfile {files}/server.key\n"


@case()
def logins(s: Subject) -> None:
    for version in (3, 4, 5):
        for clean in (True, False):
            s.see(f"no client ID, version {version}, clean {clean}", s.client("", version=version, clean=clean).accepted)
        s.session(f"twice{version}", version).leave()
        s.see(f"a second login, version {version}", s.session(f"twice{version}", version).accepted)
    s.see("an unknown version", s.client(version=6).accepted)
    s.see("a long client ID", s.client("x" * 200).accepted)
    s.see("a login that nobody checks", s.client(user="any:thing").accepted)
    s.see("enhanced authentication", s.client(authentication="SCRAM").accepted)
    announced = s.client().announced
    s.see("the announced window", announced.pop("receive_maximum"))
    s.see("the announced packet size", bool(announced.pop("max_packet", None)))
    s.see("the other announcements", announced)
    client = s.client(version=4)
    client.connect("again", True, None, None, 60, {})
    s.see("a second CONNECT", client.end)


@case()
def routing(s: Subject) -> None:
    writer = s.client()
    filters = ["#", "+", "a/#", "a/+", "+/+", "/#", "a/+/c", "A/b", "$own/#", "+/b", "ä/ b"]
    readers = {name: s.reader(name, version=4) for name in filters}
    for topic in ["a", "a/", "a/b", "a//c", "/", "/a", "A/b", "$own/b", "ä/ b"]:
        writer.publish(topic, "1")
    for name, reader in readers.items():
        s.see(f"the filter {name}", reader.take())
    for granted in range(3):
        reader = s.reader("qos", granted)
        for qos in range(3):
            writer.publish("qos", "1", qos)
        s.see(f"a subscription with QoS {granted}", reader.take())
    s.see("no subscriber", [writer.publish("$nobody", "1", qos) for qos in (1, 2)])
    s.see("a subscriber", [writer.publish("qos", "1", qos) for qos in (1, 2)])
    s.see("unsubscribing", [reader.unsubscribe("qos"), reader.unsubscribe("qos")])
    for version in (4, 5):
        reader = s.client(version=version)
        reader.subscribe("both/+", 1, subscription=1)
        reader.subscribe("both/#", 1, subscription=2)
        writer.publish("both/a", "1", 1)
        s.see(f"overlapping subscriptions, version {version}", reader.take())
        s.see(f"an invalid filter, version {version}", s.client(version=version).subscribe("a/#/b"))
        s.see(f"leaving an invalid filter, version {version}", s.client(version=version).unsubscribe("a+"))
    s.see("a wildcard in a topic", s.client(version=4).publish("a/+", "1"))
    s.see("the broker's own topics", [writer.publish(topic, "1", 1) for topic in ("$SYS/a", "$SYS", "$share/g/a")])
    reader = s.reader("once")
    for flags in (4, 12):
        writer.send(wire.PUBLISH, string("once") + b"\x01\x00\x001", flags)
    writer.send(wire.PUBREL, b"\x01\x00")
    writer.await_packet(wire.PUBCOMP)
    s.see("a repeated message of QoS 2", reader.take())


@case()
def retained(s: Subject) -> None:
    writer, live = s.client(), s.reader("r/#")
    for topic, payload, qos in [("r", "0", 0), ("r/a", "1", 1), ("r/a", "2", 2), ("r/b", "3", 1), ("r/b", "", 0), ("r/c", "", 1)]:
        writer.publish(topic, payload, qos, retain=True)
    writer.publish("r/a", "not retained")
    writer.publish("$own", "1", retain=True)
    s.see("a present subscriber", live.take())
    s.see("a new subscriber", s.retained())
    s.see("with a lower QoS", s.reader("r/a", 1, version=4).take())
    for name, option in [("always", 0), ("if new", wire.RETAINED_IF_NEW), ("never", wire.RETAINED_NEVER)]:
        reader = s.reader("r/a", option)
        first = reader.take()
        reader.subscribe("r/a", option, subscription=5)
        s.see(f"retained messages {name}", [first, reader.take()])
    reader = s.reader("kept", wire.RETAIN_AS_PUBLISHED)
    writer.publish("kept", "1", retain=True)
    s.see("retain as published", reader.take())
    s.see("for a shared subscription", s.reader("$share/g/kept", 1).take())
    writer.publish("e/short", "1", retain=True, expiry=1)
    writer.publish("e/long", "1", retain=True, expiry=3600, user="a=b")
    time.sleep(3)
    s.see("expiry", s.retained("e/#"))


@case()
def properties(s: Subject) -> None:
    writer, old, new = s.client(), s.reader("p", version=4), s.client()
    new.subscribe("p", 2, subscription=9)
    writer.publish("p", "1", 1, False, format=1, expiry=900, content_type="t", response_topic="r", correlation="c", user="k=v")
    s.see("properties", [old.take(), new.take()])
    writer.publish("p", "2", alias=3)
    writer.publish("", "3", alias=3)
    s.see("topic aliases", old.take())
    s.see("bad aliases", [s.client().publish("", "1", alias=4), s.client().publish("p", "1", alias=11)])
    aliased = s.client(aliases=5)
    aliased.subscribe("q")
    for payload in "12":
        writer.publish("q", payload)
    s.see("a client that accepts aliases", aliased.take())
    own = s.reader("own", wire.NO_LOCAL)
    s.see("no local", [own.publish("own", "mine", 1), writer.publish("own", "theirs"), own.take()])
    small = s.client(max_packet=60)
    small.subscribe("size", 1)
    for payload in ("x" * 80, "fits"):
        writer.publish("size", payload, 1)
    s.see("a client's largest packet", small.take())
    narrow = s.client(receive_maximum=2)
    narrow.subscribe("window", 1)
    narrow.acknowledges = False
    for payload in "1234":
        writer.publish("window", payload, 1)
    s.see("a client's window", narrow.take())


@case()
def sessions(s: Subject) -> None:
    writer = s.client()
    for version in (4, 5):
        name = f"s{version}"
        client = s.session(name, version)
        client.subscribe(name, 2)
        client.acknowledges = False
        writer.publish(name, "in flight", 1)
        client.take(1)
        client.vanish()
        for qos in range(3):
            writer.publish(name, "queued", qos)
        client = s.session(name, version)
        s.see(f"a resumed session, version {version}", [client.accepted, client.take()])
        client.leave()
        writer.publish(name, "discarded", 1)
        client = s.client(name, version=version)
        writer.publish(name, "unsubscribed", 1)
        s.see(f"a clean start, version {version}", [client.accepted, client.take()])
        client.leave()
        s.see(f"after a clean session, version {version}", s.session(name, version).accepted)
    s.session("short", expiry=1).leave()
    s.session("ended").leave(session_expiry=0)
    client = s.session("patient")
    client.subscribe("late", 1)
    client.leave()
    writer.publish("late", "expires", 1, expiry=1)
    writer.publish("late", "stays", 1, expiry=3600)
    time.sleep(5)
    s.see("expired sessions", [s.session(name).accepted for name in ("short", "ended")])
    s.see("expired messages", s.session("patient").take())


@case()
def wills(s: Subject) -> None:
    reader = s.reader("will/#")
    s.client(will=Message("will/lost", "1", 1, True, {"user": "a=b"})).vanish()
    s.see("a lost connection", [reader.take(1), s.retained()])
    s.client(will=Message("will/left", "1")).leave()
    s.see("DISCONNECT", reader.take())
    s.client(will=Message("will/asked", "1")).leave(4)
    s.see("DISCONNECT with the will", reader.take(1))
    s.client(version=4, will=Message("will/broken", "1")).publish("#", "")
    s.see("a broken protocol", reader.take(1))
    for version in (4, 5):
        for was_clean, is_clean in [(True, True), (False, True), (False, False), (True, False)]:
            name = f"{version} {was_clean} {is_clean}"
            s.client(name, version=version, clean=was_clean, will=Message("will/a", "1"), session_expiry=0 if was_clean else 60)
            successor = s.client(name, version=version, clean=is_clean)
            s.see(f"a takeover, version {version}, clean {was_clean} and then {is_clean}", [successor.accepted, reader.take()])
    first = s.client("same")
    s.client("same")
    first.await_packet(0)
    s.see("the client that is thrown out", first.end)
    s.session("back", will=Message("will/back", "1", properties={"will_delay": 600})).vanish()
    s.session("back")
    s.see("a return within the delay", reader.take())
    s.session("delayed", will=Message("will/delayed", "1", properties={"will_delay": 2})).vanish()
    s.see("a delayed will", reader.take(1))
    s.client(version=4, keep_alive=1, will=Message("will/silent", "1"))
    s.see("a silent client", reader.take(1))


@case()
def shared(s: Subject) -> None:
    writer, members, other = s.client(), [s.reader("$share/a/t", 1) for _ in range(2)], s.reader("$share/b/t", 0, version=4)
    for payload in "1234":
        writer.publish("t", payload, 1)
    s.see("turns", [member.take() for member in (*members, other)])
    members[0].unsubscribe("$share/a/t")
    for payload in "56":
        writer.publish("t", payload, 1)
    s.see("after one has left", [member.take() for member in members])
    s.see("the highest QoS", s.client().subscribe("$share/a/u", 2))
    away, present = s.session("away"), s.reader("$share/c/v", 1)
    away.subscribe("$share/c/v", 1)
    away.leave()
    for payload in "12":
        writer.publish("v", payload, 1)
    s.see("a member that is away", present.take())
    queue = s.reader("$queue/w", 1)
    writer.publish("w", "1")
    s.see("the prefix $queue", queue.take())


@case(OPEN + "password_file {files}/passwords\nacl_file {files}/acl")
def access(s: Subject) -> None:
    for version in (4, 5):
        users = [ANN, BOB, "ann:wrong", "ann", "nobody:first", None]
        s.see(f"logins, version {version}", [s.client(version=version, user=user).accepted for user in users])
    ann, bob, guest = s.client("a", user=ANN), s.client("b", user=BOB), s.client("g")
    readers = [s.reader("#", user=user) for user in (ANN, BOB, None)]
    for topic in ["public/a", "secret/a", "shared/a", "inbox/ann", "with space", "own/bob/a", "own/ann/a", "ids/b", "ids/g"]:
        codes = [client.publish(topic, name, 1, True) for name, client in [("ann", ann), ("bob", bob), ("guest", guest)]]
        s.see(f"writing and reading {topic}", [codes, *(reader.take() for reader in readers)])
    s.see("retained messages", sorted(s.reader("#", user=BOB).take()))
    s.see("a denied message in MQTT 3.1.1", s.client(version=4).publish("a", "1", 1))
    s.see("a denied message of QoS 2", guest.publish("a", "1", 2))
    s.see("a subscription to denied topics", bob.subscribe("secret/#"))
    s.see("a client ID with a wildcard", s.client("+").publish("ids/b", "1", 1))
    s.client(user=BOB, will=Message("public/will", "1")).vanish()
    s.see("a denied will", readers[0].take())
    s.see("another user's client ID", s.client("a", user=BOB).accepted)


@case("""
    per_listener_settings true
    listener {port}
    password_file {files}/passwords
    use_username_as_clientid true
    max_qos 1
    max_topic_alias 2
    listener {second}
    allow_anonymous true
    acl_file {files}/acl
    auto_id_prefix made-
""")
def listeners(s: Subject) -> None:
    s.see("anonymous clients", [s.client(port=port).accepted for port in (s.port, s.second)])
    first = s.client("one", version=4, user=ANN)
    ann = s.client("two", user=ANN)
    first.ping()
    s.see("the user name as the client ID", first.end)
    s.see("the announced limits", [ann.announced[name] for name in ("max_qos", "aliases")])
    s.see("max_qos", [ann.subscribe("a", 2), ann.publish("a", "1", 2)])
    s.see("an ACL of one listener", [s.client(user=BOB).publish("x", "1", 1), s.client(port=s.second).publish("x", "1", 1)])
    s.see("a user name without a password file", s.client(port=s.second, user="ann").publish("x", "1", 1))
    s.see("auto_id_prefix", str(s.client("", port=s.second).announced["assigned_id"])[:5])


@case(OPEN + "use_username_as_clientid true\nlistener {second}\nmount_point tenant/")
def mount_point(s: Subject) -> None:
    s.see("a user name as the client ID without passwords", [s.client(user=user).accepted for user in ("any", None)])
    outer, inner = s.reader("#", user="outer"), s.reader("#", port=s.second)
    for topic in ("tenant/a", "other/a"):
        outer.publish(topic, "outer", retain=True)
    inner.publish("b", "inner", 1)
    s.client(port=s.second, will=Message("will", "1")).vanish()
    s.see("outside", outer.take(4))
    s.see("inside", inner.take())
    s.see("retained inside", s.retained(port=s.second))
    s.see("unsubscribing", inner.unsubscribe("#"))


@case(OPEN + "max_queued_messages 3\nmax_inflight_messages 2\nmessage_size_limit 50\nmax_packet_size 200\nmax_keepalive 900")
def limits(s: Subject) -> None:
    writer, away, slow = s.client(), s.session("away", 4), s.reader("q", 1, version=4)
    away.subscribe("q", 1)
    away.leave()
    slow.acknowledges = False
    for payload in "1234567":
        writer.publish("q", payload, 1)
    s.see("max_inflight_messages", slow.take())
    s.see("max_queued_messages", s.session("away", 4).take())
    reader = s.reader("size")
    for version in (4, 5):
        client = s.client(version=version)
        s.see(f"message_size_limit, version {version}", [client.publish("size", "x" * size, 1) for size in (51, 50)])
        s.see(f"a large will, version {version}", s.client(version=version, will=Message("w", "x" * 51)).accepted)
        s.see(f"max_packet_size, version {version}", client.publish("size" * 60, "1", 1))
        client = s.client(version=version, keep_alive=1000)
        s.see(f"max_keepalive, version {version}", [client.accepted, client.announced.get("keep_alive")])
    s.see("what passes", reader.take())


@case(OPEN + "upgrade_outgoing_qos true\nqueue_qos0_messages true\nretain_available false\nclientid_prefixes c")
def switches(s: Subject) -> None:
    writer, reader, away = s.client(), s.reader("t", 2), s.session("c-away")
    away.subscribe("t", 0)
    away.leave()
    writer.publish("t", "1")
    s.see("upgrade_outgoing_qos", reader.take())
    s.see("queue_qos0_messages", s.session("c-away").take())
    s.see("retain_available", [writer.announced["retain_available"], writer.publish("t", "1", retain=True)])
    s.see("a retained will", s.client(will=Message("t", "1", retain=True)).accepted)
    s.see("clientid_prefixes", [s.client("other", version=version).accepted for version in (4, 5)])


@case(OPEN + "allow_zero_length_clientid false\nlistener {second}\nmax_connections 2")
def connections(s: Subject) -> None:
    s.see("allow_zero_length_clientid", [s.client("", version=version).accepted for version in (4, 5)])
    s.see("max_connections", [s.client(port=s.second).accepted for _ in range(3)])


@case(OPEN + "sys_interval 1")
def system(s: Subject) -> None:
    away, writer = s.session("away"), s.client()
    away.subscribe("t", 1)
    away.subscribe("$share/g/u")
    away.leave()
    writer.publish("t", "12345", 1)
    reader = s.reader("$SYS/#", 0)
    time.sleep(4)
    values = dict(line.rsplit(" q0", 1)[0].removeprefix("$SYS/broker/").split("=") for line in reader.take())
    # Mosquitto publishes some topics only when they have left zero.
    wanted = ["uptime", "bytes/sent", "heap/current", "messages/sent", "messages/stored", "load/publish/received/15min"]
    s.see("the topics", [name in values for name in wanted])
    for name in ["clients/total", "clients/connected", "clients/disconnected", "subscriptions/count"]:
        s.see(name, values[name])
    for name in ["shared_subscriptions/count", "publish/messages/received", "publish/bytes/received"]:
        s.see(name, values[name])
    s.see("the version", values["version"].split()[0])
    s.see("the QoS of $SYS", s.retained("$SYS/broker/version")[0].split()[-2])


def use_paho(s: Subject, port: int, version: int, context: ssl.SSLContext | None) -> list[object]:
    """Sends messages of several sizes to itself over WebSocket, and returns what arrives."""
    sizes, arrived, is_done = [0, 120, 130, 70_000, 200_000], [], threading.Event()

    def note(_client: object, _data: object, message: Any) -> None:
        arrived.append((len(message.payload), message.payload == b"0123456789" * (len(message.payload) // 10)))
        if len(arrived) == len(sizes):
            is_done.set()

    client = paho.Client(paho.CallbackAPIVersion.VERSION2, f"paho{version}", protocol=version, transport="websockets")
    client.on_connect = lambda *_: client.subscribe(s.name, 1)
    client.on_subscribe = lambda *_: [client.publish(s.name, b"0123456789" * (size // 10), 1) for size in sizes]
    client.on_message = note
    if context:
        client.tls_set_context(context)
    client.connect("localhost", port)
    client.loop_start()
    is_complete = is_done.wait(PATIENCE)
    client.disconnect()
    client.loop_stop()
    return [is_complete, *arrived]


def open_websocket(port: int, subprotocol: str) -> tuple[Client, list[str]]:
    """Returns the connection, and the status and the subprotocol of the response."""
    client = Client(socket.create_connection((HOST, port)), 4)
    headers = (
        "Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13"
    )
    client.socket.sendall(f"GET /a HTTP/1.1\r\nHost: a\r\n{headers}\r\nSec-WebSocket-Protocol: {subprotocol}\r\n\r\n".encode())
    response = b""
    while not response.endswith(b"\r\n\r\n"):
        response += client.read(1)
    lines = response.decode().lower().splitlines()
    return client, [lines[0].split()[1], *(line for line in lines if line.startswith("sec-websocket-p"))]


def exchange_frames(client: Client, *frames: tuple[int, bytes]) -> str:
    """Sends frames, each a first byte and a payload, and returns the next frame."""
    for first, payload in frames:
        client.socket.sendall(bytes([first, 128 | len(payload), 5, 5, 5, 5, *(byte ^ 5 for byte in payload)]))
    head = client.read(2)
    return (head + client.read(head[1])).hex()


@case(OPEN + "listener {second}\nprotocol websockets")
def websocket(s: Subject) -> None:
    for version in (3, 4, 5):
        s.see(f"Paho, version {version}", use_paho(s, s.second, version, None))
    reader = s.reader("t")
    for subprotocol in ("mqtt", "mqttv3.1"):
        client, response = open_websocket(s.second, subprotocol)
        s.see(f"the subprotocol {subprotocol}", response)
    login = b"\x10" + wire.with_length(string("MQTT") + b"\4\6\0\0" + string("w") + string("t") + string("will"))
    s.see("fragments", exchange_frames(client, (0x02, login[:1]), (0x00, login[1:5]), (0x80, login[5:])))
    s.see("a ping", exchange_frames(client, (0x89, b"hi")))
    s.see("packets across frames", exchange_frames(client, (0x82, b"\x30\4\0\1t1\x30\4\0"), (0x82, b"\1t2\xc0\0")))
    s.see("their messages", reader.take(2))
    s.see("closing", exchange_frames(client, (0x88, b"\x03\xe8")))
    client.socket.close()
    s.see("the will", reader.take(1))
    s.see("MQTT without WebSocket", stranger(s.second, login + b"\r\n\r\n") != b"\x20")
    s.see("others go on", s.client().accepted)


def stranger(port: int, request: bytes) -> bytes:
    """The first byte of the response, if there is one."""
    with socket.create_connection((HOST, port), PATIENCE) as connection:
        connection.sendall(request)
        try:
            return connection.recv(1)
        except ConnectionError:
            return b""


def trusting(s: Subject, identity: str = "") -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=s.files / "ca.crt")
    # Newer versions of Python refuse the certificates of Mosquitto's guide.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    if identity:
        context.load_cert_chain(s.files / f"{identity}.crt", s.files / f"{identity}.key")
    return context


@case(OPEN + "listener {second}\nprotocol websockets\n" + TLS)
def websocket_tls(s: Subject) -> None:
    s.see("Paho", use_paho(s, s.second, 5, trusting(s)))


@case(
    OPEN
    + "acl_file {files}/acl\nlistener {second}\n"
    + TLS
    + "cafile {files}/ca.crt\nrequire_certificate true\nuse_identity_as_username true"
)
def certificates(s: Subject) -> None:
    for identity in ("bob", "stranger", ""):
        try:
            connection = socket.create_connection((HOST, s.second))
            client = Client(trusting(s, identity).wrap_socket(connection, server_hostname="localhost"), 5)
            client.connect("device", True, None, None, 60, {})
            codes = [client.publish(topic, "1", 1) for topic in ("own/bob/a", "own/ann/a")]
        except OSError:
            codes = ["closed", "closed"]
        s.see(f"the certificate of {identity or 'nobody'}", codes)

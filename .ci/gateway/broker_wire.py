"""A client of MQTT that hides nothing, and a link that can be cut, for the comparison of the broker with Mosquitto."""

import contextlib
import socket
import struct
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass

from harness import Failure

# It only keeps a failed case from hanging.
PATIENCE = 120
CONNACK, PUBLISH, PUBACK, PUBREC, PUBREL, PUBCOMP, SUBSCRIBE, SUBACK, UNSUBSCRIBE, UNSUBACK, PINGREQ, PINGRESP = range(2, 14)
DISCONNECT = 14
# The options of a subscription.
NO_LOCAL, RETAIN_AS_PUBLISHED, RETAINED_IF_NEW, RETAINED_NEVER = 4, 8, 16, 32
# The identifier of each property, and the size of its number; 0 for a string, and -1 for a pair of them.
PROPERTIES = {
    "format": (0x01, 1),
    "expiry": (0x02, 4),
    "content_type": (0x03, 0),
    "response_topic": (0x08, 0),
    "correlation": (0x09, 0),
    # The cases stay below 128, where it is one byte.
    "subscription": (0x0B, 1),
    "session_expiry": (0x11, 4),
    "assigned_id": (0x12, 0),
    "keep_alive": (0x13, 2),
    "authentication": (0x15, 0),
    "will_delay": (0x18, 4),
    "receive_maximum": (0x21, 2),
    "aliases": (0x22, 2),
    "alias": (0x23, 2),
    "max_qos": (0x24, 1),
    "retain_available": (0x25, 1),
    "user": (0x26, -1),
    "max_packet": (0x27, 4),
}
Properties = dict[str, int | str]


def string(text: str) -> bytes:
    return struct.pack(">H", len(text.encode())) + text.encode()


def with_length(body: bytes) -> bytes:
    length, digits = len(body), b""
    while length > 127:
        digits += bytes([length & 127 | 128])
        length >>= 7
    return digits + bytes([length]) + body


class Reader:
    def __init__(self, data: bytes) -> None:
        self.rest = data

    def take(self, count: int) -> bytes:
        taken, self.rest = self.rest[:count], self.rest[count:]
        return taken

    def number(self, size: int) -> int:
        return int.from_bytes(self.take(size))

    def string(self) -> str:
        return self.take(self.number(2)).decode()

    def properties(self) -> list[tuple[str, int | str]]:
        section, found = Reader(self.take(read_length(self.take))), []
        while section.rest:
            identifier = section.number(1)
            name, size = next((name, size) for name, (other, size) in PROPERTIES.items() if other == identifier)
            value: int | str = section.number(size) if size > 0 else section.string()
            found.append((name, f"{value}={section.string()}" if size < 0 else value))
        return sorted(found, key=lambda pair: pair[0])


def read_length(take: Callable[[int], bytes]) -> int:
    length = shift = 0
    while True:
        digit = take(1)[0]
        length |= (digit & 127) << shift
        shift += 7
        if digit < 128:
            return length


@dataclass
class Message:
    topic: str
    payload: str
    qos: int = 0
    retain: bool = False
    properties: Properties | None = None


class Client:
    """A connection. It notes each message as a line, such as `topic=payload q1 retained`."""

    def __init__(self, connection: socket.socket, version: int) -> None:
        self.socket = connection
        self.socket.settimeout(PATIENCE)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.version = version
        self.messages: list[str] = []
        self.acknowledges = True
        self.last_id = 0
        self.accepted = ""
        self.announced: Properties = {}
        # How the broker has ended the connection.
        self.end = ""

    def encode(self, properties: Properties | None) -> bytes:
        section = b""
        for name, value in (properties or {}).items():
            identifier, size = PROPERTIES[name]
            parts = str(value).split("=") if size < 0 else [str(value)]
            section += bytes([identifier]) + (int(value).to_bytes(size) if size > 0 else b"".join(map(string, parts)))
        return with_length(section) if self.version == 5 else b""

    def send(self, kind: int, body: bytes = b"", flags: int = 0) -> None:
        flags |= 2 if kind in (PUBREL, SUBSCRIBE, UNSUBSCRIBE) else 0
        # The next read finds out how the connection has ended.
        with contextlib.suppress(ConnectionError):
            self.socket.sendall(bytes([kind << 4 | flags]) + with_length(body))

    def read(self, count: int) -> bytes:
        data = b""
        while len(data) < count:
            if not (part := self.socket.recv(count - len(data))):
                raise ConnectionResetError
            data += part
        return data

    def next_packet(self) -> tuple[int, Reader]:
        """Handles a packet, and returns it. The end of the connection looks like a DISCONNECT."""
        try:
            head = self.read(1)[0]
            body = Reader(self.read(read_length(self.read)))
        except ConnectionError:
            self.end = self.end or "closed"
            return DISCONNECT, Reader(b"")
        if head >> 4 == DISCONNECT:
            self.end = f"DISCONNECT {body.number(1):#x}"
        elif head >> 4 == PUBLISH:
            self.note(head, body)
        elif head >> 4 == PUBREL:
            self.send(PUBCOMP, body.take(2))
        return head >> 4, body

    def note(self, head: int, body: Reader) -> None:
        topic, qos = body.string(), head >> 1 & 3
        identifier = body.take(2 if qos else 0)
        properties = body.properties() if self.version == 5 else []
        # The seconds that are left depend on the machine's load.
        words = [name if name == "expiry" else f"{name}:{value}" for name, value in properties]
        payload = body.rest.decode() if len(body.rest) < 100 else f"({len(body.rest)} bytes)"
        flags = ["retained"] * (head & 1) + ["duplicate"] * (head >> 3 & 1)
        self.messages.append(" ".join([f"{topic}={payload} q{qos}", *flags, *words]))
        if qos and self.acknowledges:
            self.send(PUBACK if qos == 1 else PUBREC, identifier)

    def await_packet(self, wanted: int) -> Reader | None:
        while not self.end:
            kind, body = self.next_packet()
            if kind == wanted:
                return body
        return None

    def connect(
        self, name: str, clean: bool, user: str | None, will: Message | None, keep_alive: int, properties: Properties
    ) -> None:
        """`user` is NAME or NAME:PASSWORD."""
        flags, payload = 2 * clean, string(name)
        if will:
            flags |= 4 | will.qos << 3 | will.retain << 5
            payload += self.encode(will.properties) + string(will.topic) + string(will.payload)
        if user:
            flags |= 0xC0 if ":" in user else 0x80
            payload += b"".join(map(string, user.split(":")))
        head = string("MQIsdp" if self.version == 3 else "MQTT") + struct.pack(">BBH", self.version, flags, keep_alive)
        self.send(1, head + self.encode(properties) + payload)
        if body := self.await_packet(CONNACK):
            is_present, code = body.take(2)
            self.accepted = f"refused {code:#x}" if code else "resumed" if is_present else "accepted"
            self.announced = dict(body.properties()) if body.rest else {}
        self.accepted = self.accepted or self.end

    def next_id(self) -> bytes:
        self.last_id += 1
        return self.last_id.to_bytes(2)

    def publish(self, topic: str, payload: str, qos: int = 0, retain: bool = False, **properties: int | str) -> str:
        """Returns the reason code, or how the connection has ended, once the broker has handled the message."""
        identifier = self.next_id() if qos else b""
        self.send(PUBLISH, string(topic) + identifier + self.encode(properties) + payload.encode(), qos << 1 | retain)
        code = 0
        if qos and (body := self.await_packet(PUBACK if qos == 1 else PUBREC)):
            code = int.from_bytes(body.rest[2:3])
            if qos == 2 and code < 0x80:
                self.send(PUBREL, identifier)
        self.ping()
        return self.end or f"{code:#x}"

    def request(self, kind: int, filters: bytes, properties: Properties) -> str:
        self.send(kind, self.next_id() + self.encode(properties) + filters)
        if not (body := self.await_packet(kind + 1)):
            return self.end
        body.take(2)
        if self.version == 5:
            body.properties()
        return body.rest.hex()

    def subscribe(self, topic: str, options: int = 0, **properties: int | str) -> str:
        return self.request(SUBSCRIBE, string(topic) + bytes([options]), properties)

    def unsubscribe(self, topic: str) -> str:
        return self.request(UNSUBSCRIBE, string(topic), {})

    def ping(self) -> None:
        self.send(PINGREQ)
        self.await_packet(PINGRESP)

    def take(self, at_least: int = 0) -> list[str]:
        """The new messages, after as many round trips as bring some."""
        deadline, quiet = time.monotonic() + PATIENCE, 0
        while not self.end and (quiet < 3 or len(self.messages) < at_least):
            before = len(self.messages)
            self.ping()
            quiet = quiet + 1 if len(self.messages) == before else 0
            if quiet > 3:
                time.sleep(0.2)
            if time.monotonic() > deadline:
                raise Failure(f"timed out waiting for {at_least} messages, and got {self.messages}")
        taken, self.messages = self.messages, []
        return taken

    def leave(self, reason: int = 0, **properties: int | str) -> None:
        self.send(DISCONNECT, bytes([reason]) + self.encode(properties) if self.version == 5 else b"")
        self.vanish()

    def vanish(self) -> None:
        """Ends the connection without a word, and waits until the broker has noticed that."""
        self.acknowledges = False
        with contextlib.suppress(OSError):
            self.socket.shutdown(socket.SHUT_WR)
        self.await_packet(0)
        self.socket.close()


class Link:
    """Forwards connections to a port while it is up."""

    def __init__(self, port: int, target: int) -> None:
        self.port = port
        self.target = target
        self.sockets: list[socket.socket] = []

    def restore(self) -> None:
        server = socket.create_server(("127.0.0.1", self.port))
        self.sockets.append(server)
        threading.Thread(target=self.serve, args=[server], daemon=True).start()

    def cut(self) -> None:
        while self.sockets:
            # The listener goes first, so that no new connection slips through.
            with contextlib.suppress(OSError), self.sockets.pop(0) as one:
                one.shutdown(socket.SHUT_RDWR)

    def serve(self, server: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while True:
                pair = [server.accept()[0], socket.create_connection(("127.0.0.1", self.target))]
                self.sockets += pair
                for ends in (pair, pair[::-1]):
                    threading.Thread(target=self.copy, args=ends, daemon=True).start()

    @staticmethod
    def copy(source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_WR)

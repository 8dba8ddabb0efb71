"""The peers of .ci/gateway/opcua-scenario: asyncua as controllers with their faults, and servers that send garbage."""

import asyncio
import contextlib
import socket
import struct
import threading
from collections import Counter
from collections.abc import Coroutine
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from asyncua import Server, ua  # type: ignore[import-not-found]
from asyncua.common.callback import CallbackType  # type: ignore[import-not-found]
from asyncua.common.connection import SecureConnection  # type: ignore[import-not-found]
from asyncua.crypto.permission_rules import User, UserRole  # type: ignore[import-not-found]
from asyncua.server.uaprocessor import UaProcessor  # type: ignore[import-not-found]
from asyncua.ua.ua_binary import struct_from_binary  # type: ignore[import-not-found]
from harness import free_port, run

NAMESPACE = "urn:test:plant"
PASSWORD = 'se"cret'
SOURCE_TIME = datetime(2024, 5, 6, 7, 8, 9, tzinfo=UTC)
TOKEN_LIFETIME_MS = 4000
# The names are also the identifiers of the variables.
VARIABLES = {
    "Level": (0.1, "Float"),
    "Energy": (2**64 - 1, "UInt64"),
    "Model": ('A"b', "String"),
    "Running": (True, "Boolean"),
    "Started": (SOURCE_TIME, "DateTime"),
    "Phases": ([1, 2, 3], "Int16"),
    # Its response needs several chunks.
    "Curve": ([0.5] * 9000, "Double"),
    "Range": (ua.Range(0, 1), "ExtensionObject"),
    "Sensor": (1.0, "Double"),
    "Counter": (0, "Int32"),
    "Pressure": (0.0, "Double"),
    "Limit": (16, "UInt16"),
    "Slow": (0, "Int32"),
    "Locked": (0, "Int32"),
}

LOOP = asyncio.new_event_loop()
# By their internal servers.
CONTROLLERS: dict[Any, "Controller"] = {}


def call(coroutine: Coroutine[Any, Any, Any]) -> Any:
    return asyncio.run_coroutine_threadsafe(coroutine, LOOP).result(240)


def issue(directory: Path, name: str, issuer: str = "", *, is_ca: bool = False, bits: int = 2048) -> None:
    """Writes NAME.key, NAME.pem and NAME.der."""
    path = directory / name
    signer = ["-CA", f"{directory / issuer}.pem", "-CAkey", f"{directory / issuer}.key"] if issuer else []
    extensions = ["-addext", f"basicConstraints=CA:{str(is_ca).lower()}"]
    extensions += ["-addext", f"subjectAltName=URI:urn:test:{name},IP:127.0.0.1"]
    key = ["-newkey", f"rsa:{bits}", "-noenc", "-keyout", f"{path}.key"]
    run("openssl", "req", "-x509", *key, "-subj", f"/CN={name}", "-out", f"{path}.pem", *signer, *extensions)
    run("openssl", "x509", "-in", f"{path}.pem", "-outform", "DER", "-out", f"{path}.der")


class Controller:
    """A server with short tokens, which advertises a host name that does not exist."""

    def __init__(self, directory: Path, chain: list[str]) -> None:
        self.directory = directory
        # The names of its certificate and of those that it sends with it. Without any, it has no security.
        self.chain = chain
        self.port = free_port()
        self.server: Any = None
        self.index = 0
        # The most operations of a request, which it does not advertise.
        self.limit = 10_000
        # Otherwise a token has the lifetime that the client asks for.
        self.has_short_tokens = True
        self.ignores_publish = False
        self.is_frozen = False
        # Its discovery names no encrypted endpoint, as if somebody in between had removed them.
        self.hides_encryption = False
        # It follows the header of the next response to a read.
        self.garbage = b""
        # The name, policy, mode and client's certificate of each session that was created.
        self.logins: list[tuple[str, str, str, bytes]] = []
        self.passwords: list[str] = []
        self.user_certificates: set[bytes] = set()
        self.renewals: Counter[str] = Counter()
        self.writes: list[tuple[str, Any, str]] = []

    async def start(self, *other_namespaces: str) -> None:
        server = self.server = Server(user_manager=self)
        CONTROLLERS[server.iserver] = self
        await server.init()
        # On a busy machine, a login can take longer than this limit.
        server.iserver.max_pending_activation_seconds = 0
        server.set_endpoint(f"opc.tcp://controller.invalid:{self.port}")
        server.socket_address = ("127.0.0.1", self.port)
        server.set_match_discovery_endpoint_url(False)
        server.set_match_discovery_client_ip(False)
        server.set_security_policy(list(ua.SecurityPolicyType) if self.chain else [ua.SecurityPolicyType.NoSecurity])
        if self.chain:
            await server.load_certificate(self.directory / f"{self.chain[0]}.der")
            await server.load_private_key((self.directory / f"{self.chain[0]}.key").read_bytes(), format="pem")
        for uri in (*other_namespaces, NAMESPACE):
            self.index = await server.register_namespace(uri)
        tank = await server.nodes.objects.add_object(self.id("Tank"), f"{self.index}:Tank")
        for name, (value, kind) in VARIABLES.items():
            variable = await tank.add_variable(self.id(name), f"{self.index}:{name}", ua.Variant(value, ua.VariantType[kind]))
            await variable.set_writable(name != "Locked")
            await self.set(name, value)
        await self.set("Sensor", 1.0, ua.StatusCodes.UncertainLastUsableValue)
        server.subscribe_server_callback(CallbackType.PostWrite, self.record_writes)
        await server.start()
        for endpoint in server.iserver.endpoints:
            endpoint.ServerCertificate = b"".join((self.directory / f"{name}.der").read_bytes() for name in self.chain)

    async def stop(self) -> None:
        await self.cut()
        await self.server.stop()

    async def cut(self) -> None:
        """Ends all connections. The sessions with subscriptions stay."""
        for client in list(self.server.bserver.clients):
            client.transport.abort()

    def id(self, name: str) -> Any:
        return ua.NodeId(name, self.index)

    async def set(self, name: str, value: Any, status: int = 0) -> None:
        variant = ua.Variant(value, ua.VariantType[VARIABLES.get(name, (0, "Int32"))[1]])
        data = ua.DataValue(variant, ua.StatusCode(status), SourceTimestamp=SOURCE_TIME)
        await self.server.write_attribute_value(self.id(name), data)

    async def add(self, *names: str) -> None:
        folder = await self.server.nodes.objects.add_object(self.id(f"Of{names[0]}"), f"{self.index}:Added")
        for name in names:
            await folder.add_variable(self.id(name), f"{self.index}:{name}", ua.Variant(7, ua.VariantType.Int32))

    async def raise_event(self, message: str, severity: int) -> None:
        generator = await self.server.get_event_generator()
        generator.event.Severity = severity
        await generator.trigger(message=message)

    async def stop_sampling(self) -> None:
        """The subscriptions go on with keep-alives, and report no change any more."""
        for subscription in self.server.iserver.subscription_service.subscriptions.values():
            subscription.monitored_item_srv.delete_all_monitored_items()

    async def lose_message(self) -> None:
        """The subscriptions skip numbers, as if their messages had been dropped."""
        for subscription in self.server.iserver.subscription_service.subscriptions.values():
            subscription._notification_seq += 2

    def sessions(self) -> int:
        return len(self.server.iserver._external_sessions)

    def logins_of(self, name: str) -> list[tuple[str, str, str, bytes]]:
        return [login for login in self.logins if login[0] == f"sampan {name}"]

    def get_user(self, _server: Any, username: str | None, password: str | None, certificate: bytes | None) -> Any:
        """asyncua calls it at each activation of a session."""
        self.user_certificates.add(certificate or b"")
        if password is not None:
            self.passwords.append(password)
        return User(role=UserRole.User) if (username, password) in ((None, None), ("operator", PASSWORD)) else None

    async def record_writes(self, event: Any, _dispatcher: Any) -> None:
        for write in event.request_params.NodesToWrite if event.is_external else []:
            self.writes.append((write.NodeId.Identifier, write.Value.Value.Value, write.Value.Value.VariantType.name))
            if write.NodeId.Identifier == "Slow":
                # The write has happened, and its response is lost.
                await self.cut()

    def intercept(self, processor: Any, kind: str, header: Any, sequence: Any, body: Any) -> bool:
        """Records a request, and returns whether a fault keeps it from the server."""
        connection = processor._connection
        if kind == "CreateSession":
            request = struct_from_binary(ua.CreateSessionParameters, body)
            policy = connection.security_policy
            connection.session_name = request.SessionName
            self.logins.append((request.SessionName, policy.URI.split("#")[1], policy.Mode.name, request.ClientCertificate))
        elif kind == "GetEndpoints" and self.hides_encryption:
            signed = [offer for offer in processor.iserver.endpoints if offer.SecurityMode == ua.MessageSecurityMode.Sign]
            processor.send_response(header.RequestHandle, sequence, ua.GetEndpointsResponse(Endpoints=signed))
            return True
        elif kind == "CreateMonitoredItems":
            self.check_limit(struct_from_binary(ua.CreateMonitoredItemsParameters, body).ItemsToCreate)
        elif kind == "Read" and self.garbage:
            response = b"\x01\x00\x7a\x02" + bytes(17) + bytes(4) + bytes(3) + self.garbage
            self.garbage = b""
            connection._limits.max_message_size = connection._limits.max_chunk_count = 0
            processor._transport.write(connection.message_to_binary(response, request_id=sequence.RequestId))
            return True
        elif kind == "Read":
            self.check_limit(struct_from_binary(ua.ReadParameters, body).NodesToRead)
        return self.is_frozen or (kind == "Publish" and self.ignores_publish)

    def check_limit(self, operations: list[Any]) -> None:
        if len(operations) > self.limit:
            raise ua.UaStatusCodeError(ua.StatusCodes.BadTooManyOperations)


def start_loop() -> None:
    """Hooks the controllers into asyncua, and starts their thread."""
    process = UaProcessor._process_message
    open_channel = SecureConnection.open

    async def process_with_faults(processor: Any, kind: Any, header: Any, sequence: Any, body: Any) -> Any:
        name = ua.ObjectIdNames[kind.Identifier].removesuffix("Request_Encoding_DefaultBinary")
        if CONTROLLERS[processor.iserver].intercept(processor, name, header, sequence, body.copy()):
            return True
        return await process(processor, kind, header, sequence, body)

    def open_with_short_token(connection: Any, parameters: Any, server: Any) -> Any:
        if CONTROLLERS[server].has_short_tokens:
            parameters.RequestedLifetime = TOKEN_LIFETIME_MS
        if parameters.RequestType == ua.SecurityTokenRequestType.Renew:
            CONTROLLERS[server].renewals[getattr(connection, "session_name", "")] += 1
        return open_channel(connection, parameters, server)

    UaProcessor._process_message = process_with_faults
    SecureConnection.open = open_with_short_token
    threading.Thread(target=LOOP.run_forever, daemon=True).start()


def serve_bytes(response: bytes) -> int:
    """Starts a server that answers each greeting with these bytes, and then says nothing. Returns its port."""
    listener = socket.create_server(("127.0.0.1", 0))

    def serve() -> None:
        while True:
            with listener.accept()[0] as connection, contextlib.suppress(OSError):
                connection.recv(4096)
                connection.sendall(response)
                while connection.recv(4096):
                    pass

    threading.Thread(target=serve, daemon=True).start()
    return int(listener.getsockname()[1])


def length(number: int) -> bytes:
    return struct.pack("<i", number)

"""Devices for .ci/gateway/modbus-scenario that misbehave in ways that pymodbus cannot."""

import contextlib
import itertools
import socket
import struct
import threading
from collections.abc import Callable

READ, WRITE = 3, 6
ILLEGAL_VALUE, DEVICE_FAILURE = 3, 4


def with_checksum(frame: bytes) -> bytes:
    crc = 0xFFFF
    for byte in frame:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0xA001 if crc & 1 else 0)
    return frame + crc.to_bytes(2, "little")


def registers(values: list[int]) -> bytes:
    return struct.pack(f">BB{len(values)}H", READ, 2 * len(values), *values)


def tcp_frame(transaction: bytes, pdu: bytes) -> bytes:
    return transaction + struct.pack(">HHB", 0, len(pdu) + 1, 1) + pdu


def serve(request_bytes: int, respond: Callable[[bytes], bytes]) -> int:
    """Responds to requests of this length on a new port, which it returns."""
    listener = socket.create_server(("127.0.0.1", 0))

    def run() -> None:
        while True:
            with listener.accept()[0] as connection, contextlib.suppress(ConnectionError):
                while len(request := connection.recv(request_bytes, socket.MSG_WAITALL)) == request_bytes:
                    connection.sendall(respond(request))

    threading.Thread(target=run, daemon=True).start()
    return int(listener.getsockname()[1])


def echoing_line(request: bytes) -> bytes:
    """RTU with an echo. Each register holds 16, and writes are refused."""
    pdu = registers([16] * request[5]) if request[1] == READ else bytes([request[1] | 0x80, ILLEGAL_VALUE])
    return request + with_checksum(request[:1] + pdu)


def extra_byte(request: bytes) -> bytes:
    return tcp_frame(request[:2], registers([16] * request[11]) + b"\x5f")


def fixed_transaction(request: bytes) -> bytes:
    return tcp_frame(b"\0\0", registers([16] * request[11]))


def asleep(request: bytes) -> bytes:
    return tcp_frame(request[:2], bytes([request[7] | 0x80, DEVICE_FAILURE]))


class Inverter:
    """It always gives 3,000 W, with an exponent that changes between responses. A limit and its exponent -2 follow."""

    def __init__(self) -> None:
        self.is_waking = False
        self.limit = 10_000
        self.powers = itertools.cycle([[30_000, 0xFFFF], [30_000, 0xFFFF], [3000, 0]])

    def respond(self, request: bytes) -> bytes:
        function, address, number = struct.unpack(">BHH", request[7:])
        if self.is_waking:
            return asleep(request)
        if function == WRITE:
            self.limit = number
            return request
        values = [*next(self.powers), self.limit, 0xFFFE]
        return tcp_frame(request[:2], registers(values[address : address + number]))

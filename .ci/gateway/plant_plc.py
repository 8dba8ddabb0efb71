"""The PLC of .ci/gateway/plant-scenario, with asyncua or open62541: plant_plc.py LIBRARY PORT.

It takes commands as lines of JSON, and confirms each with a line `done`. plant-plc.cjs does the same with node-opcua.
  ["create", NAME, TYPE, VALUE, MILLISECONDS]   creates a variable, and deletes a former one of that name
  ["set", NAME, TYPE, VALUE, MILLISECONDS]
  ["alarm", MESSAGE, SEVERITY, MILLISECONDS]
  ["start"]
"""

import json
import os
import sys
import traceback
from datetime import UTC, datetime, timedelta
from typing import Any


def moment(milliseconds: int) -> datetime:
    # The middle of the millisecond stays within it, although o6 converts times through a float.
    return datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=milliseconds + 0.5)


class Asyncua:
    def __init__(self, port: int) -> None:
        from asyncua import sync, ua  # type: ignore[import-not-found]

        self.ua = ua
        self.server = sync.Server()
        self.server.set_endpoint(f"opc.tcp://127.0.0.1:{port}")
        self.server.set_security_policy([ua.SecurityPolicyType.NoSecurity])
        self.nodes: dict[str, Any] = {}

    def start(self) -> None:
        self.server.start()

    def create(self, name: str, kind: str, value: Any, milliseconds: int) -> None:
        if name in self.nodes:
            self.nodes[name].delete()
        variant = self.ua.Variant(value, self.ua.VariantType[kind])
        self.nodes[name] = self.server.nodes.objects.add_variable(self.ua.NodeId(name, 1), f"1:{name}", variant)
        self.set(name, kind, value, milliseconds)

    def set(self, name: str, kind: str, value: Any, milliseconds: int) -> None:
        data = self.ua.DataValue(self.ua.Variant(value, self.ua.VariantType[kind]), SourceTimestamp=moment(milliseconds))
        self.server.write_attribute_value(self.nodes[name].nodeid, data)

    def alarm(self, message: str, severity: int, milliseconds: int) -> None:
        generator = self.server.get_event_generator()
        generator.event.Severity = severity
        generator.trigger(moment(milliseconds), message)


class Open62541:
    def __init__(self, port: int) -> None:
        import o6  # type: ignore[import-not-found]

        self.o6 = o6
        self.server = o6.Server(port=port)
        self.names: set[str] = set()

    def start(self) -> None:
        self.server.start()

    def create(self, name: str, kind: str, value: Any, milliseconds: int) -> None:
        if name in self.names:
            self.server.deleteNode(f"ns=1;s={name}")
        self.names.add(name)
        self.server.addVariable(name, self.server.objectsNode, getattr(self.o6, kind)(value), nodeId=f"ns=1;s={name}")
        self.set(name, kind, value, milliseconds)

    def set(self, name: str, kind: str, value: Any, milliseconds: int) -> None:
        data = self.o6.DataValue(value=getattr(self.o6, kind)(value), sourceTimestamp=self.o6.DateTime(moment(milliseconds)))
        self.server.write(f"ns=1;s={name}", data)

    def alarm(self, message: str, severity: int, milliseconds: int) -> None:
        self.server.emitEvent(
            "i=2041", message=message, severity=severity, fields={"/Time": self.o6.DateTime(moment(milliseconds))}
        )


def fail(_kind: object, error: BaseException, _traceback: object) -> None:
    traceback.print_exception(error)
    # The server's thread would keep the process alive.
    os._exit(1)


def main(library: str, port: str) -> None:
    plc = Asyncua(int(port)) if library == "asyncua" else Open62541(int(port))
    for line in sys.stdin:
        command, *arguments = json.loads(line)
        getattr(plc, command)(*arguments)
        print("done", flush=True)


if __name__ == "__main__":
    sys.excepthook = fail
    main(*sys.argv[1:])

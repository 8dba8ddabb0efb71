"""A simulated controller with a tank, whose level rises to its limit and then begins again. It needs asyncua."""

import asyncio
import sys
import tempfile
from pathlib import Path

from asyncua import Server, ua  # type: ignore[import-not-found]
from asyncua.crypto.cert_gen import setup_self_signed_certificate  # type: ignore[import-not-found]


async def main(port: str = "4840") -> None:
    server = Server()
    await server.init()
    server.set_endpoint(f"opc.tcp://127.0.0.1:{port}")
    server.set_security_policy([ua.SecurityPolicyType.Basic256Sha256_SignAndEncrypt])
    # The client pins the certificate, so it is kept for the next start.
    directory = Path(tempfile.gettempdir()) / "sampan-example-opcua"
    directory.mkdir(exist_ok=True)
    key = directory / "key.pem"
    certificate = directory / "certificate.der"
    await setup_self_signed_certificate(key, certificate, server.get_application_uri(), "localhost", [], {})
    await server.load_certificate(certificate)
    await server.load_private_key(key)

    index = await server.register_namespace("urn:example:plant")
    tank = await server.nodes.objects.add_object(ua.NodeId("Tank", index), f"{index}:Tank")
    level = await tank.add_variable(ua.NodeId("Tank.Level", index), f"{index}:Level", 0.0)
    limit = await tank.add_variable(ua.NodeId("Tank.Limit", index), f"{index}:Limit", 80, ua.VariantType.UInt16)
    await limit.set_writable()
    async with server:
        print(f"listening on port {port}", flush=True)
        while True:
            await asyncio.sleep(1)
            value = await level.read_value() + 0.5
            await level.write_value(value if value <= await limit.read_value() else 0.0)


asyncio.run(main(*sys.argv[1:]))

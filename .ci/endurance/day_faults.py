"""What goes wrong during the random day. Each function ends its fault before it returns."""

import contextlib
import random
import socket
import time
from pathlib import Path

from day_lab import AGENT_ADDRESS, SERVER_ADDRESS, Lab, eventually
from day_work import CONFIG_MAPS, TEMPORARY, Step
from harness import UNAVAILABLE, Failure, run

# A port whose connections nobody reads; the Service `stuck` leads to it.
STUCK_PORT = 8001


def kill(lab: Lab, chance: random.Random) -> None:
    machine = chance.choice(lab.machines)
    time.sleep(chance.uniform(0, 3))
    machine.kill()
    time.sleep(chance.uniform(0, 5))
    machine.start()


def full_disk(lab: Lab, chance: random.Random) -> None:
    filler = chance.choice(lab.machines).disk / "filler"
    with filler.open("wb", buffering=0) as file:
        for size in (1 << 20, 1024):
            with contextlib.suppress(OSError):
                while True:
                    file.write(bytes(size))
    time.sleep(chance.uniform(5, 30))
    filler.unlink()


def read_only_disk(lab: Lab, chance: random.Random) -> None:
    """The file system meets an error; sampan may be restarted on it; later somebody repairs it."""
    machine = chance.choice(lab.machines)
    device = Path(run("findmnt", "-no", "SOURCE", machine.disk).strip()).name
    Path("/sys/fs/ext4", device, "trigger_fs_error").write_text("random day")
    time.sleep(chance.uniform(5, 30))
    if chance.random() < 0.5:
        machine.kill()
        machine.start()
        eventually(f"the neighbour on the read-only disk of the {machine.name}", machine.is_serving.is_set)
    machine.kill()
    eventually("the unused disk", lambda: run("umount", "--recursive", machine.disk) == "")
    # The exit code 1 means that errors were corrected.
    run("sh", "-c", 'e2fsck -fy "$0" || [ $? = 1 ]', machine.image)
    machine.mount()
    machine.start()


def clock_jump(lab: Lab, chance: random.Random) -> None:
    machine = chance.choice(lab.machines)
    machine.set_clock(chance.choice(["+2h", "-2h", "+20y", f"-{int(time.time()) - 3600}"]))
    time.sleep(chance.uniform(5, 30))
    machine.set_clock("+0")


def cut_link(_: Lab, chance: random.Random) -> None:
    chains = "".join(
        f"chain {hook} {{ type filter hook {hook} priority 0; ip {field} {AGENT_ADDRESS} drop; }}; "
        for hook, field in (("input", "saddr"), ("output", "daddr"))
    )
    run("nft", f"table ip cut {{ {chains}}}")
    time.sleep(chance.uniform(5, 70))
    run("nft", "delete table ip cut")


def crowd(chance: random.Random, address: tuple[str, int], request: bytes, filler: bytes, lab: Lab | None = None) -> None:
    """Clients that send a request, go on with `filler`, and never read. With `lab` they use its administrator's TLS."""
    context = lab.api().context if lab else None
    with contextlib.ExitStack() as stack:
        clients = []
        # The machine may refuse any of them.
        with contextlib.suppress(OSError):
            for _ in range(chance.randint(20, 400)):
                client = stack.enter_context(socket.create_connection(address, timeout=5))
                if context:
                    client = stack.enter_context(context.wrap_socket(client, server_hostname=address[0]))
                client.sendall(request)
                client.setblocking(False)
                clients.append(client)
        for _ in range(chance.randint(10, 40)):
            for client in clients:
                with contextlib.suppress(OSError):
                    client.send(filler)
            time.sleep(0.25)


def stuck_uploads(_: Lab, chance: random.Random) -> None:
    request = b"PUT /picture HTTP/1.1\r\nHost: stuck\r\nContent-Length: 90000000\r\n\r\n"
    crowd(chance, (chance.choice([SERVER_ADDRESS, AGENT_ADDRESS]), 80), request, bytes(1 << 18))


def leaked_connections(_: Lab, chance: random.Random) -> None:
    crowd(chance, chance.choice([(SERVER_ADDRESS, 6443), (SERVER_ADDRESS, 80), (AGENT_ADDRESS, 80)]), b"", b"")


def stalled_api_clients(lab: Lab, chance: random.Random) -> None:
    paths = [
        "/api/v1/pods?watch=true",
        "/api/v1/secrets",
        "/openapi/v2",
        "/api/v1/namespaces/default/pods/shell-agent/log?follow=true",
    ]
    requests = [(f"GET {path} HTTP/1.1\r\nHost: a\r\n\r\n", b"") for path in paths]
    upload = f"POST {CONFIG_MAPS} HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\nContent-Length: 3000000\r\n\r\n"
    request, filler = chance.choice([*requests, (upload, b" " * 60_000)])
    crowd(chance, ("127.0.0.1", 6443), request.encode(), filler, lab)


def piled_objects(lab: Lab, chance: random.Random) -> None:
    api, size = lab.api(), chance.choice([1_000, 50_000, 400_000])
    for _ in range(400):
        report = {"metadata": {"generateName": "report-", "labels": TEMPORARY}, "data": {"text": chance.randbytes(size).hex()}}
        try:
            code, text = api.send("POST", CONFIG_MAPS, report)
        except UNAVAILABLE as error:
            raise Failure(f"a write got no response: {error}") from error
        if code == 507:
            break
        if code not in (201, 429):
            raise Failure(f"a write got {code}: {text}")


# These start a process again, and so reset what it holds.
RESTARTS: list[Step] = [kill, read_only_disk]
BURSTS: list[Step] = [stuck_uploads, leaked_connections, stalled_api_clients, piled_objects]
FAULTS: list[Step] = [*RESTARTS, *BURSTS, full_disk, clock_jump, cut_link]

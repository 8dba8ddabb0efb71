"""The build for agents alone, with a server of the whole build.

agent_build.py SAMPAN AGENT_BUILD
"""

import shutil
import sys
import time
from pathlib import Path

from harness import check, isolate
from lab import SWITCH, Lab, Machine
from stories import CLONE, server, token

REFUSED = {
    "server": "server",
    "install server --root /mnt": "server",
    "snapshot status backup": "server",
    "dev": "development",
    "new project": "development",
    "cluster list": "development",
}
NO_COMPILERS = "--cfg sampan_without_compilers"
# The program has the code of the first image. The server must compile the second.
IMAGES = {"built-in": "sampan/hello-http", "own": "example.com/own:1"}


def check_refusals(machine: Machine, program: Path) -> None:
    """What the build lacks is refused by the feature's name."""
    for command, feature in REFUSED.items():
        refused = machine.attempt(f"timeout 20 {program} {command}")
        check(f"{command} is refused", refused.returncode == 1 and f"`{feature}`" in refused.stdout)
    refused = machine.attempt(f"cp {program} copy; {program} image compile --into copy")
    check("compiling is refused", refused.returncode == 1 and NO_COMPILERS in refused.stdout)


def own_module(lab: Lab, name: str) -> Path:
    """Writes the page's module with a custom section, which gives it another digest."""
    section = bytes([0, len(name) + 1, len(name)]) + name.encode()
    path = lab.work / f"{name}.wasm"
    path.write_bytes((CLONE / "modules/dist/hello-http.wasm").read_bytes() + section)
    return path


def changed_binary(program: Path) -> bytes:
    """Another binary of the same version: a byte in the padding of its ELF header differs."""
    changed = bytearray(program.read_bytes())
    changed[15] ^= 1
    return bytes(changed)


def check_image_without_server(edge: Machine, program: Path, key: Path, command: str) -> None:
    """An image without code keeps a stopped or offline agent from an upgrade, until a bundle brings the code.

    The agent is stopped at first, and is started here by `command`.
    """
    work = edge.lab.work
    module = own_module(edge.lab, "stick")
    imported = edge.run(f"sudo {program} image import example.com/stick:1 {module}")
    check("an import says that the image has no code", NO_COMPILERS in imported)

    update = work / "offline-update"
    update.write_bytes(changed_binary(program))
    laptop = edge.lab.machines["laptop"]
    laptop.run(f"sampan upgrade sign {update} --key {key}")
    upgrade = f"sudo {program} upgrade {update} --key {key}.pub --dry-run"
    refused = edge.attempt(upgrade)
    check("the upgrade of a stopped agent is refused", refused.returncode == 1 and "example.com/stick:1" in refused.stdout)

    edge.start(command)
    # The agent takes some seconds to notice that it is offline. `health` then exits with 3.
    edge.wait(f"sudo {program} health || [ $? = 3 ]", "connect")
    refused = edge.attempt(upgrade)
    check("an offline upgrade is refused", refused.returncode == 1 and "example.com/stick:1" in refused.stdout)

    laptop.run("kubectl create deployment stick --image=example.com/stick:1 --dry-run=client -o yaml >stick.yaml")
    make = f"sampan bundle make {work}/stick.bundle stick.yaml --key {key} --image example.com/stick:1={module}"
    apply = f"sudo {program} bundle apply {work}/stick.bundle --key {key}.pub"
    laptop.run(f"{make} --version 1")
    check("a bundle without code says so", NO_COMPILERS in edge.run(apply))
    laptop.run(f"{make} --version 2 --compile-for $(uname -m)")
    check("a bundle with code does not", NO_COMPILERS not in edge.run(apply))
    check("the upgrade passes its checks once a bundle has brought the code", "passed all checks" in edge.run(upgrade))


def check_pages(machine: Machine, addresses: list[str], when: str) -> None:
    """Each image's pod responds."""
    for kind, address in zip(IMAGES, addresses, strict=True):
        check(f"the {kind} image responds {when}", bool(machine.wait(f"curl --fail --max-time 5 http://{address}:8080/", ".+")))


def scenario(lab: Lab, build: Path) -> None:
    """An agent joins, gets code from its server, restarts without it, and is upgraded."""
    key = lab.work / "vendor.pem"
    program = lab.work / "installed/sampan"
    program.parent.mkdir()
    shutil.copy(build, program)
    lab.machine("laptop").run(f"sampan bundle key {key}")
    first = server(lab, f"--disable-agent --upgrade-key {key}.pub")
    edge = lab.machine("edge")
    check_refusals(edge, program)

    command = f"sudo {program} agent --server https://{first.address}:6443 --upgrade-key {key}.pub"
    agent = edge.start(f"{command} --token {token(first)}")
    first.run(f"sudo sampan image import {IMAGES['own']} {own_module(lab, 'own')}")
    addresses = []
    for kind, image in IMAGES.items():
        first.run(f"kubectl create deployment {kind} --image={image} --port=8080")
        first.wait(f"kubectl rollout status deployment/{kind} --timeout=5s")
        addresses.append(first.run(f"kubectl get pods -l app={kind} -o jsonpath={{.items[0].status.podIP}}"))
    check_pages(edge, addresses, "at first")
    check("the toolbox runs", first.run("kubectl exec deployment/own -- echo ok") == "ok\n")

    # A node stores the servers' changes only every five seconds.
    time.sleep(10)
    edge.plug("down")
    lab.kill(agent)
    check_image_without_server(edge, program, key, command)
    check_pages(edge, addresses, "after a restart without the server")
    edge.plug("up")

    architecture = first.run("kubectl get node edge -o jsonpath={.status.nodeInfo.architecture}")
    version = first.run("sampan --version").split()[1]
    changed = changed_binary(build)
    update = lab.work / f"sampan-{architecture}-agent"
    update.write_bytes(changed)
    first.run(f"sampan upgrade sign {update} --key {key}")
    selector = "nodeSelector: {matchLabels: {kubernetes.io/hostname: edge}}"
    spec = f"version: {version}, binary: {{file: '{lab.work}/sampan-{{arch}}'}}, minReady: 2s, {selector}"
    first.run(f'kubectl apply -f - <<<"{{apiVersion: sampan.dev/v1, kind: Plan, metadata: {{name: edge}}, spec: {{{spec}}}}}"')
    first.wait("kubectl get plan edge", "Complete")
    programs = [process / "exe" for process in Path("/proc").glob("[0-9]*")]
    check("a Plan has started the build for agents", any(exe.exists() and exe.read_bytes() == changed for exe in programs))
    check_pages(edge, addresses, "after the upgrade")


def main(sampan: str, build: str) -> None:
    """Runs the scenario."""
    isolate(SWITCH, "--pid", "--fork", "--mount-proc", "--kill-child")
    with Lab("agent-build", sampan) as lab:
        scenario(lab, Path(build))


if __name__ == "__main__":
    main(*sys.argv[1:])

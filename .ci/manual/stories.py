"""For each page that is run: what its reader has at the start, and what its prose tells the reader to do.

    stories.py SAMPAN PAGE
    stories.py --list

A tutorial is run as a whole. Of a guide, the commands before its first section are run, and all blocks `console`.
"""

import os
import re
import shutil
import sys
from collections.abc import Callable
from pathlib import Path

from harness import check, isolate
from lab import PATIENCE, SWITCH, Lab, Machine, Reader
from pages import DOCS

CLONE = DOCS.parent


def guide(machine: Machine) -> Reader:
    """A reader of the guide that the lab is named after."""
    reader = Reader(machine, machine.lab.title)
    reader.steps = [step for step in reader.steps if step.is_shown]
    return reader


def first_machine(lab: Lab) -> Machine:
    """A machine whose kubectl uses the server that will run there."""
    machine = lab.machine("first")
    machine.run("export KUBECONFIG=/etc/sampan/sampan.yaml")
    return machine


def server(lab: Lab, options: str = "") -> Machine:
    """A machine with a running server."""
    machine = first_machine(lab)
    machine.start(f"sudo sampan server {options}")
    machine.wait("kubectl get serviceaccount default && sampan health")
    return machine


def token(machine: Machine, options: str = "") -> str:
    """A new token for agents."""
    return machine.run(f"sudo sampan token create {options}").split()[-1]


def join(first: Machine, name: str, options: str = "", token_options: str = "") -> Machine:
    """A machine with an agent that has joined."""
    machine = first.lab.machine(name)
    machine.start(f"sudo sampan agent --server https://{first.address}:6443 --token {token(first, token_options)} {options}")
    first.wait(f"kubectl wait --for=condition=Ready node/{name}")
    return machine


def on_empty_machine(lab: Lab) -> None:
    """A guide that starts its server itself."""
    guide(first_machine(lab)).finish()


def on_server(lab: Lab) -> None:
    """A guide that needs only a cluster."""
    guide(server(lab)).finish()


def with_web(lab: Lab) -> None:
    """A guide that goes on from the first commands of applications.md."""
    first = server(lab)
    Reader(first, "applications").read_through("kubectl get pods")
    guide(first).finish()


def with_new_agent(lab: Lab) -> None:
    """A guide that joins the machine shop-17."""
    reader = guide(server(lab))
    lab.machine("shop-17")
    reader.values["TOKEN"] = token(reader.machine)
    reader.finish()


def images(lab: Lab) -> None:
    """The reader has built a module."""
    first = server(lab)
    shutil.copy(CLONE / "modules/dist/hello-http.wasm", first.home / "app.wasm")
    guide(first).finish()


def messages(lab: Lab) -> None:
    """The reader has Mosquitto."""
    first = lab.machine("first")
    first.start("mosquitto")
    guide(first).finish()


def devices(lab: Lab) -> None:
    """The lab has no serial port, so another device stands in."""
    reader = guide(first_machine(lab))
    reader.values["/dev/ttyUSB0"] = "/dev/null"
    reader.finish()


def linux_containers(lab: Lab) -> None:
    """The reader has installed containerd."""
    first = first_machine(lab)
    first.run("rm -rf /etc/containerd /etc/cni")
    first.start("containerd")
    first.wait("test -S /run/containerd/containerd.sock")
    guide(first).finish()


def cluster(lab: Lab) -> None:
    """Two machines without sampan."""
    first = first_machine(lab)
    lab.machine("second")
    guide(first).finish()


def network(lab: Lab) -> None:
    """The cluster of cluster.md."""
    first = server(lab)
    join(first, "second")
    guide(first).finish()


def redundancy(lab: Lab) -> None:
    """The section on high availability of cluster.md: three machines with the same configuration file."""
    reader = Reader(first_machine(lab), "cluster")
    commands = [step.command for step in reader.steps]
    start = next(index for index, command in enumerate(commands) if "config.yaml" in command)
    reader.steps = reader.steps[start:]
    for name in ("second", "third"):
        lab.machine(name).run(reader.steps[0].command)
    reader.read_through("curl")


def offline(lab: Lab) -> None:
    """The site of sites.md, whose uplink the reader unplugs."""
    first = server(lab)
    shop = join(first, "shop-17", token_options="--site shop-17")
    reader = guide(first)
    reader.read_through("kubectl get delegations")
    shop.wait("sudo sampan get pods -A", r"till-\S+ +1/1")
    shop.plug("down")
    reader.finish()


def proxies(lab: Lab) -> None:
    """Only the proxy can resolve the server's name."""
    first = server(lab, "--https-listen-port 443 --ingress-https-port 0")
    shop = lab.machine("shop-17")
    proxy = lab.machine("proxy")
    add_host(shop, proxy, "proxy.example")
    add_host(proxy, first, "fleet.example")
    (proxy.home / "proxy.conf").write_text("Port 3128\nConnectPort 443\nBasicAuth USER PASSWORD\n")
    proxy.start("tinyproxy -d -c proxy.conf")
    shop.run(f"ip route add unreachable {first.address}")
    reader = guide(first)
    reader.values["TOKEN"] = token(first)
    reader.finish()


def add_host(machine: Machine, host: Machine, name: str) -> None:
    """Lets `machine` resolve a name of `host`."""
    machine.run(f"echo {host.address} {name} >>/etc/hosts")


def meter_to_database(lab: Lab) -> None:
    """MODULE=FILE.wasm runs that module instead of the built-in image sampan/forward."""
    gateway = lab.machine("gateway")
    reader = Reader(gateway, "meter-to-database")
    reader.skip("apt install")
    # Its default directories are in the account's home, whatever HOME says, and would outlive the run.
    places = "INFLUXDB_META_DIR=$HOME/influx/meta INFLUXDB_DATA_DIR=$HOME/influx/data INFLUXDB_DATA_WAL_DIR=$HOME/influx/wal"
    gateway.start(f"env {places} INFLUXDB_REPORTING_DISABLED=true INFLUXDB_HTTP_LOG_ENABLED=false influxd -config /dev/null")
    reader.read_through("sampan dev")
    if module := os.environ.get("MODULE"):
        gateway.run(f"sampan image import test/forward:v1 {module}")
        reader.values["image: sampan/forward"] = "image: test/forward:v1"
    reader.finish()


def service_address(reader: Reader, service: str) -> str:
    """The address that the running `sampan dev` has printed for a Service."""
    pattern = re.compile(rf"^ +{service} +http://([\d.]+):", re.MULTILINE)
    return reader.lab.wait(f"the address of {service}", lambda: pattern.search(reader.lab.log(reader.running)), PATIENCE)[1]


def tutorial(lab: Lab) -> None:
    """The first tutorial without privileges, and then the second, which needs its module."""
    first = lab.machine("first")
    first.wrapper = ["setpriv", "--bounding-set=-all", "--inh-caps=-all"]
    reader = Reader(first, "tutorial")
    reader.skip("cargo build")
    reader.read_through("sampan dev --watch web.yaml")
    address = service_address(reader, "web")
    reader.values["127.43.35.228"] = address
    reader.read_through("sampan get pods")
    first.run("sed -i 's/value: Hello/value: Ahoy/' web.yaml")
    first.wait(f"curl http://{address}:8080/", "Ahoy from WebAssembly")
    reader.interrupt(reader.running)

    reader.skip("rustup target add")
    reader.read_through("sampan dev --watch .")
    address = service_address(reader, "greeter")
    reader.values["ADDRESS"] = address
    reader.read_through("curl")
    first.run("sed -i 's/from Rust/from the edge/' src/main.rs")
    first.wait(f"curl http://{address}:8080/", "from the edge")
    reader.interrupt(reader.running)
    reader.finish()

    first.wrapper = []
    tutorial_cluster(first)


def tutorial_cluster(first: Machine) -> None:
    """Every machine of the lab has the program, so the steps that build and copy it are left out."""
    lab = first.lab
    second = lab.machine("second")
    reader = Reader(first, "tutorial-cluster")
    reader.skip("cargo build")
    reader.skip("sudo install")
    reader.read_through("sampan server")
    server_process = reader.running
    reader.values["TOKEN"] = lab.wait("a token", lambda: re.search(r"sampan agent .*--token (\S+)", lab.log(server_process)))[1]
    reader.skip("scp")
    reader.skip("sudo install")
    reader.machine = second
    reader.read_through("sampan agent")
    reader.machine = first
    reader.read_to("sudo rm")
    reader.interrupt(server_process)
    check("the node serves without its server", "Ahoy" in first.run(f"curl http://{second.address}/world"))
    reader.interrupt(reader.running)
    on_both = reader.steps.pop(0).command
    first.run(on_both)
    second.run(on_both)
    reader.finish()


def tutorial_fleet(lab: Lab) -> None:
    """Three gateways boot from the image that the page makes."""
    first = lab.machine("first")
    add_host(first, first, "fleet.example.com")
    first.run(f"ln -s {CLONE}/examples .; mkdir /mnt/image")
    reader = Reader(first, "tutorial-fleet")
    reader.read_through("sampan install agent")
    gateways = {site: boot_gateway(reader, site) for site in ("graz", "lisbon", "oslo")}
    reader.values["GATEWAY"] = gateways["graz"].address

    def await_version(site: str, version: int) -> None:
        gateways[site].wait(f"curl -m 5 http://{gateways[site].address}/", f"in {site}, version {version},")

    # A reader is slower than the gateways. The first wave would pass a canary that is still joining.
    reader.read_to("kubectl get sites")
    for site in gateways:
        first.wait(f"kubectl get site {site}", "Online")
    reader.read_through("curl")
    # The Release may be ready before its last site is.
    first.wait("kubectl get siterelease shop -n site-lisbon", "version 1 is ready")
    gateways["lisbon"].plug("down")
    first.wait("kubectl get site lisbon", "Offline")
    reader.read_through("--watch")
    for site, version in (("graz", 2), ("oslo", 2), ("lisbon", 1)):
        await_version(site, version)
    reader.interrupt(reader.running)

    reader.read_through("--watch")
    lab.wait("the Release to stop", lambda: "Stopped" in lab.log(reader.running), PATIENCE)
    reader.interrupt(reader.running)
    reader.finish()
    gateways["lisbon"].plug("up")
    for site in gateways:
        await_version(site, 2)


def boot_gateway(reader: Reader, site: str) -> Machine:
    """Switches a gateway on, and gives the reader its name in place of the one that the page approves for the site."""
    first = reader.machine
    gateway = reader.lab.machine(f"gateway-{site}", first.root / "mnt/image")
    add_host(gateway, first, "fleet.example.com")
    gateway.start("systemctl restart sampan")
    # That command ends when the agent has joined, which is no failure.
    reader.lab.processes.popitem()
    approval = next(step.command for step in reader.steps if step.command.endswith(f"--site {site}"))
    reader.values[approval.split()[-3]] = first.wait("sudo sampan node pending", rf"^(gateway-{site}-\w+)")
    return gateway


def tutorial_application(lab: Lab) -> None:
    """A laptop and two devices. The lab has no SSH."""
    laptop, first, second = (lab.machine(name) for name in ("laptop", "first", "second"))
    for device in (first, second):
        device.limit_memory("128M")
    laptop.run(f"ln -s {CLONE} sampan")
    reader = Reader(laptop, "tutorial-application")
    reader.values |= {"scp ": "cp ", " first:": f" {first.home}"}
    reader.read_through("sampan dev --watch")
    reader.values |= {"BROKER": laptop.address, "INGRESS": laptop.address}
    reader.read_through("/api/readings")
    reader.interrupt(reader.running)
    reader.read_through("snapshot passphrase")
    first.plug("down")
    shutil.copy(first.root / "mnt/cold-store.snap", second.root / "mnt")
    shutil.copy(first.home / "passphrase", second.home)
    reader.finish()


STORIES: dict[str, Callable[[Lab], None]] = {
    "tutorial": tutorial,
    "tutorial-application": tutorial_application,
    "tutorial-fleet": tutorial_fleet,
    "meter-to-database": meter_to_database,
    "messages": messages,
    "applications": on_server,
    "images": images,
    "ingress": with_web,
    "pods": on_server,
    "debugging": with_web,
    "devices": devices,
    "linux-containers": linux_containers,
    "appliances": on_empty_machine,
    "cluster": cluster,
    "sites": with_new_agent,
    "network": network,
    "redundancy": redundancy,
    "unattended": on_server,
    "links": with_new_agent,
    "offline": offline,
    "proxies": proxies,
}


def main(arguments: list[str]) -> None:
    """Runs one page."""
    if arguments == ["--list"]:
        print(*STORIES, sep="\n")
        return
    sampan, page = arguments
    if page not in STORIES:
        sys.exit(f"{Path(__file__).name} has no story for the page {page}")
    isolate(SWITCH, "--pid", "--fork", "--mount-proc", "--kill-child")
    with Lab(page, sampan) as lab:
        STORIES[page](lab)


if __name__ == "__main__":
    main(sys.argv[1:])

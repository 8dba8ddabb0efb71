"""All combinations of a client, a way, a destination pod, a protocol and a network policy, against a model of what Kubernetes
and the manual promise. The destinations run on the node `second`; `outside` is a third machine with a link to each node."""

import collections
import concurrent.futures
import itertools
import subprocess
import sys
import time

from checks import check, eventually
from linux.images import HERE, SERVER
from linux.machines import ADDRESSES, ENTER
from linux.tools import container, create, kubectl, ready, script, server

HOME, AWAY = "second", "first"
TOOLBOX, HANDLER, GUEST = "sampan/toolbox", "sampan/hello-http", "sampan/testguest"
GATEWAY_API = "gateway.networking.k8s.io"

# `kind` is linux, wasm, host (WebAssembly in the host's network), machine or outside.
Who = collections.namedtuple("Who", "kind node")
# `node` is the one whose address the client uses, if it uses any.
Way = collections.namedtuple("Way", "name node")
Case = collections.namedtuple("Case", "who way destination protocol")

CLIENTS = [*(Who(kind, node) for kind in ("linux", "wasm", "host", "machine") for node in ADDRESSES), Who("outside", None)]
WAYS = [
    Way("pod address", None),
    Way("cluster IP", None),
    Way("host port", HOME),
    Way("local node port", HOME),
    *(Way(name, node) for name in ("node port", "load balancer", "ingress", "gateway") for node in ADDRESSES),
]
# Each listens at port 8080 and at another. `mixed` is a handler beside a Linux container.
DESTINATIONS = {"linux": ["TCP", "UDP"], "command": ["TCP", "UDP"], "handler": ["TCP"], "mixed": ["TCP"]}


def peers(app):
    return {"podSelector": {"matchLabels": {"app": app}}}


def ingress(*rules):
    return {"podSelector": {"matchExpressions": [{"key": "app", "operator": "In", "values": [*DESTINATIONS]}]}, "ingress": rules}


def egress(*rules):
    return {**peers("client"), "policyTypes": ["Egress"], "egress": rules}


def only_port(port):
    return ingress({"ports": [{"port": port, "protocol": protocol} for protocol in ("TCP", "UDP")]})


RULES = {
    "no policy": None,
    "deny ingress": ingress(),
    "from clients": ingress({"from": [peers("client")]}),
    "from outside": ingress({"from": [{"ipBlock": {"cidr": "198.51.100.0/24"}}]}),
    "from nodes": ingress({"from": [{"ipBlock": {"cidr": "192.0.2.0/24"}}]}),
    "only its port": only_port(8080),
    "only another port": only_port(8443),
    "only TCP": ingress({"ports": [{"protocol": "TCP"}]}),
    "deny egress": egress(),
    "egress to pods": egress({"to": [{"podSelector": {}}]}),
}


def exists(case):
    who, way, _, protocol = case
    if protocol == "UDP" and way.name in ("ingress", "gateway"):
        return False
    return (who.kind, way.name) != ("outside", "cluster IP")


def model(case, rule):
    """Whether the client must get a response; `None` where that depends on the address that a node uses."""
    who, way, _, protocol = case
    is_pod, is_proxied = who.kind in ("linux", "wasm"), way.name in ("ingress", "gateway")
    leaves_cluster = is_proxied or way.node not in (None, who.node)
    if is_pod and (rule == "deny egress" or (rule == "egress to pods" and leaves_cluster)):
        return False
    # An ingress is a client of its own, and a pod has its node's address at another machine.
    seen = who
    if is_proxied:
        seen = Who("machine", way.node)
    elif who.kind == "host" or (is_pod and leaves_cluster):
        seen = Who("machine", who.node)
    allowed = {
        "deny ingress": False,
        "from clients": seen.kind in ("linux", "wasm"),
        "from outside": seen.kind == "outside",
        "from nodes": seen.kind == "machine",
        "only another port": False,
        "only TCP": protocol == "TCP",
    }.get(rule, True)
    if seen == Who("machine", HOME):
        # A pod's own node always reaches it, unless it goes by way of another.
        return allowed or way.node != AWAY
    has_node_address = seen.kind == "machine" or (seen, protocol) == (Who("wasm", AWAY), "UDP")
    if way.name == "pod address" and allowed and has_node_address and rule in ("from nodes", "from clients"):
        return None
    return allowed


# Reads lines of a number, a protocol, an address, a port and a host name; prints the numbers of those that respond.
PROBE = """
import socket, sys, threading
def probe(number, protocol, address, port, host):
    with socket.socket(type=socket.SOCK_DGRAM if protocol == "UDP" else socket.SOCK_STREAM) as client:
        client.settimeout(3)
        try:
            client.connect((address, int(port)))
            client.send(f"GET / HTTP/1.0\\r\\nHost: {host}\\r\\n\\r\\n".encode())
            response = client.recv(100)
        except OSError:
            return
        if protocol == "UDP" or response[9:12] == b"200":
            sys.stdout.write(number + "\\n")
threads = [threading.Thread(target=probe, args=line.split()) for line in sys.stdin]
[thread.start() for thread in threads]
[thread.join() for thread in threads]
"""
WASM_PROBE = {
    "TCP": "(wget -qO /dev/null -T 3 -t 1 --header 'Host: {4}' http://{2}:{3}/ && echo {0}) 2>/dev/null &",
    "UDP": "(echo hello | nc -u -w 3 {2} {3} | grep -q . && echo {0}) 2>/dev/null &",
}


def ask(test, who, probes):
    """The numbers of the probes that get a response."""
    name, lines = f"{who.kind}-{who.node}", "".join(" ".join(map(str, probe)) + "\n" for probe in probes)
    if who.kind in ("wasm", "host"):
        text = "\n".join([*(WASM_PROBE[probe[1]].format(*probe) for probe in probes), "wait"])
        output = kubectl(test, "exec", name, "--", "sh", "-c", text)
    elif who.kind == "linux":
        output = kubectl(test, "exec", "-i", name, "--", "python3", "-S", "-c", PROBE, stdin=lines)
    else:
        enter = ENTER[who.node] if who.node else ["nsenter", "--net=/run/netns/outside"]
        output = subprocess.check_output([*enter, sys.executable, "-S", "-c", PROBE], input=lines, text=True)
    return {int(number) for number in output.split()}


def responding(test, targets, cases):
    """Those of the cases that get a response."""

    def of_client(who):
        own = [case for case in cases if case.who == who]
        probes = [(number, case.protocol, *targets[case.way, case.destination]) for number, case in enumerate(own)]
        return [own[number] for number in ask(test, who, probes)] if own else []

    with concurrent.futures.ThreadPoolExecutor(3) as pool:
        return {*itertools.chain(*pool.map(of_client, CLIENTS))}


def connect_outside(test):
    """Adds the third machine. It routes each node's address, and the pods' range, over the link to their node."""
    pods = test.kind("v1", "Node").get(HOME)["spec"]["podCIDR"]
    steps = ["ip netns add outside"]
    for node, base in (AWAY, 0), (HOME, 4):
        own = " ".join([*ENTER[node], "ip"])
        steps += [
            f"{own} link add outside up type veth peer name {node} netns outside",
            f"{own} address add 198.51.100.{base + 1}/30 dev outside",
            f"ip -n outside address add 198.51.100.{base + 2}/30 dev {node}",
            f"ip -n outside link set {node} up",
            f"ip -n outside route add {ADDRESSES[node]} via 198.51.100.{base + 1}",
        ]
    subprocess.run(["sh", "-ec", "\n".join([*steps, f"ip -n outside route add {pods} via 198.51.100.5"])], check=True)


def install_gateway_api(test):
    definitions = test.kind("apiextensions.k8s.io/v1", "CustomResourceDefinition")
    for kind, plural in (
        ("GatewayClass", "gatewayclasses"),
        ("Gateway", "gateways"),
        ("HTTPRoute", "httproutes"),
        ("ReferenceGrant", "referencegrants"),
    ):
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        version = {"name": "v1beta1" if kind == "ReferenceGrant" else "v1", "served": True, "storage": True, "schema": schema}
        spec = {
            "group": GATEWAY_API,
            "scope": "Cluster" if kind == "GatewayClass" else "Namespaced",
            "names": {"kind": kind, "plural": plural},
            "versions": [{**version, "subresources": {"status": {}}}],
        }
        metadata = {"name": f"{plural}.{GATEWAY_API}", "annotations": {"api-approved.kubernetes.io": "unapproved, for a test"}}
        definitions.create({"metadata": metadata, "spec": spec})
    eventually(lambda: "sampan" in kubectl(test, "get", "gatewayclasses"), "the class of gateways")
    spec = {"gatewayClassName": "sampan", "listeners": [{"name": "http", "port": 80, "protocol": "HTTP"}]}
    test.kind(f"{GATEWAY_API}/v1", "Gateway").create({"metadata": {"name": "all"}, "spec": spec})


def containers(name, host_port):
    ports = [{"containerPort": 8080, "hostPort": host_port}, {"containerPort": 8443}]
    udp = {**ports[0], "protocol": "UDP"}
    if name == "linux":
        return [server(ports=[*ports, udp])]
    if name == "command":
        web = script("echo hello >/tmp/index.html; httpd -p 8443 -h /tmp; httpd -f -p 8080 -h /tmp", image=TOOLBOX, ports=ports)
        return [web, container(GUEST, "udp", args=["udp-echo", "0.0.0.0:8080"], ports=[udp], imagePullPolicy="Never")]
    return [container(HANDLER, ports=ports), *([container(name="beside")] if name == "mixed" else [])]


def expose(test, name, number):
    """Opens all ways to a destination; returns the address, port and host name of each."""
    services, backend = test.kind("v1", "Service"), {"name": name, "port": 7000 + number}

    def add_service(service, node_port, **spec):
        port = {"port": backend["port"], "targetPort": 8080, "nodePort": node_port}
        ports = [{**port, "name": protocol.lower(), "protocol": protocol} for protocol in DESTINATIONS[name]]
        return services.create({"metadata": {"name": service}, "spec": {"selector": {"app": name}, "ports": ports, **spec}})

    cluster_ip = add_service(name, 30000 + number, type="LoadBalancer")["spec"]["clusterIP"]
    add_service(f"{name}-local", 30100 + number, type="NodePort", externalTrafficPolicy="Local")
    kubectl(test, "create", "ingress", name, f"--rule=ingress.{name}/*={name}:{backend['port']}")
    route = {"parentRefs": [{"name": "all"}], "hostnames": [f"gateway.{name}"], "rules": [{"backendRefs": [backend]}]}
    test.kind(f"{GATEWAY_API}/v1", "HTTPRoute").create({"metadata": {"name": name}, "spec": route})
    ports = {"host port": 9000, "node port": 30000, "local node port": 30100, "load balancer": 7000}
    direct = {"pod address": (ready(test, name)["status"]["podIP"], 8080), "cluster IP": (cluster_ip, backend["port"])}

    def target(way):
        return direct.get(way.name) or (ADDRESSES[way.node], ports[way.name] + number if way.name in ports else 80)

    return {(way, name): (*target(way), f"{way.name.split()[0]}.{name}") for way in WAYS}


def set_up(test):
    connect_outside(test)
    install_gateway_api(test)
    module = HERE / "../../../modules/dist/testguest.wasm"
    test.world.admin("second", "image", "import", GUEST, module)
    for number, name in enumerate(DESTINATIONS):
        create(test, name, *containers(name, 9000 + number), node=HOME)
    pods = [who for who in CLIENTS if who.kind in ("linux", "wasm", "host")]
    for kind, node in pods:
        waiting = script("sleep 86400", image=SERVER if kind == "linux" else TOOLBOX)
        create(test, f"{kind}-{node}", waiting, app="client", node=node, hostNetwork=kind == "host")
    # A debug build compiles the toolbox for minutes.
    eventually(lambda: kubectl(test, "wait", "--for=condition=Ready", "pods", "--all", "--timeout=20s"), "all pods", 900)
    return dict(item for number, name in enumerate(DESTINATIONS) for item in expose(test, name, number).items())


def differences(test, targets, expected):
    """The cases that differ from the model after the nodes have had time to apply a policy."""
    wrong, end = [*expected], time.monotonic() + 60
    while wrong and time.monotonic() < end:
        found = responding(test, targets, wrong)
        wrong = [case for case in wrong if (case in found) != expected[case]]
    # Some refusals may have been those of the previous policy.
    return {*wrong, *responding(test, targets, [case for case in expected if not expected[case]])}


@check("network policies hold for every client, by every way, to every kind of pod", alone=True, slow=True)
def policies(test):
    targets, resource, failures = set_up(test), test.kind("networking.k8s.io/v1", "NetworkPolicy"), []
    cases = [
        Case(who, way, name, protocol)
        for who in CLIENTS
        for way in WAYS
        for name in DESTINATIONS
        for protocol in DESTINATIONS[name]
    ]
    for rule, spec in RULES.items():
        if spec and resource.exists("rule"):
            resource.change("rule", lambda policy, spec=spec: policy.update(spec=spec))
        elif spec:
            resource.create({"metadata": {"name": "rule"}, "spec": spec})
        expected = {case: model(case, rule) for case in cases if exists(case) and model(case, rule) is not None}
        wrong = differences(test, targets, expected)
        print(f"        {rule}: {len(expected)} cases, {sum(expected.values())} allowed, {len(wrong)} wrong", flush=True)
        for case in sorted(wrong, key=str):
            who, way = (" ".join(filter(None, pair)) for pair in case[:2])
            result = "refused" if expected[case] else "LET THROUGH"
            print(f"          {result}: {who}, by {way}, to {case.destination}/{case.protocol}", flush=True)
        failures += [rule] if wrong else []
    assert not failures, f"connections differ from the model with: {', '.join(failures)}"

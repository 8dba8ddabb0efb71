"""Addresses, Services, DNS and host ports of Linux pods on two nodes."""

import ipaddress

from checks import check, equal, eventually
from linux.images import SERVER
from linux.machines import ADDRESSES
from linux.tools import becomes, create, get, lines, ready, script, server, service, sh, start, until


def two_servers(test, **spec):
    """Starts a pod of the application `web` on each node, named as the node; returns their addresses."""
    for node in ADDRESSES:
        create(test, node, server(), app="web", node=node, hostname=node, **spec)
    return {node: ready(test, node)["status"]["podIP"] for node in ADDRESSES}


def udp(test, pod, host, port):
    return sh(test, pod, f"python3 -S /server.py --udp {host} {port}")


def answers(test, target):
    """The pods that answer eight requests of the pod `first`."""
    return set(sh(test, "first", f"for i in $(seq 8); do timeout 10 wget -qO- {target} || exit; echo; done").split())


@check("pods and nodes reach pods by TCP and UDP, and addresses are kept")
def pods(test):
    addresses = two_servers(test)
    start(test, "host", script("sleep 600", image=SERVER), hostNetwork=True, node="second")
    for client in "first", "host":
        for name, address in addresses.items():
            becomes(lambda: sh(test, client, f"timeout 10 wget -qO- {address}:8080"), name)
            becomes(lambda: udp(test, client, address, 8080), name)
    equal(sh(test, "first", f"wget -qO- {addresses['second']}:8080/client"), addresses["first"])
    service(test, "web")
    for kind, name in ("Pod", "second:8080"), ("Pod", "http:first:8080"), ("Service", "web:main"):
        for method in "GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS":
            becomes(lambda: test.client.call(method, test.kind("v1", kind).path(name, "proxy/method")).body.decode(), method)
    proxy = test.kind("v1", "Pod").path("first:8080", "proxy")
    equal([test.client.call(method, proxy).code for method in ("GET", "POST")], [301, 200])
    page = test.client.call("GET", f"{proxy}/page")
    equal((page.body.decode(), page.headers["Location"]), (f'<a href="{proxy}/a" title="/b"><img src="//c">', f"{proxy}/a"))


@check("Services balance, keep sessions, serve several ports and protocols, and change their type")
def services(test):
    ports = [{"name": name, "port": port, "targetPort": 8080, "protocol": protocol} for name, port, protocol in (("a", 80, "TCP"), ("b", 81, "TCP"), ("c", 80, "UDP"))]
    spec, resource = service(test, "web", ports=ports, type="NodePort"), test.kind("v1", "Service")
    two_servers(test)
    equal(sh(test, "first", "echo $WEB_SERVICE_HOST $WEB_SERVICE_PORT_B"), f"{spec['clusterIP']} 81")
    eventually(lambda: udp(test, "second", "web", 80) in ADDRESSES, "an answer by UDP")
    for affinity, count in ("None", 2), ("ClientIP", 1), ("None", 2):
        resource.patch("web", {"spec": {"sessionAffinity": affinity}})
        for target in "web", "web:81", f"{ADDRESSES['second']}:{spec['ports'][0]['nodePort']}":
            becomes(lambda: len(answers(test, target)), count)
    test.kind("v1", "Pod").patch("first", {"metadata": {"labels": {"app": "other"}}})
    service(test, "other")
    for kind in "ClusterIP", "NodePort":
        resource.patch("web", {"spec": {"type": "ExternalName", "externalName": f"other.{test.namespace}.svc.cluster.local"}})
        becomes(lambda: answers(test, "web"), {"first"})
        resource.patch("web", {"spec": {"type": kind, "externalName": None}})
        becomes(lambda: answers(test, "web"), {"second"})


@check("a Service without a selector uses the endpoints of several slices")
def slices(test):
    service(test, "web", selector={})
    for name, address in two_servers(test).items():
        metadata = {"name": name, "labels": {"kubernetes.io/service-name": "web"}}
        content = {"addressType": "IPv4", "endpoints": [{"addresses": [address]}], "ports": [{"name": "main", "port": 8080}]}
        test.kind("discovery.k8s.io/v1", "EndpointSlice").create({"metadata": metadata, **content})
    becomes(lambda: answers(test, "web"), {*ADDRESSES})


@check("DNS has Services, pods and ports under full and partial names")
def names(test):
    service(test, "sub", app="web", clusterIP="None")
    address, domain = service(test, "web")["clusterIP"], f"{test.namespace}.svc.cluster.local"
    second = two_servers(test, subdomain="sub")["second"]
    for kind, name, wanted in (
        ("a", "kubernetes.default.svc.cluster.local", "10.43.0.1"),
        ("a", f"sub.{domain}", second),
        ("a", f"{second.replace('.', '-')}.{test.namespace}.pod.cluster.local", second),
        ("srv", f"_main._tcp.sub.{domain}", f"8080 second.sub.{domain}"),
        ("ptr", ipaddress.ip_address(address).reverse_pointer, f"web.{domain}"),
    ):
        eventually(lambda: wanted in sh(test, "first", f"nslookup -type={kind} {name}"), name)
    for name in "second.sub", f"second.sub.{test.namespace}", f"second.sub.{test.namespace}.svc":
        equal(sh(test, "first", f"wget -qO- {name}:8080; RES_OPTIONS=use-vc wget -qO- {name}:8080"), "second" * 2)


@check("the node writes a pod's hosts file, resolver settings and host name")
def files(test):
    dns = {"dnsPolicy": "None", "dnsConfig": {"nameservers": ["192.0.2.1"], "searches": ["own.example"]}}
    spec = {"hostAliases": [{"ip": "192.0.2.2", "hostnames": ["a", "b"]}], "subdomain": "s", "setHostnameAsFQDN": True}
    found = lines(test, "p", script("cat /etc/hosts /etc/resolv.conf; hostname"), **dns, **spec)
    wanted = {"# Kubernetes-managed hosts file.", "192.0.2.2 a b", "nameserver 192.0.2.1", "search own.example"}
    assert {*wanted, f"p.s.{test.namespace}.svc.cluster.local"} <= {*found}, found


@check("pods share a host port if its address or protocol differs")
def host_ports(test):
    node = ADDRESSES["first"]
    for name, address, protocol in ("a", "127.0.0.1", "TCP"), ("b", node, "TCP"), ("c", node, "UDP"), ("d", "0.0.0.0", "TCP"):
        ports = [{"containerPort": 8080, "hostPort": 5432, "hostIP": address, "protocol": protocol}]
        (create if name == "d" else start)(test, name, server(ports=ports), node="first")
    becomes(lambda: [get("127.0.0.1", 5432), get(node, 5432), udp(test, "a", node, 5432)], ["a", "b", "c"])
    until(test, "d", lambda status: "free ports" in str(status), "it waits")

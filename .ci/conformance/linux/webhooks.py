"""Webhooks and an aggregated API that a Linux pod on the other node serves."""

import base64
import subprocess

from checks import check, equal, eventually, refused
from linux.tools import becomes, kubectl, server, service, start, template
from parts import definition


def deploy(test):
    """Starts the server; returns a function from a webhook's name to its `clientConfig`."""
    key, certificate = (test.world.work / f"{test.unique}.{end}" for end in ("key", "crt"))
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=hook -addext basicConstraints=CA:FALSE"
    names = f"subjectAltName=DNS:hook.{test.namespace}.svc"
    subprocess.run([*command.split(), "-addext", names, "-keyout", key, "-out", certificate], check=True, capture_output=True)
    kubectl(test, "create", "secret", "tls", "tls", f"--key={key}", f"--cert={certificate}")
    service(test, "hook", 443, 8443)
    start(test, "hook", server(mounts={"tls": "/tls"}), volumes=[{"name": "tls", "secret": {"secretName": "tls"}}], node="second")
    equal(test.client.call("GET", test.kind("v1", "Pod").path("https:hook:8443", "proxy/")).body, b"hook")
    bundle = base64.b64encode(certificate.read_bytes()).decode()
    return lambda name: {"caBundle": bundle, "service": {"namespace": test.namespace, "name": "hook", "path": f"/hook/{name}"}}


def register(test, api_version, kind, value):
    resource = test.kind(api_version, kind)
    resource.create(value)
    test.after.append(lambda: resource.delete(value["metadata"]["name"]))


@check("admission webhooks refuse, change and time out for the objects that their conditions match")
def admission(test):
    config, group = deploy(test), f"{test.unique}.example.com"
    register(test, "apiextensions.k8s.io/v1", "CustomResourceDefinition", definition(group, "boats", "Boat", scope="Namespaced"))

    def hook(name, path, **more):
        resources = ["configmaps", "pods", "pods/attach", "boats"]
        return {
            "name": f"{name}.example.com",
            "clientConfig": config(path),
            "rules": [{"operations": ["CREATE", "CONNECT"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": resources}],
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": test.namespace}},
            "matchConditions": [{"name": "name", "expression": f"request.name == '{name}'"}],
            **{"sideEffects": "None", "admissionReviewVersions": ["v1"], **more},
        }

    slow = [hook("slow", "slow", timeoutSeconds=1), hook("ignored", "slow", timeoutSeconds=1, failurePolicy="Ignore")]
    for kind, hooks in ("Mutating", [hook("changed", "mutate")]), ("Validating", [hook("denied", "deny"), hook("hook", "deny"), *slow]):
        register(test, "admissionregistration.k8s.io/v1", f"{kind}WebhookConfiguration", {"metadata": {"name": test.unique}, "webhooks": hooks})
    maps, pods = test.kind("v1", "ConfigMap"), test.kind("v1", "Pod")
    for resource, rest in (maps, {}), (eventually(lambda: test.kind(f"{group}/v1", "Boat"), "the kind"), {}), (pods, template("p")):

        def send(name):
            return resource.create({**rest, "metadata": {"name": name}}, dryRun="All")

        eventually(lambda: refused(None, lambda: send("denied"), "the webhook says no"), "the refusal")
        becomes(lambda: send("changed")["metadata"].get("annotations"), {"mutated": "yes"})
        refused(500, lambda: send("slow"), "slow.example.com")
        assert not send("ignored")["metadata"].get("annotations")
    equal(send("changed")["spec"]["initContainers"][0]["terminationMessagePolicy"], "File")
    refused(None, lambda: test.client.call("POST", pods.path("hook", "attach"), {"stdout": "true"}), "the webhook says no")


@check("a webhook converts custom objects, and an aggregated API learns the user", alone=True)
def extensions(test):
    config, group = deploy(test)("convert"), f"{test.unique}.example.com"
    value = definition(group, "boats", "Boat", ("v1", "v2"))
    value["spec"]["conversion"] = {"strategy": "Webhook", "webhook": {"clientConfig": config, "conversionReviewVersions": ["v1"]}}
    register(test, "apiextensions.k8s.io/v1", "CustomResourceDefinition", value)
    eventually(lambda: test.kind(f"{group}/v1", "Boat").create({"metadata": {"name": "b"}}), "an object")
    becomes(lambda: [one.get("converted") for one in test.kind(f"{group}/v2", "Boat").items()], [True])
    del config["service"]["path"]
    spec = {**config, "group": f"other.{group}", "version": "v1", "groupPriorityMinimum": 100, "versionPriority": 100}
    register(test, "apiregistration.k8s.io/v1", "APIService", {"metadata": {"name": f"v1.other.{group}"}, "spec": spec})
    reader = test.client.acting_as("reader", ["system:masters"])
    becomes(lambda: reader.get(f"/apis/other.{group}/v1/boats")["user"], "reader")


@check("custom objects are listed, watched and deleted by the fields of a version that a webhook converts to", alone=True)
def selectable_fields(test):
    config, group = deploy(test)("convert"), f"{test.unique}.example.com"
    value = definition(group, "boats", "Boat", ("v1", "v2"), "Namespaced")
    value["spec"]["conversion"] = {"strategy": "Webhook", "webhook": {"clientConfig": config, "conversionReviewVersions": ["v1"]}}
    for version in value["spec"]["versions"]:
        schema = {"type": "object", "properties": {version["name"]: {"type": "string"}}}
        version.update(schema={"openAPIV3Schema": schema}, selectableFields=[{"jsonPath": "." + version["name"]}])
    register(test, "apiextensions.k8s.io/v1", "CustomResourceDefinition", value)
    old, new = (eventually(lambda: test.kind(f"{group}/{version}", "Boat"), "the kind") for version in ("v1", "v2"))
    watch = new.watch(new.list()["metadata"]["resourceVersion"], fields="v2=red")
    test.after.append(watch.close)
    for name, colour in ("a", "red"), ("b", "blue"), ("c", "red"):
        eventually(lambda: new.create({"metadata": {"name": name}, "v2": colour}), "an object")
    for found in old.items(fields="v1=red"), new.items(fields="v2=red"):
        equal([one["metadata"]["name"] for one in found], ["a", "c"])
    refused(400, lambda: old.items(fields="v2=red"))
    new.patch("a", {"v2": "blue"})
    old.patch("b", {"v1": "red"})
    new.delete_collection(fields="v2=red")
    events = [f"{one['type']} {one['object']['metadata']['name']}" for one in (watch.next() for _ in range(6))]
    # A collection's objects are deleted in any order.
    equal(events[:4] + sorted(events[4:]), ["ADDED a", "ADDED c", "DELETED a", "ADDED b", "DELETED b", "DELETED c"])
    equal(len(old.items()), 1)

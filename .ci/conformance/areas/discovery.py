"""What the server says that it has, and in which forms it answers."""

import re

from checks import check, equal, eventually, refused
from client import Refused
from parts import definition

AGGREGATED = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"
RESOURCES = {
    "v1": "namespaces",
    "admissionregistration.k8s.io/v1": "validatingwebhookconfigurations",
    "apiextensions.k8s.io/v1": "customresourcedefinitions",
    "apiregistration.k8s.io/v1": "apiservices",
    "apps/v1": "deployments",
    "authentication.k8s.io/v1": "tokenreviews",
    "authorization.k8s.io/v1": "selfsubjectaccessreviews",
    "autoscaling/v1": "horizontalpodautoscalers",
    "autoscaling/v2": "horizontalpodautoscalers",
    "batch/v1": "jobs",
    "certificates.k8s.io/v1": "certificatesigningrequests",
    "coordination.k8s.io/v1": "leases",
    "discovery.k8s.io/v1": "endpointslices",
    "events.k8s.io/v1": "events",
    "networking.k8s.io/v1": "ingresses",
    "node.k8s.io/v1": "runtimeclasses",
    "policy/v1": "poddisruptionbudgets",
    "scheduling.k8s.io/v1": "priorityclasses",
    "storage.k8s.io/v1": "csinodes",
}


@check("the version has numbers")
def version(test):
    found = test.client.get("/version")
    assert re.fullmatch(r"[0-9]+", found["major"]) and re.match(r"[0-9]+", found["minor"]), found


@check("every group's preferred version is one of its versions")
def preferred(test):
    groups = test.client.get("/apis/")["groups"]
    assert len(groups) > 15
    for name in [group["name"] for group in groups if not group["name"].endswith(".example.com")]:
        group = test.client.get(f"/apis/{name}/")
        assert group["preferredVersion"]["groupVersion"] in [v["groupVersion"] for v in group["versions"]], group


@check("each group version lists its resources")
def resources(test):
    for api_version, plural in RESOURCES.items():
        found = test.client.get(("/apis/" if "/" in api_version else "/api/") + api_version)
        equal(found["groupVersion"], api_version)
        assert plural in [resource["name"] for resource in found["resources"]], f"{api_version} has no {plural}"


def aggregated(client, accept=AGGREGATED):
    """All resources of the aggregated documents, as (group version, plural)."""
    found = set()
    for path in ("/api", "/apis"):
        answer = client.call("GET", path, headers={"Accept": accept})
        equal(answer.headers["Content-Type"], AGGREGATED, "Content-Type")
        for group in answer.json()["items"]:
            name = group["metadata"].get("name")
            for one in group["versions"]:
                api_version = f"{name}/{one['version']}" if name else one["version"]
                found |= {(api_version, resource["resource"]) for resource in one["resources"]}
    return found


@check("one document has all groups with their resources")
def all_in_one(test):
    missing = set(RESOURCES.items()) - aggregated(test.client)
    assert not missing, f"missing: {missing}"


@check("clients that also take older forms of that document get the newest")
def newest_form(test):
    older = AGGREGATED.replace("v=v2", "v=v2beta1")
    missing = set(RESOURCES.items()) - aggregated(test.client, f"{AGGREGATED},{older},application/json")
    assert not missing, f"missing: {missing}"


@check("custom resources are in that document, and leave it")
def custom(test):
    definitions = test.kind("apiextensions.k8s.io/v1", "CustomResourceDefinition")
    group = f"{test.unique}.example.com"
    made = definitions.create(definition(group, "gadgets", "Gadget", scope="Namespaced"))
    test.after.append(lambda: definitions.delete(made["metadata"]["name"]))
    eventually(lambda: (f"{group}/v1", "gadgets") in aggregated(test.client), "the custom resource is listed")
    definitions.delete(made["metadata"]["name"])
    eventually(lambda: (f"{group}/v1", "gadgets") not in aggregated(test.client), "it is listed no more")


@check("a review cannot be had as a table")
def no_table(test):
    body = b'{"apiVersion":"authorization.k8s.io/v1","kind":"SelfSubjectAccessReview","spec":{"nonResourceAttributes":{"path":"/","verb":"get"}}}'
    for version in ("v1", "v1beta1"):
        headers = {
            "Accept": f"application/json;as=Table;v={version};g=meta.k8s.io",
            "Content-Type": "application/json",
        }
        path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews"
        refused(406, lambda: test.client.call("POST", path, body=body, headers=headers))


@check("lists come as tables, in pages too")
def tables(test):
    maps = test.kind("v1", "ConfigMap")
    for number in range(4):
        maps.create({"metadata": {"name": f"m{number}", "labels": {"a": "b"}}})
    accept = "application/json;as=Table;v=v1;g=meta.k8s.io"
    page = test.client.get(maps.path(), accept, limit=2, labelSelector="a=b")
    equal(page["columnDefinitions"][0]["name"], "Name")
    equal([row["cells"][0] for row in page["rows"]], ["m0", "m1"])
    equal(len(page["rows"][0]["cells"]), len(page["columnDefinitions"]))
    rest = test.client.get(maps.path(), accept, labelSelector="a=b", **{"continue": page["metadata"]["continue"]})
    equal([row["cells"][0] for row in rest["rows"]], ["m2", "m3"])


@check("at least two nodes take pods")
def nodes(test):
    taking = [
        node
        for node in test.kind("v1", "Node").items()
        if not node["spec"].get("unschedulable")
        and not any(taint["effect"] != "PreferNoSchedule" for taint in node["spec"].get("taints", []))
    ]
    assert len(taking) >= 2, [node["metadata"]["name"] for node in taking]


@check("the API's own service has its servers' addresses")
def own_service(test):
    services = test.kind("v1", "Service", "default")
    services.get("kubernetes")
    endpoints = test.kind("v1", "Endpoints", "default").get("kubernetes")
    slices = test.kind("discovery.k8s.io/v1", "EndpointSlice", "default").items("kubernetes.io/service-name=kubernetes")
    assert endpoints["subsets"] and slices
    addresses = {one["ip"] for subset in endpoints["subsets"] for one in subset.get("addresses", [])}
    ports = {port["port"] for subset in endpoints["subsets"] for port in subset["ports"]}
    equal({address for s in slices for one in s["endpoints"] for address in one["addresses"]}, addresses)
    equal({port["port"] for s in slices for port in s["ports"]}, ports)


@check("a path that is nowhere is not found")
def nowhere(test):
    try:
        test.client.get("/apis/not-these-apps/v1")
    except Refused as refusal:
        equal(refusal.code, 404)
    else:
        raise AssertionError("found")


@check("a request by HTTP/2 may have a long selector")
def long_selector(test):
    names = ",".join(["default", *(f"namespace-{number}" for number in range(2000))])
    equal(test.kubectl("get", "namespaces", "-o", "name", "-l", f"kubernetes.io/metadata.name in ({names})"), "namespace/default\n")

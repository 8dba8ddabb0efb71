"""Namespaces: their end, their finalizers, their status."""

from checks import check, equal, eventually, refused
from client import MERGE, STRATEGIC
from parts import definition, pod


@check("what a namespace has goes with it")
def emptied(test):
    namespaces, name = test.kind("v1", "Namespace"), test.new_namespace()
    services, pods = test.kind("v1", "Service", name), test.kind("v1", "Pod", name)
    services.create({"metadata": {"name": "s"}, "spec": {"selector": {"a": "b"}, "ports": [{"port": 80}]}})
    pods.create(pod("p"))
    eventually(lambda: pods.get("p")["status"]["phase"] == "Running", "the pod runs")
    namespaces.delete(name)
    eventually(lambda: not namespaces.exists(name), "the namespace is gone")
    namespaces.create({"metadata": {"name": name}})
    refused(404, lambda: services.get("s"))
    refused(404, lambda: pods.get("p"))


@check("a namespace is patched and replaced")
def changed(test):
    namespaces, name = test.kind("v1", "Namespace"), test.new_namespace()
    namespaces.patch(name, {"metadata": {"labels": {"testLabel": "testValue"}}}, STRATEGIC)
    equal(namespaces.get(name)["metadata"]["labels"]["testLabel"], "testValue")
    updated = namespaces.change(name, lambda value: value["metadata"]["labels"].update(updated="true"))
    equal(updated["metadata"]["labels"]["updated"], "true")


@check("a namespace's status is patched and replaced")
def status(test):
    namespaces, name = test.kind("v1", "Namespace"), test.new_namespace()
    condition = {"type": "StatusPatched", "status": "True", "reason": "E2E", "message": "patched"}
    patch = {"metadata": {"annotations": {"patched": "true"}}, "status": {"conditions": [condition]}}
    patched = namespaces.patch(name, patch, MERGE, "status")
    equal(patched["metadata"]["annotations"]["patched"], "true")
    equal([one["type"] for one in patched["status"]["conditions"]], ["StatusPatched"])
    equal(patched["status"]["phase"], "Active")
    more = {"type": "StatusUpdated", "status": "True", "reason": "E2E", "message": "updated"}
    updated = namespaces.change(name, lambda value: value["status"]["conditions"].append(more), "status")
    equal([one["type"] for one in updated["status"]["conditions"]], ["StatusPatched", "StatusUpdated"])


@check("a namespace gets a finalizer, and loses it")
def finalizer(test):
    namespaces, name = test.kind("v1", "Namespace"), test.new_namespace()
    own = "e2e.example.com/fakeFinalizer"
    found = namespaces.change(name, lambda value: value["spec"]["finalizers"].append(own), "finalize")
    equal(sorted(found["spec"]["finalizers"]), [own, "kubernetes"])
    found = namespaces.change(name, lambda value: value["spec"]["finalizers"].remove(own), "finalize")
    equal(found["spec"]["finalizers"], ["kubernetes"])


def condition(test, kind):
    conditions = test.kind("v1", "Namespace").get(test.namespace)["status"].get("conditions", [])
    return next((one["message"] for one in conditions if one["type"] == kind), "")


@check("a namespace's pods are deleted before its other objects")
def pods_first(test):
    pods, maps, held = test.kind("v1", "Pod"), test.kind("v1", "ConfigMap"), pod("p")
    held["metadata"]["finalizers"] = ["example.com/held"]
    pods.create(held)
    maps.create({"metadata": {"name": "m"}})
    test.kind("v1", "Namespace").delete(test.namespace)
    eventually(lambda: condition(test, "NamespaceDeletionContentFailure"), "the controller's report")
    assert pods.get("p")["metadata"]["deletionTimestamp"] and maps.exists("m")
    pods.patch("p", {"metadata": {"finalizers": None}})
    eventually(lambda: not maps.exists("m"), "the map is gone")


@check("a namespace names the deletion that is refused, and loses its other objects")
def refused_deletion(test):
    maps, secrets = test.kind("v1", "ConfigMap"), test.kind("v1", "Secret")
    for kind in maps, secrets:
        kind.create({"metadata": {"name": "a"}})
    hooks = test.kind("admissionregistration.k8s.io/v1", "ValidatingWebhookConfiguration")
    hook = {
        "name": "gone.example.com",
        "clientConfig": {"service": {"namespace": test.namespace, "name": "gone", "path": ""}},
        "rules": [{"operations": ["DELETE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}],
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": test.namespace}},
        **{"sideEffects": "None", "admissionReviewVersions": ["v1"]},
    }
    hooks.create({"metadata": {"name": test.unique}, "webhooks": [hook]})
    eventually(lambda: refused(500, lambda: maps.delete("a", dryRun=["All"])), "the webhook is in use")
    test.kind("v1", "Namespace").delete(test.namespace)
    eventually(lambda: "gone.example.com" in condition(test, "NamespaceDeletionContentFailure"), "the cause")
    assert not secrets.exists("a")
    hooks.delete(test.unique)
    eventually(lambda: not test.kind("v1", "Namespace").exists(test.namespace), "the namespace is gone")


@check("custom objects go with their owner and their namespace in any version of their group, also in a new one")
def other_versions(test):
    group, definitions = f"{test.unique}.example.com", test.kind("apiextensions.k8s.io/v1", "CustomResourceDefinition")
    for plural, kind, versions in ("boats", "Boat", ["v1"]), ("oars", "Oar", ["v1alpha2", "v1alpha1"]):
        definitions.create(definition(group, plural, kind, versions, "Namespaced"))
        test.after.append(lambda name=f"{plural}.{group}": definitions.delete(name))
    maps = test.kind("v1", "ConfigMap")
    for version in "v1alpha2", "v1alpha1":
        oars = eventually(lambda: test.kind(f"{group}/{version}", "Oar"), "the kind")
        uid = maps.create({"metadata": {"name": "m"}})["metadata"]["uid"]
        oars.create({"metadata": {"name": "o", "ownerReferences": [{"apiVersion": "v1", "kind": "ConfigMap", "name": "m", "uid": uid}]}})
        maps.delete("m")
        eventually(lambda: not oars.exists("o"), f"the dependent in {version} is gone")
        definitions.change(f"oars.{group}", lambda value: value["spec"]["versions"][0].update(served=False))
    oars.create({"metadata": {"name": "o"}})
    test.kind("v1", "Namespace").delete(test.namespace)
    eventually(lambda: not oars.exists("o"), "it is gone with the namespace")

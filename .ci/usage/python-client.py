"""The client of .ci/usage/python-scenario: runs the functions that the arguments name."""

import queue
import re
import sys

from kubernetes import client, config, dynamic
from kubernetes.dynamic.exceptions import ConflictError
from kubernetes.informer import SharedInformer
from kubernetes.stream import portforward, stream


def models():
    """The client refuses answers that lack a required field, or are of another kind than in Kubernetes."""
    core, scalers = client.CoreV1Api(), client.AutoscalingV1Api()
    named = {"metadata": {"name": "typed"}}
    target = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "none"}
    scaler = {**named, "spec": {"maxReplicas": 2, "scaleTargetRef": target}}
    assert scalers.create_namespaced_horizontal_pod_autoscaler("default", scaler).status.current_replicas == 0
    core.create_namespaced_service("default", {**named, "spec": {"ports": [{"port": 80}]}})
    deleted = core.delete_namespaced_service("typed", "default")
    assert "Service" in str(deleted), deleted
    assert client.VersionApi().get_code().major == "1"
    groups = "Apiextensions Apiregistration Apps Coordination Core Discovery Networking RbacAuthorization Scheduling Storage"
    found = 0
    for api in (getattr(client, f"{group}V1Api")() for group in groups.split()):
        for name in dir(api):
            if name.startswith("list_") and not re.search("namespaced|_with", name):
                found += len(getattr(api, name)().items)
    assert found > 50, found


def informer():
    core, seen = client.CoreV1Api(), queue.Queue()
    core.create_namespaced_config_map("default", {"metadata": {"name": "seen", "labels": {"watched": "yes"}}})
    maps = SharedInformer(core.list_namespaced_config_map, namespace="default", label_selector="watched")
    for change in ("ADDED", "MODIFIED", "DELETED"):
        maps.add_event_handler(change, lambda found, change=change: seen.put((change, found.data)))
    maps.start()
    assert seen.get(timeout=60) == ("ADDED", None)
    core.patch_namespaced_config_map("seen", "default", {"data": {"a": "1"}})
    assert seen.get(timeout=60) == ("MODIFIED", {"a": "1"})
    core.patch_namespaced_config_map("seen", "default", [{"op": "remove", "path": "/metadata/labels"}])
    assert seen.get(timeout=60) == ("DELETED", {"a": "1"})
    assert maps.cache.list() == []


def dynamic_client():
    greetings = dynamic.DynamicClient(client.ApiClient()).resources.get(kind="Greeting")

    def apply(manager, text, **options):
        body = {"apiVersion": greetings.group_version, "kind": "Greeting", "metadata": {"name": "a"}, "text": text}
        return greetings.server_side_apply(body=body, namespace="default", field_manager=manager, **options)

    since = apply("one", "Ahoy").metadata.resourceVersion
    try:
        apply("two", "Servus")
        raise AssertionError("no conflict")
    except ConflictError:
        apply("two", "Servus", force_conflicts=True)
    listed = client.CustomObjectsApi().list_cluster_custom_object(greetings.group, greetings.api_version, "greetings")
    assert [(item["kind"], item["text"]) for item in listed["items"]] == [("Greeting", "Servus")], listed
    greetings.delete(name="a", namespace="default")
    events = greetings.watch(namespace="default", resource_version=since, timeout=60)
    assert [next(events)["type"], next(events)["type"]] == ["MODIFIED", "DELETED"]


def streams():
    core, pod = client.CoreV1Api(), ("hello-http", "default")
    script = ["sh", "-c", "read line; echo got $line; echo failed >&2; exit 3"]
    wanted = {"stdin": True, "stdout": True, "stderr": True, "_preload_content": False}
    command = stream(core.connect_get_namespaced_pod_exec, *pod, command=script, **wanted)
    command.write_stdin("input\n")
    command.run_forever(timeout=100)
    ended = (command.read_stdout(), command.read_stderr(), command.returncode)
    assert ended == ("got input\n", "failed\n", 3), ended
    socket = portforward(core.connect_get_namespaced_pod_portforward, *pod, ports="8080").socket(8080)
    socket.setblocking(True)
    socket.sendall(b"GET /healthz HTTP/1.1\r\nHost: pod\r\n\r\n")
    assert socket.recv(100).startswith(b"HTTP/1.1 200")


config.load_kube_config()
for part in sys.argv[1:]:
    globals()[part]()
print("done")

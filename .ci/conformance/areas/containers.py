"""What containers find in their surroundings, and what is told of their end. They are shells."""

from checks import check, equal, eventually
from parts import SHELL, pod

AT_ONCE = 600  # seconds: the first of these pods waits for a compiler
# So that only one node needs to compile.
ONE_NODE = {"nodeSelector": {"kubernetes.io/hostname": "first"}}


def shell(name, script, spec=None, **container):
    """A pod whose one container runs a script."""
    one = {"name": "c", "image": SHELL, "command": ["sh", "-c", script], **container}
    value = pod(name, restartPolicy="Never", **ONE_NODE, **(spec or {}))
    value["spec"]["containers"] = [one]
    return value


def prints(test, value, phase="Succeeded"):
    """What a pod has written when it has ended so."""
    pods, name = test.kind("v1", "Pod"), value["metadata"]["name"]
    pods.create(value)
    eventually(lambda: pods.get(name)["status"]["phase"] in ("Succeeded", "Failed"), f"{name} ends", AT_ONCE)
    text = test.client.call("GET", pods.path(name, "log")).body.decode()
    equal(pods.get(name)["status"]["phase"], phase, text)
    return text


def field(path):
    return {"valueFrom": {"fieldRef": {"fieldPath": path}}}


def limit(name):
    return {"valueFrom": {"resourceFieldRef": {"resource": name}}}


@check("containers get variables from maps, secrets, their pod and each other", slow=True)
def variables(test):
    test.kind("v1", "ConfigMap").create({"metadata": {"name": "m"}, "data": {"data_1": "value-1", "data-2": "value-2"}})
    test.kind("v1", "Secret").create({"metadata": {"name": "s"}, "stringData": {"secret_1": "hidden"}})
    env = [
        {"name": "KEY", "valueFrom": {"configMapKeyRef": {"name": "m", "key": "data-2"}}},
        {"name": "POD", **field("metadata.name")},
        {"name": "SPACE", **field("metadata.namespace")},
        {"name": "ID", **field("metadata.uid")},
        {"name": "ADDRESS", **field("status.podIP")},
        {"name": "HOST", **field("status.hostIP")},
        {"name": "HOSTS", **field("status.hostIPs")},
        {"name": "CPU", **limit("limits.cpu")},
        {"name": "MEMORY", **limit("requests.memory")},
        {"name": "COMPOSED", "value": "$(POD);;$(SPACE) $$(POD)"},
    ]
    source = [{"configMapRef": {"name": "m"}}, {"prefix": "p_", "secretRef": {"name": "s"}}]
    resources = {"requests": {"memory": "32Mi"}, "limits": {"cpu": "1250m", "memory": "64Mi"}}
    # Without a shell, which may drop variables whose names have dashes.
    text = prints(test, shell("vars", "", command=["env", "substituted=$(KEY)"], env=env, envFrom=source, resources=resources))
    found = test.kind("v1", "Pod").get("vars")
    wanted = {
        "data_1": "value-1",
        "data-2": "value-2",
        "p_secret_1": "hidden",
        "KEY": "value-2",
        "POD": "vars",
        "SPACE": test.namespace,
        "ID": found["metadata"]["uid"],
        "ADDRESS": found["status"]["podIP"],
        "HOST": found["status"]["hostIP"],
        "HOSTS": found["status"]["hostIP"],
        "CPU": "2",
        "MEMORY": str(32 << 20),
        "COMPOSED": f"vars;;{test.namespace} $(POD)",
    }
    lines = text.splitlines()
    for name, value in wanted.items():
        assert f"{name}={value}" in lines, f"{name}={value} is not in {text}"
    assert "substituted=value-2" in lines, text


@check("containers without limits read what their node has", slow=True)
def allocatable(test):
    env = [{"name": "CPU", **limit("limits.cpu")}, {"name": "MEMORY", **limit("limits.memory")}]
    lines = dict(line.split("=", 1) for line in prints(test, shell("p", "env", env=env)).splitlines() if "=" in line)
    assert int(lines["CPU"]) > 0 and int(lines["MEMORY"]) > 1 << 20, lines


@check("volumes have maps, secrets, the pod's own fields and a token, each where it is wanted", slow=True)
def volumes(test):
    data = {"data": {"data-1": "value-1", "data-2": "value-2"}, "binaryData": {"dump.bin": "3q2+7w=="}}
    test.kind("v1", "ConfigMap").create({"metadata": {"name": "m"}, **data})
    test.kind("v1", "Secret").create({"metadata": {"name": "s"}, "stringData": {"data-1": "hidden"}})
    item = {"key": "data-2", "path": "path/to/data-2"}
    fields = [{"path": "podname", "fieldRef": {"fieldPath": "metadata.name"}}]
    limits = {"containerName": "c", "resource": "limits.cpu", "divisor": "1m"}
    fields.append({"path": "cpu", "resourceFieldRef": limits})
    sources = [
        {"configMap": {"name": "m", "items": [item]}},
        {"secret": {"name": "s"}},
        {"downwardAPI": {"items": fields}},
        {"serviceAccountToken": {"path": "token", "expirationSeconds": 3600}},
    ]
    volumes = [
        {"name": "map", "configMap": {"name": "m"}},
        {"name": "secret", "secret": {"secretName": "s", "items": [{"key": "data-1", "path": "new-path"}]}},
        {"name": "fields", "downwardAPI": {"items": fields}},
        {"name": "all", "projected": {"sources": sources}},
        {"name": "none", "configMap": {"name": "nowhere", "optional": True}},
    ]
    mounts = [{"name": one["name"], "mountPath": f"/etc/{one['name']}"} for one in volumes]
    mounts.append({"name": "map", "mountPath": "/one-file", "subPath": "data-1"})
    script = (
        "cat /etc/map/data-1; echo; od -An -tx1 /etc/map/dump.bin; cat /etc/secret/new-path; echo; cat /etc/fields/podname; echo;"
        "cat /etc/fields/cpu; echo; cat /etc/all/path/to/data-2; echo; cat /etc/all/data-1; echo; cat /etc/all/podname; echo;"
        "test -s /etc/all/token && echo token; ls /etc/none; cat /one-file"
    )
    resources = {"limits": {"cpu": "1250m"}}
    text = prints(test, shell("p", script, {"volumes": volumes}, volumeMounts=mounts, resources=resources))
    lines = [" ".join(line.split()) for line in text.splitlines()]
    wanted = ["value-1", "de ad be ef", "hidden", "p", "1250", "value-2", "hidden", "p", "token", "value-1"]
    equal(lines, wanted)


@check("what changes in maps and labels changes in volumes", slow=True)
def updates(test):
    maps, pods = test.kind("v1", "ConfigMap"), test.kind("v1", "Pod")
    maps.create({"metadata": {"name": "m"}, "data": {"a": "old"}})
    items = [{"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}}]
    volumes = [{"name": "m", "configMap": {"name": "m"}}, {"name": "f", "downwardAPI": {"items": items}}]
    mounts = [{"name": "m", "mountPath": "/m"}, {"name": "f", "mountPath": "/f"}]
    script = "while ! grep -q new /m/a || ! grep -q new /f/labels; do sleep 1; done; cat /m/a"
    value = shell("p", script, {"volumes": volumes}, volumeMounts=mounts)
    pods.create(value)
    eventually(lambda: pods.get("p")["status"]["phase"] == "Running", "it runs", AT_ONCE)
    maps.patch("m", {"data": {"a": "new"}})
    pods.patch("p", {"metadata": {"labels": {"a": "new"}}})
    eventually(lambda: pods.get("p")["status"]["phase"] == "Succeeded", "it has seen both", 180)


@check("init containers come first, and one that fails keeps the others from starting", slow=True)
def init_containers(test):
    pods = test.kind("v1", "Pod")
    share = {"volumes": [{"name": "v", "emptyDir": {}}]}
    mounts = [{"name": "v", "mountPath": "/v"}]

    def init(name, script):
        return {"name": name, "image": SHELL, "command": ["sh", "-c", script], "volumeMounts": mounts}

    first = [init("one", "echo 1 >>/v/f"), init("two", "echo 2 >>/v/f")]
    equal(prints(test, shell("good", "cat /v/f", {**share, "initContainers": first}, volumeMounts=mounts)), "1\n2\n")
    states = pods.get("good")["status"]["initContainerStatuses"]
    equal([(one["ready"], one["state"]["terminated"]["exitCode"]) for one in states], [(True, 0), (True, 0)])
    pods.create(shell("bad", "true", {**share, "initContainers": [init("one", "exit 3"), init("two", "true")]}))
    found = eventually(lambda: (p := pods.get("bad"))["status"]["phase"] == "Failed" and p, "it fails", AT_ONCE)
    equal(found["status"]["initContainerStatuses"][0]["state"]["terminated"]["exitCode"], 3)
    assert "waiting" in found["status"]["containerStatuses"][0]["state"], found["status"]


@check("a container's end is told with its code, its reason and its last words", slow=True)
def ends(test):
    pods = test.kind("v1", "Pod")
    for name, script, more, phase, wanted in (
        ("file", "echo -n DONE >/dev/termination-log", {}, "Succeeded", (0, "Completed", "DONE")),
        ("logs", "echo -n DONE; exit 1", {"terminationMessagePolicy": "FallbackToLogsOnError"}, "Failed", (1, "Error", "DONE")),
        ("empty", "echo DONE", {"terminationMessagePolicy": "FallbackToLogsOnError"}, "Succeeded", (0, "Completed", "")),
    ):
        prints(test, shell(name, script, **more), phase)
        state = pods.get(name)["status"]["containerStatuses"][0]["state"]["terminated"]
        equal((state["exitCode"], state["reason"], state.get("message", "")), wanted, name)


@check("probes by commands restart a container, and hooks run at both its ends", slow=True)
def probes_and_hooks(test):
    pods = test.kind("v1", "Pod")
    probe = {"exec": {"command": ["cat", "/tmp/health"]}, "initialDelaySeconds": 2, "periodSeconds": 1, "failureThreshold": 1}
    value = shell("p", "echo ok >/tmp/health; sleep 5; rm -f /tmp/health; sleep 600", livenessProbe=probe)
    value["spec"]["restartPolicy"] = "Always"
    pods.create(value)

    def restarted():
        return pods.get("p")["status"].get("containerStatuses", [{}])[0].get("restartCount", 0) > 0

    eventually(restarted, "the probe restarts it", AT_ONCE)
    mounts, share = [{"name": "v", "mountPath": "/v"}], [{"name": "v", "emptyDir": {}}]
    hooks = {name: {"exec": {"command": ["sh", "-c", f"echo {name} >>/v/f"]}} for name in ("postStart", "preStop")}
    hooked = {"name": "c", "image": SHELL, "command": ["sleep", "600"], "lifecycle": hooks, "volumeMounts": mounts}
    # The reader is told to end together with the other, and goes on until it has seen the second hook.
    script = "trap : TERM; until grep -q preStop /v/f; do sleep 1; done; cat /v/f >/dev/termination-log"
    reader = {"name": "r", "image": SHELL, "command": ["sh", "-c", script], "volumeMounts": mounts}
    value = pod("h", volumes=share, restartPolicy="Never", **ONE_NODE)
    value["spec"].update(containers=[hooked, reader], terminationGracePeriodSeconds=30)
    value["metadata"]["finalizers"] = ["example.com/read"]
    pods.create(value)
    eventually(lambda: pods.get("h")["status"]["phase"] == "Running", "it runs", AT_ONCE)
    pods.delete("h", gracePeriodSeconds=30)

    def last_words():
        states = pods.get("h")["status"]["containerStatuses"]
        return next(one["state"].get("terminated", {}).get("message") for one in states if one["name"] == "r")

    equal(eventually(last_words, "the reader has seen both hooks"), "postStart\npreStop\n")
    pods.patch("h", {"metadata": {"finalizers": None}})

"""Controllers and the scheduler, where they depend on pods that run, fail and end."""

from checks import check, equal, eventually
from linux.images import NGINX, PAUSE, REGISTRY
from linux.tools import becomes, container, gone, has, kubectl, ready, rolled_out, script, sh, start, template, until, workload

JOB, SET = ("batch/v1", "Job"), ("apps/v1", "StatefulSet")


def job(test, name, text, pod=None, **spec):
    pod = {"restartPolicy": "Never", "volumes": [{"name": "v", "emptyDir": {}}], **(pod or {})}
    value = template(name, script(f"i=$JOB_COMPLETION_INDEX; {text}", mounts={"v": "/v"}), **pod)
    test.kind(*JOB).create({"metadata": {"name": name}, "spec": {"template": value, **spec}})


def running(test, field):
    """A field of each running pod, by the pod's name."""
    return {pod["metadata"]["name"]: field(pod) for pod in test.kind("v1", "Pod").items(fields="status.phase=Running")}


def image(pod):
    return pod["spec"]["containers"][0]["image"]


@check("Jobs follow their indexes and their policies for failure and success")
def jobs(test):
    def on_exit(action):
        return {"podFailurePolicy": {"rules": [{"action": action, "onExitCodes": {"operator": "In", "values": [1]}}]}}

    indexed, slow = {"completionMode": "Indexed", "completions": 2, "parallelism": 2}, "[ $i = 0 ] || sleep 600"
    for name, text, spec, reason, fields in (
        ("host", "[ $(hostname) = host-$i ]", indexed, "CompletionsReached", {"completedIndexes": "0,1"}),
        ("local", "! mkdir /v/once", {"pod": {"restartPolicy": "OnFailure"}}, "CompletionsReached", {"succeeded": 1}),
        ("early", "exit 1", on_exit("FailJob"), "PodFailurePolicy", {"failed": 1}),
        ("each", "exit $i", {**indexed, "backoffLimitPerIndex": 0}, "FailedIndexes", {"completedIndexes": "0", "failedIndexes": "1"}),
        ("index", "exit $i", {**indexed, "backoffLimitPerIndex": 3, **on_exit("FailIndex")}, "FailedIndexes", {"failed": 1}),
        ("most", "exit 1", {**indexed, "backoffLimitPerIndex": 0, "maxFailedIndexes": 0}, "MaxFailedIndexesExceeded", {}),
        ("count", slow, {**indexed, "successPolicy": {"rules": [{"succeededCount": 1}]}}, "SuccessPolicy", {"succeeded": 1}),
        ("named", slow, {**indexed, "successPolicy": {"rules": [{"succeededIndexes": "0"}]}}, "SuccessPolicy", {"succeeded": 1}),
    ):
        job(test, name, text, **spec)
        status = until(test, name, lambda status: has(status, "Complete") or has(status, "Failed"), "its end", JOB)["status"]
        equal((status["conditions"][-1]["reason"], {key: status.get(key) for key in fields}), (reason, fields), name)


@check("a Job ignores an evicted pod if its policy says so, and its pods go with it")
def evicted(test):
    policy = {"rules": [{"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]}]}
    job(test, "j", "sleep 600", backoffLimit=0, podFailurePolicy=policy)
    [name] = eventually(lambda: running(test, image), "a pod")
    test.kind("v1", "Pod").create({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}, "eviction", name)
    [name] = eventually(lambda: running(test, image).keys() - {name}, "another pod")
    kubectl(test, "delete", "job", "j")
    gone(test, name)


@check("a DaemonSet runs on the nodes that it selects, updates, and rolls back without needless restarts")
def daemons(test):
    workload(test, "DaemonSet", "d")
    rolled_out(test, "daemonset/d")
    before = running(test, image)
    equal(len(before), 2)
    kubectl(test, "set", "image", "daemonset/d", f"c={REGISTRY}/missing:1")
    becomes(lambda: len(running(test, image)), 1)
    kubectl(test, "rollout", "undo", "daemonset/d")
    rolled_out(test, "daemonset/d")
    equal(len(running(test, image).keys() & before), 1)
    test.kind("apps/v1", "DaemonSet").patch("d", {"spec": {"template": template("d", container(NGINX), node="second")}})
    becomes(lambda: [*running(test, lambda pod: (pod["spec"]["nodeName"], image(pod))).values()], [("second", NGINX)])


@check("a StatefulSet waits for unready pods unless it is parallel, and updates by partition")
def stateful(test):
    gate = container(readinessProbe={"exec": {"command": ["test", "-e", "/ready"]}, "periodSeconds": 2, "timeoutSeconds": 10})
    workload(test, "StatefulSet", "ordered", gate, replicas=2)
    workload(test, "StatefulSet", "burst", gate, replicas=2, podManagementPolicy="Parallel")
    becomes(lambda: sorted(running(test, image)), ["burst-0", "burst-1", "ordered-0"])
    assert not test.kind("v1", "Pod").exists("ordered-1")
    sh(test, "ordered-0", "touch /ready")
    becomes(lambda: len(running(test, image)), 4)
    kubectl(test, "delete", "statefulset", "ordered", "burst")
    workload(test, "StatefulSet", "s", replicas=2)
    rolled_out(test, "statefulset/s")
    for partition, wanted in (1, PAUSE), (0, NGINX):
        strategy = {"rollingUpdate": {"partition": partition}}
        test.kind(*SET).patch("s", {"spec": {"updateStrategy": strategy, "template": template("s", container(NGINX))}})
        becomes(lambda: running(test, image), {"s-0": wanted, "s-1": NGINX})
    kubectl(test, "rollout", "undo", "statefulset/s")
    becomes(lambda: running(test, image), {"s-0": PAUSE, "s-1": PAUSE})


@check("a Deployment scales in proportion during a stuck rollout, rolls over, and drops its history")
def deployments(test):
    def sizes():
        return sorted(one["spec"]["replicas"] for one in test.kind("apps/v1", "ReplicaSet").items())

    workload(test, "Deployment", "d", replicas=2, revisionHistoryLimit=0, strategy={"rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}})
    rolled_out(test, "deployment/d")
    kubectl(test, "set", "image", "deployment/d", f"c={REGISTRY}/missing:1")
    becomes(sizes, [1, 2])
    kubectl(test, "scale", "deployment/d", "--replicas=5")
    becomes(sizes, [2, 4])
    spec = {"strategy": {"type": "Recreate", "rollingUpdate": None}, "template": template("d", container(NGINX))}
    test.kind("apps/v1", "Deployment").patch("d", {"spec": spec})
    becomes(lambda: (sizes(), [*running(test, image).values()]), ([5], [NGINX] * 5))


@check("a pod of higher priority preempts another for an extended resource")
def preemption(test):
    test.kind("v1", "Node").patch("second", {"status": {"capacity": {"example.com/dongle": "1"}}}, sub="status")
    test.kind("scheduling.k8s.io/v1", "PriorityClass").create({"metadata": {"name": test.unique}, "value": 1000})
    asks, pods = container(resources={"limits": {"example.com/dongle": "1"}}), test.kind("v1", "Pod")
    start(test, "low", asks)
    pods.patch("low", {"metadata": {"finalizers": ["example.com/read"]}})
    test.after.append(lambda: pods.patch("low", {"metadata": {"finalizers": None}}))
    start(test, "high", asks, priorityClassName=test.unique)
    assert has(pods.get("low")["status"], "DisruptionTarget")


@check("a NoExecute taint evicts pods when their toleration ends", alone=True)
def taints(test):
    for name, seconds in ("short", 1), ("long", 600):
        start(test, name, node="second", tolerations=[{"key": "t", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds}])
    test.kubectl("taint", "node", "second", "t:NoExecute")
    test.after.append(lambda: test.kubectl("taint", "node", "second", "t-"))
    gone(test, "short")
    assert "deletionTimestamp" not in ready(test, "long")["metadata"]

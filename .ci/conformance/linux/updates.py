"""Changes to the spec of a running pod."""

from checks import check, equal, refused
from client import STRATEGIC
from linux.images import BUSYBOX, NGINX, PAUSE
from linux.resources import V2, both
from linux.tools import becomes, container, has, log, script, sh, start, until

SHOW_LIMITS = "cd /sys/fs/cgroup; cut -d' ' -f1 " + ("cpu.max memory.max" if V2 else "cpu/cpu.cfs_quota_us memory/memory.limit_in_bytes")


def observed(test, generation):
    pod = until(test, "p", lambda status: status["observedGeneration"] == generation, f"generation {generation}")
    equal(pod["metadata"]["generation"], generation)


def resize(test, **resources):
    containers = [{"name": name, "resources": wanted} for name, wanted in resources.items()]
    return test.kind("v1", "Pod").patch("p", {"spec": {"containers": containers}}, STRATEGIC, "resize")


def resized(test, pod):
    """Waits until the containers report the resources of the pod's spec; returns their restart counts."""
    wanted = [one.get("resources", {}) for one in pod["spec"]["containers"]]

    def done(status):
        busy = has(status, "PodResizeInProgress") or has(status, "PodResizePending") or not has(status, "Ready")
        return not busy and [one["resources"] for one in status["containerStatuses"]] == wanted

    observed(test, pod["metadata"]["generation"])
    return [one["restartCount"] for one in until(test, "p", done, wanted)["status"]["containerStatuses"]]


@check("each change of a pod's spec is a generation that its node observes, and so is its deletion")
def generations(test):
    pods = test.kind("v1", "Pod")
    start(test, "p", initContainers=[container(BUSYBOX, "i")])
    edits = [
        lambda spec: spec.update(tolerations=[{"key": "a", "value": "b", "effect": "NoSchedule"}]),
        lambda spec: spec["containers"][0].update(image=NGINX),
        lambda spec: spec["initContainers"][0].update(image=PAUSE),
    ]
    for generation, edit in enumerate(edits, 2):
        pods.change("p", lambda pod: edit(pod["spec"]))
        observed(test, generation)
    pods.change("p", lambda pod: pod["metadata"].update(generation=1))
    for seconds in range(5496, 5000, -1):
        pods.patch("p", {"spec": {"activeDeadlineSeconds": seconds}})
    observed(test, 500)
    equal(pods.delete("p", gracePeriodSeconds=60)["metadata"]["generation"], 501)


@check("ephemeral containers are added by a patch and by a replacement")
def ephemeral(test):
    pods = test.kind("v1", "Pod")
    start(test, "p")
    a, b = (script(f"echo {name}; sleep 600", name, stdin=True, tty=True) for name in "ab")
    pods.patch("p", {"spec": {"ephemeralContainers": [a]}}, STRATEGIC, "ephemeralcontainers")
    pods.change("p", lambda pod: pod["spec"]["ephemeralContainers"].append(b), "ephemeralcontainers")
    becomes(lambda: [log(test, "p", container=name).strip() for name in "ab"], ["a", "b"])
    equal(sh(test, "p", "echo here", "b"), "here")


@check("a resize adds requests and limits, restarts by its policy, and is made by a replacement too")
def burstable(test):
    pods, requests = test.kind("v1", "Pod"), {"requests": {"cpu": "2m", "memory": "20Mi"}}
    restart = [{"resourceName": "memory", "restartPolicy": "RestartContainer"}]
    others = container(name="b", resources=requests), container(name="c", resources=both(200, 32), resizePolicy=restart)
    equal(resized(test, start(test, "p", container(name="a"), *others)), [0, 0, 0])
    equal(resized(test, resize(test, a=requests, b=both(300, 40), c=both(200, 48))), [0, 0, 1])
    equal([sh(test, "p", SHOW_LIMITS, name).split() for name in "bc"], [["30000", str(40 << 20)], ["20000", str(48 << 20)]])
    # The kernel has one weight for 1m and 2m.
    less = pods.change("p", lambda pod: pod["spec"]["containers"][0]["resources"]["requests"].update(cpu="1m"), "resize")
    equal(resized(test, less), [0, 0, 1])
    becomes(lambda: pods.get("p", "resize") == pods.get("p"), True)
    refused(422, lambda: resize(test, b={"limits": None}))


@check("a memory limit below what a container uses is not applied")
def below_usage(test):
    holds = script("head -c 30000000 /dev/zero >/dev/shm/held; echo full; sleep 600", resources=both(500, 64))
    start(test, "p", holds)
    becomes(lambda: log(test, "p"), "full\n")
    resize(test, c=both(500, 16))
    until(test, "p", lambda status: "below current usage" in str(status["conditions"]), "the refusal")
    equal(sh(test, "p", SHOW_LIMITS).split()[1], str(64 << 20))
    equal(resized(test, resize(test, c=both(500, 56))), [0])

"""Which runtime runs an image, registry logins, and failures of containerd and of the node."""

import signal

from checks import check, equal, eventually, refused
from linux.images import BOTH, BUSYBOX, NGINX, PRIVATE
from linux.programs import start_nginx_with_sidecar
from linux.tools import container, create, get, gone, has, kubectl, lines, script, sh, start, template, until, waits


def first(pod):
    return pod["status"]["containerStatuses"][0]


@check("a private registry needs the right pull secret")
def login(test):
    for password in "wrong", "secret":
        flags = f"--docker-server={PRIVATE}", "--docker-username=reader", f"--docker-password={password}"
        kubectl(test, "create", "secret", "docker-registry", password, *flags)
    echo = container(f"{PRIVATE}/echo:1", imagePullPolicy="Always")
    equal(lines(test, "right", echo, imagePullSecrets=[{"name": "wrong"}, {"name": "secret"}]), ["entrypoint cmd"])
    for name, secrets in ("none", []), ("wrong", [{"name": "wrong"}]):
        create(test, name, echo, imagePullSecrets=secrets)
        message = waits(test, name, "ErrImagePull", "ImagePullBackOff")
        assert "auth" in message, message


@check("a container gets its own stop signal and no other, and is killed if it ignores that")
def stop_signal(test):
    # The probe fails as soon as the shell has set its traps.
    probe = {"exec": {"command": ["test", "!", "-e", "/tmp/set"]}, "periodSeconds": 1, "failureThreshold": 1}
    cases = ("obeys", "exit 7", 30, 7), ("ignores", ":", 2, 137)
    for name, action, grace, _ in cases:
        text = f"trap '{action}' USR1; trap 'exit 8' TERM; touch /tmp/set; while :; do sleep 0.1; done"
        shell = script(text, lifecycle={"stopSignal": "SIGUSR1"}, livenessProbe=probe)
        create(test, name, shell, os={"name": "linux"}, restartPolicy="Never", terminationGracePeriodSeconds=grace)
    for name, _, _, code in cases:
        ended = until(test, name, lambda status: status["phase"] == "Failed", "its end")
        equal(first(ended)["state"]["terminated"]["exitCode"], code)


@check("an image for both platforms runs as WebAssembly, unless a runtime class says otherwise")
def choice(test):
    classes = test.kind("node.k8s.io/v1", "RuntimeClass")
    for handler, scheme in ("runc", "containerd"), ("linux", "containerd"), (None, "wasm"):
        if handler:
            classes.create({"metadata": {"name": handler}, "handler": handler})
        name, spec = handler or "default", {"runtimeClassName": handler} if handler else {}
        lines(test, name, container(BOTH, imagePullPolicy="Always"), node="first", **spec)
        equal(first(test.kind("v1", "Pod").get(name))["containerID"].split(":")[0], scheme)
    mixed = template("p", container("sampan/hello", "a"), container(NGINX), shareProcessNamespace=True)
    mixed["metadata"]["name"], pods = "p", test.kind("v1", "Pod")
    eventually(lambda: refused(422, lambda: pods.create(mixed, dryRun="All"), "spec.shareProcessNamespace"), "the refusal")
    # How busybox runs depends on the node.
    create(test, "shared", container("sampan/hello", "a"), container(BUSYBOX), shareProcessNamespace=True, node="first")
    assert "spec.shareProcessNamespace" in waits(test, "shared", "CreateContainerConfigError")


@check("a pod of both kinds outlives the node's program and containerd, and recovers from its sandbox's death", alone=True, slow=True)
def restarts(test):
    before = start_nginx_with_sidecar(test, "second")
    address = before["status"]["podIP"]
    for program in "containerd-second", "second":
        test.world.restart(program)
        eventually(lambda: "Ahoy" in sh(test, "web", "wget -qO- 127.0.0.1"), f"nginx and its sidecar after {program}")
    found = until(test, "web", lambda status: status["initContainerStatuses"][0]["restartCount"] == 1, "a new sidecar")
    equal((first(found)["containerID"], found["status"]["podIP"]), (first(before)["containerID"], address))
    for task in test.world.ctr("second", "containers", "list", "-q", f'labels."io.kubernetes.pod.uid"=={before["metadata"]["uid"]}').split():
        test.world.ctr("second", "tasks", "kill", "--signal", "KILL", task)
    until(test, "web", lambda status: status["containerStatuses"][0]["restartCount"] > 0, "a new nginx")
    eventually(lambda: "Ahoy" in get(address), "nginx and its sidecar in a new sandbox")


@check("a containerd that hangs is a condition of the node, and WebAssembly still starts", alone=True, slow=True)
def hangs(test):
    start(test, "linux", node="first")
    containerd = test.world.processes["containerd-first"]
    containerd.send_signal(signal.SIGSTOP)
    try:
        test.kind("v1", "Pod").delete("linux")
        node = until(test, "first", lambda status: has(status, "LinuxRuntimeUnavailable"), "the condition", ("v1", "Node"))
        assert has(node["status"], "Ready") and "timed out" in str(node["status"]["conditions"]), node["status"]
        start(test, "wasm", container("sampan/hello-http"), node="first")
    finally:
        test.world.restart("containerd-first")
    gone(test, "linux")
    until(test, "first", lambda status: not has(status, "LinuxRuntimeUnavailable"), "its recovery", ("v1", "Node"))

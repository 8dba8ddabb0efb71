"""A Linux pod's commands, probes and hooks, and kubectl inside it."""

import re
import subprocess

from checks import check, equal, eventually
from linux.images import BUSYBOX, PAUSE, REGISTRY
from linux.tools import becomes, container, create, get, kubectl, lines, log, ready, script, server, start, until, waits


def restarts(status):
    return {one["name"]: one["restartCount"] for one in status["containerStatuses"]}


@check("command and args replace the image's entrypoint and arguments")
def commands(test):
    cases = [{}, {"args": ["args"]}, {"command": ["echo", "own"]}, {"command": ["echo", "own"], "args": ["args"]}]
    containers = [container(f"{REGISTRY}/echo:1", f"c{number}", **case) for number, case in enumerate(cases)]
    equal(lines(test, "p", *containers), ["entrypoint cmd", "entrypoint args", "own", "own args"])


@check("failing probes restart a container or keep it unready, and passing ones do not")
def probes(test):
    def probe(**how):
        return {"periodSeconds": 1, "timeoutSeconds": 10, "failureThreshold": 1, **how}

    good, bad = (probe(httpGet={"port": 8080, "path": path}) for path in ("/", "/fail"))
    kinds = {"http": good, "tcp": probe(tcpSocket={"port": 8080}), "exec": probe(exec={"command": ["true"]}), "bad": bad}
    containers = [container(name=name, livenessProbe=one) for name, one in kinds.items()]
    sidecar = server(restartPolicy="Always", startupProbe={**good, "failureThreshold": 100})
    create(test, "p", *containers, container(name="unready", readinessProbe=bad), initContainers=[sidecar])
    status = until(test, "p", lambda status: restarts(status)["bad"] >= 2, "two restarts")["status"]
    equal([name for name, count in restarts(status).items() if count], ["bad"])
    equal({one["name"] for one in status["containerStatuses"] if one["ready"]} - {"bad"}, {"http", "tcp", "exec"})


@check("HTTP hooks are called after the start and before the stop")
def hooks(test):
    host = start(test, "target", server())["status"]["podIP"]
    lifecycle = {name: {"httpGet": {"host": host, "port": 8080, "path": f"/{name}"}} for name in ("postStart", "preStop")}
    start(test, "p", container(lifecycle=lifecycle), terminationGracePeriodSeconds=30)
    kubectl(test, "delete", "pod", "p")
    becomes(lambda: re.findall(r"GET /(\w+)", log(test, "target")), ["postStart", "preStop"])


@check("failures are reported: a missing program, a missing image, a crash loop, a deadline")
def failures(test):
    create(test, "program", container(command=["missing"]), restartPolicy="Never")
    create(test, "image", container(f"{REGISTRY}/missing:1"))
    crash = script("echo last; echo -n why >/dev/why; exit 3", terminationMessagePath="/dev/why", securityContext={"runAsUser": 1000})
    create(test, "crash", crash)
    until(test, "program", lambda status: status["phase"] == "Failed" and "not found" in str(status), "the reason")
    assert "not found" in waits(test, "image", "ErrImagePull", "ImagePullBackOff")
    waits(test, "crash", "CrashLoopBackOff")
    until(test, "crash", lambda status: status["containerStatuses"][0]["lastState"]["terminated"]["message"] == "why", "its message")
    equal(kubectl(test, "logs", "crash", "--previous"), "last")
    kubectl(test, "set", "image", "pod/image", f"c={PAUSE}")
    ready(test, "image")
    test.kind("v1", "Pod").patch("image", {"spec": {"activeDeadlineSeconds": 1}})
    until(test, "image", lambda status: status["reason"] == "DeadlineExceeded", "the deadline")


@check("kubectl runs, attaches, copies, debugs, forwards, measures and filters logs")
def inside(test):
    assert "got it" in kubectl(test, "run", "once", "-i", "--rm", "--restart=Never", f"--image={BUSYBOX}", stdin="echo got it\n")
    start(test, "p", script("seq 3; exec httpd -f -p 127.0.0.1:80 -h /tmp"), node="second")
    equal([kubectl(test, "logs", "p", flag) for flag in ("--tail=1", "--limit-bytes=1", "--since=1h")], ["3", "1", "1\n2\n3"])
    page = test.world.work / "page"
    page.write_text("copied" * 100_000)
    kubectl(test, "cp", page, "p:/tmp/index.html")
    kubectl(test, "cp", "p:/tmp/index.html", page.with_name("back"))
    assert page.with_name("back").read_text() == page.read_text()
    command = [test.world.program, "-n", test.namespace]
    forward = subprocess.Popen([*command, "port-forward", "p", "8099:80"], env=test.world.environment, stdout=subprocess.DEVNULL)
    test.after.append(forward.kill)
    becomes(lambda: len(get("127.0.0.1", 8099)), 600_000)
    terminal = ["script", "-qec", " ".join([*command, "exec -it p -- tty"]), "/dev/null"]
    assert b"/dev/pts/" in subprocess.check_output(terminal, env=test.world.environment, stdin=subprocess.PIPE, timeout=120)
    kubectl(test, "debug", "p", f"--image={BUSYBOX}", "--target=c", "-c", "debug", "--", "ps")
    eventually(lambda: "httpd" in log(test, "p", container="debug"), "the target's processes")
    eventually(lambda: "Mi" in kubectl(test, "top", "pod", "p"), "its usage")

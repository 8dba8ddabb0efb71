"""Users, privileges and namespaces, as programs in containers see them."""

import pathlib
import subprocess

from checks import check, equal
from linux.images import REGISTRY
from linux.tools import create, lines, script, waits


@check("containers run as the users and groups that they or their pod name")
def users(test):
    ids = "echo $(id -u) $(id -G)"
    own = script(ids, "own", securityContext={"runAsUser": 65534, "runAsGroup": 2002})
    of_pod = {"runAsUser": 1001, "runAsGroup": 2001, "fsGroup": 3000}
    equal(lines(test, "p", script(ids), own, securityContext=of_pod), ["1001 2001 3000", "65534 2002 3000"])
    ids = "echo $(id -u) $(id -g)"
    equal(lines(test, "group", script(ids), script(ids, "named", f"{REGISTRY}/echo:1"), securityContext={"runAsGroup": 7}), ["0 7", "1000 7"])
    create(test, "root", securityContext={"runAsNonRoot": True})
    assert "will run as root" in waits(test, "root", "CreateContainerConfigError")


@check("AppArmor profiles act; on a machine without AppArmor, a container that names one does not start")
def apparmor(test):
    def profile(kind, **more):
        return {"appArmorProfile": {"type": kind, **more}}

    create(test, "missing", securityContext=profile("Localhost", localhostProfile="missing"))
    assert "apparmor" in waits(test, "missing", "CreateContainerError").lower()
    if pathlib.Path("/sys/kernel/security/apparmor").exists():
        show = "cat /proc/self/attr/current"
        free = script(show, "free", securityContext=profile("Unconfined"))
        shown = lines(test, "p", script(show), free, securityContext=profile("RuntimeDefault"))
        equal(shown, ["cri-containerd.apparmor.d (enforce)", "unconfined"])
        named = profile("Localhost", localhostProfile="cri-containerd.apparmor.d")
        equal(lines(test, "named", script(show, securityContext=named), securityContext=profile("Unconfined")), shown[:1])


@check("capabilities, seccomp, privileges, a read-only root and sysctls act")
def privileges(test):
    def may(command):
        return f"{command} 2>/dev/null && echo yes || echo no"

    cases = [
        (may("ip link set lo mtu 9000"), {"privileged": False}, "no"),
        (may("ip link set lo mtu 9000"), {"capabilities": {"add": ["NET_ADMIN"]}}, "yes"),
        (may("mount -t tmpfs none /tmp"), {"privileged": True}, "yes"),
        (may("touch /file"), {"readOnlyRootFilesystem": True}, "no"),
        (may("touch /file"), {"readOnlyRootFilesystem": False}, "yes"),
        ("grep NoNewPrivs /proc/self/status", {"allowPrivilegeEscalation": False}, "NoNewPrivs: 1"),
        ("grep Seccomp: /proc/self/status", {"seccompProfile": {"type": "RuntimeDefault"}}, "Seccomp: 2"),
        ("sysctl -n kernel.shm_rmid_forced", {}, "1"),
    ]
    containers = [script(text, f"c{number}", securityContext=context) for number, (text, context, _) in enumerate(cases)]
    sysctls = {"sysctls": [{"name": "kernel.shm_rmid_forced", "value": "1"}]}
    equal(lines(test, "p", *containers, securityContext=sysctls), [case[2] for case in cases])


@check("pods share namespaces with the machine, or among their containers, only if they say so")
def namespaces(test):
    show = "for kind in pid ipc net; do readlink /proc/self/ns/$kind; done"
    machine = subprocess.check_output(["sh", "-c", show], text=True).split()
    equal(lines(test, "host", script(show), hostPID=True, hostIPC=True, hostNetwork=True, node="first"), machine)
    shared = lines(test, "shared", script(show), script(f"{show}; test $$$$ != 1", "d"), shareProcessNamespace=True)
    assert shared[:3] == shared[3:] and not {*shared} & {*machine}, shared
    equal(lines(test, "own", script("echo $$$$")), ["1"])


@check("user namespaces, strict groups and recursive read-only mounts act with containerd 2, and are refused before")
def newer_features(test):
    inner = pathlib.Path("/run/outer/inner")
    inner.mkdir(parents=True)
    subprocess.run(["mount", "-t", "tmpfs", "none", inner], check=True)
    mapped = "touch /v/f; stat -c %u /v/f; awk '{ print ($2 > 65535), $3 }' /proc/self/uid_map; grep -c /proc/sys /proc/mounts; :"
    mapped = script(mapped, mounts={"v": "/v"}, securityContext={"procMount": "Unmasked"})
    mounts = [{"name": "v", "mountPath": "/v", "readOnly": True, "recursiveReadOnly": "Enabled"}]
    read_only = script("touch /v/inner/f 2>/dev/null || echo refused", volumeMounts=mounts)
    strict = {"securityContext": {"runAsUser": 1000, "supplementalGroupsPolicy": "Strict"}}
    old = "containerd://1." in test.kind("v1", "Node").get("first")["status"]["nodeInfo"]["containerRuntimeVersion"]
    for field, one, spec, wanted in (
        ("supplementalGroupsPolicy", script("id -G"), strict, ["1000"]),
        ("recursiveReadOnly", read_only, {"volumes": [{"name": "v", "hostPath": {"path": "/run/outer"}}]}, ["refused"]),
        ("hostUsers", mapped, {"hostUsers": False, "volumes": [{"name": "v", "emptyDir": {}}]}, ["0", "1 65536", "0"]),
    ):
        if old:
            create(test, field.lower(), one, **spec)
            assert field in waits(test, field.lower(), "CreateContainerConfigError")
        else:
            equal(lines(test, field.lower(), one, **spec), wanted)

"""Modes, owners and file systems of volumes."""

import subprocess
import tempfile

from checks import check, equal
from linux.images import BUSYBOX
from linux.tools import becomes, container, lines, log, ready, script, sh, start, template, waits


def sources(test):
    """A volume source of each kind whose files the node writes, each with the files `a` and `dir/b` (mode 0400)."""
    test.kind("v1", "ConfigMap").create({"metadata": {"name": "p"}, "data": {"k": "p"}})
    test.kind("v1", "Secret").create({"metadata": {"name": "p"}, "stringData": {"k": "p"}})

    def items(**source):
        return {"items": [{"path": "a", **source}, {"path": "dir/b", "mode": 0o400, **source}]}

    keys, fields = {"name": "p", **items(key="k")}, items(fieldRef={"fieldPath": "metadata.labels['app']"})
    projected = [("projected", {"sources": [one]}) for one in ({"configMap": keys}, {"secret": keys}, {"downwardAPI": fields})]
    return [("configMap", keys), ("secret", {"secretName": "p", **items(key="k")}), ("downwardAPI", fields), *projected]


@check("files of maps, secrets and the pod's fields have their modes and groups, for root and for others")
def modes(test):
    kinds = sources(test)
    show = "for v in /v?; do echo $(cat $v/a) $(stat -Lc %a:%g $v/a $v/dir/b); done"
    for name, mode, context, wanted in (
        ("user", {}, {"runAsUser": 1000}, "p 644:0 400:0"),
        ("root", {"defaultMode": 0o400}, {}, "p 400:0 400:0"),
        ("group", {"defaultMode": 0o440}, {"runAsUser": 1000, "fsGroup": 1001}, "p 440:1001 440:1001"),
    ):
        volumes = [{"name": f"v{number}", kind: {**source, **mode}} for number, (kind, source) in enumerate(kinds)]
        reader = script(show, mounts={one["name"]: f"/{one['name']}" for one in volumes})
        equal(lines(test, name, reader, app="p", volumes=volumes, securityContext=context), [wanted] * len(kinds))


@check("a token belongs to the user or the group of its pod")
def tokens(test):
    volumes = [{"name": "v", "projected": {"sources": [{"serviceAccountToken": {"path": "token"}}]}}]
    reader = script("cat /v/token >/dev/null && stat -Lc %a:%u:%g /v/token", mounts={"v": "/v"})
    for name, context, wanted in (
        ("any", {}, "644:0:0"),
        ("user", {"runAsUser": 1000}, "600:1000:0"),
        ("group", {"fsGroup": 1001}, "640:0:1001"),
        ("both", {"runAsUser": 1000, "fsGroup": 1001}, "640:1000:1001"),
    ):
        equal(lines(test, name, reader, volumes=volumes, securityContext=context), [wanted])


@check("subPath mounts single files, also over existing ones, and subPathExpr stays inside its volume")
def sub_paths(test):
    volumes = [{"name": f"v{number}", kind: source} for number, (kind, source) in enumerate(sources(test))]
    mounts = [{"name": one["name"], "mountPath": f"/{one['name']}", "subPath": "a"} for one in volumes]
    mounts.append({"name": "v0", "mountPath": "/etc/resolv.conf", "subPath": "a"})
    equal(lines(test, "p", script("cat /v? /etc/resolv.conf", volumeMounts=mounts), volumes=volumes), ["p" * 7])
    mounts = [{"name": "v", "mountPath": "/part", "subPathExpr": "$(PART)"}, {"name": "v", "mountPath": "/all"}]
    env = [{"name": "PART", "valueFrom": {"fieldRef": {"fieldPath": "metadata.annotations['part']"}}}]
    pod, pods = template("e", container(volumeMounts=mounts, env=env), volumes=[{"name": "v", "emptyDir": {}}]), test.kind("v1", "Pod")
    pods.create({**pod, "metadata": {"name": "e", "annotations": {"part": "/absolute"}}})
    waits(test, "e", "CreateContainerConfigError")
    pods.patch("e", {"metadata": {"annotations": {"part": "a/b"}}})
    ready(test, "e")
    sh(test, "e", "touch /part/f && test -e /all/a/b/f")


@check("emptyDir is writable for every user, on disk and in memory")
def empty_dirs(test):
    text = "stat -fc %T /memory; for v in /disk /memory; do cd $v; for m in 644 666 777; do echo >$U$m; chmod $m $U$m; done; echo $(stat -c %a . $U*); done"
    volumes = [{"name": "disk", "emptyDir": {}}, {"name": "memory", "emptyDir": {"medium": "Memory"}}]
    mounts = {"disk": "/disk", "memory": "/memory"}
    users = [script(f"U={user}; {text}", f"u{user}", mounts=mounts, securityContext={"runAsUser": user}) for user in (0, 1001)]
    equal(lines(test, "p", *users, volumes=volumes), ["tmpfs", "777 644 666 777", "1777 644 666 777"] * 2)


@check("optional maps and secrets appear, change and disappear in a running container")
def optional(test):
    maps, secrets, source = test.kind("v1", "ConfigMap"), test.kind("v1", "Secret"), {"name": "o", "optional": True}
    volumes = [
        {"name": "a", "configMap": source},
        {"name": "b", "secret": {"secretName": "o", "optional": True}},
        {"name": "c", "projected": {"sources": [{"configMap": source}, {"secret": source}]}},
    ]
    start(test, "p", script("while sleep 1; do echo =$(cat /v/*/* 2>/dev/null); done", mounts={v: f"/v/{v}" for v in "abc"}), volumes=volumes)
    maps.create({"metadata": {"name": "o"}, "data": {"m": "1"}})
    secrets.create({"metadata": {"name": "o"}, "stringData": {"s": "2"}})
    becomes(lambda: log(test, "p", tailLines=1), "=1212\n")
    maps.delete("o")
    secrets.patch("o", {"stringData": {"s": "3"}})
    becomes(lambda: log(test, "p", tailLines=1), "=33\n")


@check("images, tokens and a persistent hostPath that is missing are mounted, and later mounts propagate")
def others(test):
    size = {"accessModes": ["ReadWriteOnce"], "storageClassName": test.unique}
    spec = {**size, "capacity": {"storage": "1Gi"}, "hostPath": {"path": "/run/data"}}
    test.kind("v1", "PersistentVolume").create({"metadata": {"name": test.unique}, "spec": spec})
    test.kind("v1", "PersistentVolumeClaim").create({"metadata": {"name": "c"}, "spec": {**size, "resources": {"requests": {"storage": "1Gi"}}}})
    volumes = [{"name": "c", "persistentVolumeClaim": {"claimName": "c"}}, {"name": "i", "image": {"reference": BUSYBOX, "pullPolicy": "Always"}}]
    mounts = [{"name": "c", "mountPath": "/c", "mountPropagation": "HostToContainer"}, {"name": "i", "mountPath": "/i"}]
    start(test, "p", container(volumeMounts=mounts), volumes=volumes)
    subprocess.run("cd /run/data && mkdir m && mount -t tmpfs none m && echo later >m/f", shell=True, check=True)
    equal(sh(test, "p", "cat /c/m/f; head -c 4 /i/etc/passwd"), "later\nroot")
    call = "cd /var/run/secrets/kubernetes.io/serviceaccount; test -s ca.crt && cat token"
    review = test.kind("authentication.k8s.io/v1", "TokenReview").create({"spec": {"token": sh(test, "p", call)}})
    equal(review["status"]["user"]["username"], f"system:serviceaccount:{test.namespace}:default")


@check("a claim with volumeMode Block is a raw device in its container, read-only if the pod says so")
def block(test):
    with tempfile.NamedTemporaryFile() as disk:
        disk.truncate(1 << 20)
        device = subprocess.check_output(["losetup", "--find", "--show", disk.name], text=True).strip()
    try:
        size = {"accessModes": ["ReadWriteMany"], "storageClassName": test.unique, "volumeMode": "Block"}
        node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["second"]}]}
        spec = {**size, "capacity": {"storage": "1Mi"}, "local": {"path": device}, "nodeAffinity": {"required": {"nodeSelectorTerms": [node]}}}
        test.kind("v1", "PersistentVolume").create({"metadata": {"name": test.unique}, "spec": spec})
        test.kind("v1", "PersistentVolumeClaim").create({"metadata": {"name": "c"}, "spec": {**size, "resources": {"requests": {"storage": "1Mi"}}}})
        text = "test -b /dev/raw && { hostname | dd of=/dev/raw conv=fsync 2>/dev/null; head -n 1 /dev/raw; }"
        user = script(text, volumeDevices=[{"name": "c", "devicePath": "/dev/raw"}])
        for name in ("writer", "reader"):
            volumes = [{"name": "c", "persistentVolumeClaim": {"claimName": "c", "readOnly": name == "reader"}}]
            equal(lines(test, name, user, volumes=volumes), ["writer"])
    finally:
        subprocess.run(["losetup", "--detach", device], check=True)


@check("a container takes a variable from a file that an init container wrote")
def variable_files(test):
    writer = script("echo \"K='from a file'\" >/v/a.env", "init", mounts={"v": "/v"})
    env = [{"name": "X", "valueFrom": {"fileKeyRef": {"volumeName": "v", "path": "a.env", "key": "K"}}}]
    equal(lines(test, "p", script("echo $X", env=env), initContainers=[writer], volumes=[{"name": "v", "emptyDir": {}}]), ["from a file"])

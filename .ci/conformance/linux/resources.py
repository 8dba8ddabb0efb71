"""Control groups, resizing, devices, huge pages and disk limits."""

import pathlib

from checks import check, equal
from client import STRATEGIC
from linux.tools import becomes, container, create, kubectl, lines, ready, script, sh, start, until

CGROUPS = pathlib.Path("/sys/fs/cgroup")
V2 = (CGROUPS / "cgroup.controllers").exists()


def limits(group):
    """A group's limits in millicores and MiB."""
    files = (f"{group}/cpu.max", f"{group}/memory.max") if V2 else (f"cpu/{group}/cpu.cfs_quota_us", f"memory/{group}/memory.limit_in_bytes")
    cpu, memory = (int((CGROUPS / file).read_text().split()[0]) for file in files)
    return cpu // 100, memory >> 20


def both(cpu, memory):
    amounts = {"cpu": f"{cpu}m", "memory": f"{memory}Mi"}
    return {"requests": amounts, "limits": amounts}


@check("a pod's control group has the sum of its containers' limits, follows a resize, and is removed with the pod")
def resize(test):
    pod = start(test, "p", *(container(name=name, resources=both(100, 32)) for name in "ab"))
    group = f"kubepods/pod{pod['metadata']['uid']}"
    equal(limits(group), (200, 64))
    ids = [one["containerID"].split("/")[-1] for one in pod["status"]["containerStatuses"]]
    for a, b in ((400, 96), (300, 48)), ((50, 24), (500, 64)), ((50, 20), (50, 20)):
        containers = [{"name": "a", "resources": both(*a)}, {"name": "b", "resources": both(*b)}]
        test.kind("v1", "Pod").patch("p", {"spec": {"containers": containers}}, STRATEGIC, "resize")
        becomes(lambda: [limits(f"{group}/{inner}") for inner in (*ids, "")], [a, b, (a[0] + b[0], a[1] + b[1])])
    kubectl(test, "delete", "pod", "p")
    equal([*CGROUPS.glob(group), *CGROUPS.glob(f"*/{group}")], [])


@check("pods are in the groups of their QoS classes, and are killed above the pod's memory limit")
def classes(test):
    start(test, "free")
    equal(sh(test, "free", "cat /proc/1/oom_score_adj"), "1000")
    weight = CGROUPS / ("kubepods/besteffort/cpu.weight" if V2 else "cpu/kubepods/besteffort/cpu.shares")
    equal(int(weight.read_text()), 1 if V2 else 2)
    # Version 2 also kills the shell.
    greedy = script(f"sleep 2; {'' if V2 else 'exec'} dd if=/dev/zero of=/dev/null bs=200M count=1; sleep 600")
    resources = {"requests": {"cpu": "100m", "memory": "16Mi"}, "limits": {"cpu": "500m", "memory": "32Mi"}}
    pod = create(test, "p", greedy, container(name="d"), resources=resources, restartPolicy="Never")
    until(test, "p", lambda status: status["containerStatuses"][0]["state"]["terminated"]["exitCode"] == 137, "it is killed")
    equal(limits(f"kubepods/burstable/pod{pod['metadata']['uid']}"), (500, 32))


@check("a granted device goes to one pod after the other")
def devices(test):
    asks = container(resources={"limits": {"example.com/zeros": "1"}})
    start(test, "one", asks, container(name="other"))
    equal(sh(test, "one", "head -c 3 /run/zeros | wc -c"), "3")
    sh(test, "one", "test ! -e /run/zeros", "other")
    create(test, "two", asks)
    until(test, "two", lambda status: "Insufficient example.com/zeros" in str(status), "it waits")
    kubectl(test, "delete", "pod", "one")
    ready(test, "two")


@check("a pod gets huge pages up to its limit", slow=True)
def huge_pages(test):
    pool = pathlib.Path("/sys/kernel/mm/hugepages/hugepages-2048kB/nr_hugepages")
    before = pool.read_text()
    test.after.append(lambda: pool.write_text(before))
    pool.write_text(str(int(before) + 4))
    text = "fallocate -l 4194304 /v/a && echo fits; fallocate -l 2097152 /v/b 2>/dev/null || echo full; grep -c '/v hugetlbfs' /proc/mounts"
    uses = script(text, mounts={"v": "/v"}, resources={"limits": {"hugepages-2Mi": "4Mi", "memory": "32Mi"}})
    equal(lines(test, "p", uses, volumes=[{"name": "v", "emptyDir": {"medium": "HugePages"}}]), ["fits", "full", "1"])
    kubectl(test, "delete", "pod", "p")
    assert "huge-pages" not in pathlib.Path("/proc/mounts").read_text()


@check("a pod that writes more than its limit into its container is evicted", slow=True)
def disk(test):
    create(test, "p", script("head -c 3000000 /dev/zero >/file; sleep 600", resources={"limits": {"ephemeral-storage": "1Mi"}}))
    until(test, "p", lambda status: status["reason"] == "Evicted", "its eviction")

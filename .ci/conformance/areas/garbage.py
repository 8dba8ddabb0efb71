"""What is left when an owner is deleted."""

import time

from checks import check, equal, eventually
from client import STRATEGIC
from parts import controller, pod, workload


def deleted_with(test, policy, replicas=2):
    """A controller is deleted so, once it has made all its pods. Returns the controllers and the pods."""
    controllers, pods = test.kind("v1", "ReplicationController"), test.kind("v1", "Pod")
    made = controllers.create(controller("rc", replicas))
    eventually(lambda: controllers.get("rc")["status"]["replicas"] == replicas, "the pods are made")
    controllers.delete("rc", propagationPolicy=policy, preconditions={"uid": made["metadata"]["uid"]})
    return controllers, pods


@check("pods go with their controller")
def background(test):
    controllers, pods = deleted_with(test, "Background")
    eventually(lambda: not controllers.items() and not pods.items(), "all are gone")


@check("pods outlive their controller when the request says so")
def orphans(test):
    controllers, pods = deleted_with(test, "Orphan", 10)
    eventually(lambda: not controllers.items(), "the controller is gone")
    time.sleep(3)
    left = pods.items()
    equal(len(left), 10)
    assert not any(one["metadata"].get("ownerReferences") or one["metadata"].get("deletionTimestamp") for one in left)


@check("a controller waits for its pods when the request says so")
def foreground(test):
    controllers, pods = test.kind("v1", "ReplicationController"), test.kind("v1", "Pod")
    controllers.create(controller("rc", 10))
    eventually(lambda: controllers.get("rc")["status"]["replicas"] == 10, "the pods are made")
    names = [one["metadata"]["name"] for one in pods.items()]
    # One pod stays until it is told to go.
    pods.patch(names[0], {"metadata": {"finalizers": ["example.com/hold"]}}, STRATEGIC)
    controllers.delete("rc", propagationPolicy="Foreground")
    eventually(lambda: len(pods.items()) == 1, "the others are gone")
    found = controllers.get("rc")["metadata"]
    assert found["deletionTimestamp"]
    equal(found["finalizers"], ["foregroundDeletion"])
    pods.patch(names[0], {"metadata": {"finalizers": None}})
    eventually(lambda: not controllers.items() and not pods.items(), "all are gone")


def deployment_deleted(test, policy):
    deployments, sets = test.kind("apps/v1", "Deployment"), test.kind("apps/v1", "ReplicaSet")
    made = deployments.create(workload("d", 2, strategy={"type": "RollingUpdate"}))
    eventually(sets.items, "the replica set is made")
    deployments.delete("d", propagationPolicy=policy, preconditions={"uid": made["metadata"]["uid"]})
    eventually(lambda: not deployments.items(), "the deployment is gone")
    return sets


@check("a deployment's replica sets and pods go with it")
def deployment_background(test):
    sets, pods = deployment_deleted(test, "Background"), test.kind("v1", "Pod")
    eventually(lambda: not sets.items() and not pods.items(), "all are gone")


@check("a deployment's replica sets outlive it when the request says so")
def deployment_orphans(test):
    sets = deployment_deleted(test, "Orphan")
    time.sleep(3)
    left = sets.items()
    equal(len(left), 1)
    owners = left[0]["metadata"].get("ownerReferences", [])
    assert not any(owner.get("controller") for owner in owners), owners


@check("pods with another owner outlive the one that is deleted")
def second_owner(test):
    controllers, pods = test.kind("v1", "ReplicationController"), test.kind("v1", "Pod")
    going = controllers.create(controller("going", 10, {"a": "b"}))
    stays = controllers.create(controller("stays", 0, {"a": "b", "c": "d"}))
    eventually(lambda: controllers.get("going")["status"]["replicas"] == 10, "the pods are made")
    owner = {"apiVersion": "v1", "kind": "ReplicationController", "name": "stays", "uid": stays["metadata"]["uid"]}
    for one in pods.items()[:5]:
        pods.patch(one["metadata"]["name"], {"metadata": {"ownerReferences": [owner]}}, STRATEGIC)
    controllers.delete("going", propagationPolicy="Foreground", preconditions={"uid": going["metadata"]["uid"]})
    eventually(lambda: not controllers.exists("going"), "the controller is gone")
    # The controller may have replaced a pod just before it has seen its own deletion.
    eventually(lambda: len(pods.items()) <= 5, "the other pods are gone")
    left = pods.items()
    equal(len(left), 5)
    for one in left:
        assert "deletionTimestamp" not in one["metadata"]
        equal([owner["name"] for owner in one["metadata"]["ownerReferences"]], ["stays"])


@check("pods that own each other in a circle are all deleted")
def circle(test):
    pods = test.kind("v1", "Pod")
    made = [pods.create(pod(f"pod{number}")) for number in (1, 2, 3)]
    for number, one in enumerate(made):
        owner = made[number - 1]["metadata"]
        reference = {"apiVersion": "v1", "kind": "Pod", "name": owner["name"], "uid": owner["uid"]}
        reference.update(controller=True, blockOwnerDeletion=True)
        patch = {"metadata": {"ownerReferences": [reference]}}
        patched = pods.patch(one["metadata"]["name"], patch, STRATEGIC)
        equal(patched["metadata"]["ownerReferences"], [reference])
    uid = made[0]["metadata"]["uid"]
    pods.delete("pod1", propagationPolicy="Foreground", preconditions={"uid": uid})
    eventually(lambda: not pods.items(), "all are gone")

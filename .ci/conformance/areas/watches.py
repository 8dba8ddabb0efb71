"""Watches, and lists in pages."""

import threading

from checks import check, equal, eventually
from client import Refused


def changer(maps):
    def write(name, **data):
        return maps.change(name, lambda value: value.setdefault("data", {}).update(data))

    return write


@check("each watch sees the objects that its selector takes, and no other")
def selectors(test):
    maps = test.kind("v1", "ConfigMap")
    write = changer(maps)
    watches = {labels: maps.watch(labels=f"watch in ({labels})") for labels in ("a", "b", "a,b")}

    def seen(by, type_, version=None):
        for labels in by:
            event = watches[labels].next()
            equal(event["type"], type_, labels)
            if version:
                equal(event["object"]["metadata"]["resourceVersion"], version)

    def make(label):
        made = maps.create({"metadata": {"name": label, "labels": {"watch": label}}})
        return made["metadata"]["resourceVersion"]

    # What a watch must not see would come before the next thing that it must.
    seen(["a", "a,b"], "ADDED", make("a"))
    seen(["a", "a,b"], "MODIFIED", write("a", mutation="1")["metadata"]["resourceVersion"])
    seen(["a", "a,b"], "MODIFIED", write("a", mutation="2")["metadata"]["resourceVersion"])
    maps.delete("a")
    seen(["a", "a,b"], "DELETED")
    seen(["b", "a,b"], "ADDED", make("b"))
    maps.delete("b")
    seen(["b", "a,b"], "DELETED")
    make("a")
    seen(["a", "a,b"], "ADDED")


@check("a watch begins at any version that there was")
def from_version(test):
    maps = test.kind("v1", "ConfigMap")
    write = changer(maps)
    maps.create({"metadata": {"name": "m", "labels": {"watch": "from"}}})
    first, second = write("m", mutation="1"), write("m", mutation="2")
    maps.delete("m")
    watch = maps.watch(first["metadata"]["resourceVersion"], "watch in (from)")
    event = watch.next()
    equal((event["type"], event["object"]), ("MODIFIED", second))
    equal(watch.next()["type"], "DELETED")


@check("a watch goes on where another one ended")
def restarted(test):
    maps = test.kind("v1", "ConfigMap")
    write = changer(maps)
    broken = maps.watch(labels="watch=again")
    maps.create({"metadata": {"name": "m", "labels": {"watch": "again"}}})
    write("m", mutation="1")
    equal(broken.next()["type"], "ADDED")
    last = broken.next()
    broken.close()
    second = write("m", mutation="2")
    watch = maps.watch(last["object"]["metadata"]["resourceVersion"], "watch=again")
    maps.delete("m")
    equal(watch.next()["object"], second)
    equal(watch.next()["type"], "DELETED")


@check("an object that leaves a selector is deleted for its watch, and added when it is back")
def relabelled(test):
    maps = test.kind("v1", "ConfigMap")
    write, watch = changer(maps), maps.watch(labels="watch=changed")

    def label(value):
        return maps.change("m", lambda one: one["metadata"]["labels"].update(watch=value))

    made = maps.create({"metadata": {"name": "m", "labels": {"watch": "changed"}}})
    first = write("m", mutation="1")
    label("other")
    write("m", mutation="2")
    back = label("changed")
    third = write("m", mutation="3")
    maps.delete("m")
    for type_, wanted in (("ADDED", made), ("MODIFIED", first), ("DELETED", None), ("ADDED", back), ("MODIFIED", third), ("DELETED", None)):
        event = watch.next()
        equal(event["type"], type_)
        assert not wanted or event["object"] == wanted, f"{event} is not {wanted}"


@check("watches that begin at different versions see the same order")
def same_order(test):
    maps, stop = test.kind("v1", "ConfigMap"), threading.Event()

    def produce():
        number, there = 0, []
        while not stop.is_set():
            name = f"m{number % 7}"
            if number % 3 == 2 and there:
                maps.delete(there.pop(0))
            elif name in there:
                maps.patch(name, {"data": {"number": str(number)}})
            else:
                maps.create({"metadata": {"name": name}})
                there.append(name)
            number += 1

    # From version 0, the first watch would begin with the objects that exist by then, in the order of their names.
    version = maps.list()["metadata"]["resourceVersion"]
    producer = threading.Thread(target=produce)
    producer.start()
    try:
        watches = []
        for _ in range(60):
            watches.append(maps.watch(version))
            events = [watch.next()["object"]["metadata"]["resourceVersion"] for watch in watches]
            version = events[0]
            equal(set(events), {version}, "all watches' next version")
    finally:
        stop.set()
        producer.join()
        for watch in watches:
            watch.close()


def many(test, count=400):
    """Objects of which no list shows all at once. Their kind is the one that the official tests take."""
    templates = test.kind("v1", "PodTemplate")
    spec = {"containers": [{"name": "test", "image": "test2"}]}
    for number in range(count):
        templates.create({"metadata": {"name": f"template-{number:04}"}, "template": {"spec": spec}})
    return templates


def pages(resource, found, count, limit, **query):
    """Reads on to the end, and judges each page."""
    version = None
    while True:
        page = resource.list(limit=limit, **query)
        metadata = page["metadata"]
        assert len(page["items"]) <= limit
        version = version or metadata["resourceVersion"]
        equal(metadata["resourceVersion"], version, "a page's version")
        for item in page["items"]:
            equal(item["metadata"]["name"], f"template-{found:04}")
            found += 1
        equal(metadata.get("remainingItemCount"), count - found or None, "remaining")
        if not metadata.get("continue"):
            equal(found, count)
            return version
        query = {"continue": metadata["continue"]}


@check("lists come in pages of one version")
def paged(test):
    templates = many(test)
    for _ in range(3):
        pages(templates, 0, 400, 17)
    equal(len(templates.list(limit=401)["items"]), 400)


@check("a list goes on after its version was compacted, as of now", slow=True)
def compacted(test):
    templates = many(test)
    first = templates.list(limit=40)["metadata"]

    def expired():
        try:
            templates.list(limit=40, **{"continue": first["continue"]})
        except Refused as refusal:
            equal((refusal.code, refusal.reason), (410, "Expired"))
            return refusal.status["metadata"]["continue"]

    again = eventually(expired, "the token expires", 600)
    version = pages(templates, 40, 400, 40, **{"continue": again})
    assert version != first["resourceVersion"]

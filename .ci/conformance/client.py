"""A client of the API that asks as client-go does: typed kinds by protobuf, others as JSON, answers always as JSON."""

import http.client
import json
import queue
import ssl
import threading
import time
import urllib.parse

import protobuf
from harness import ApiError

MERGE = "application/merge-patch+json"
STRATEGIC = "application/strategic-merge-patch+json"
JSON_PATCH = "application/json-patch+json"
APPLY = "application/apply-patch+yaml"
PROTOBUF = "application/vnd.kubernetes.protobuf"


class Refused(ApiError):
    """An answer that is no success, with its `Status`."""

    def __init__(self, code, body):
        try:
            self.status = json.loads(body)
        except ValueError:
            self.status = {"message": body.decode(errors="replace")}
        self.code, self.reason = code, self.status.get("reason")
        self.message = self.status.get("message", "")
        super().__init__(f"{code} {self.reason}: {self.message}")


class Answer:
    def __init__(self, response, body):
        self.code, self.headers, self.body = response.status, response.headers, body

    def json(self):
        return json.loads(self.body)


class Client:
    """Requests of one user. A thread has a connection of its own."""

    def __init__(self, address, context, headers=None):
        self.address, self.context, self.headers = address, context, headers or {}
        self.local = threading.local()

    def acting_as(self, user, groups, uid=""):
        """The same user, who impersonates another one."""
        headers = [("Impersonate-User", user)] + [("Impersonate-Group", group) for group in groups]
        return Client(self.address, self.context, dict_of(headers + ([("Impersonate-Uid", uid)] if uid else [])))

    def with_token(self, token):
        """A user who has a token and no certificate."""
        context = ssl.create_default_context()
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        return Client(self.address, context, {"Authorization": [f"Bearer {token}"]})

    def connect(self, seconds=60):
        return http.client.HTTPSConnection(self.address, context=self.context, timeout=seconds)

    def begin(self, connection, method, path, query=None, body=None, headers=None):
        if query:
            path += "?" + urllib.parse.urlencode({key: value for key, value in query.items() if value is not None})
        connection.putrequest(method, path)
        for name, values in self.headers.items():
            for value in values:
                connection.putheader(name, value)
        for name, value in (headers or {}).items():
            connection.putheader(name, value)
        if body is not None:
            connection.putheader("Content-Length", str(len(body)))
        connection.endheaders(body)
        return connection.getresponse()

    def call(self, method, path, query=None, body=None, headers=None):
        """One request and its whole answer; raises `Refused` from 400 on."""
        for last in (False, True):
            connection = getattr(self.local, "connection", None) or self.connect()
            self.local.connection = connection
            try:
                response = self.begin(connection, method, path, query, body, headers)
                answer = Answer(response, response.read())
                break
            except (http.client.HTTPException, OSError):
                # The server closes connections that were idle.
                connection.close()
                self.local.connection = None
                if last:
                    raise
        if answer.code >= 400:
            raise Refused(answer.code, answer.body)
        return answer

    def get(self, path, accept="application/json", **query):
        return self.call("GET", path, query, headers={"Accept": accept}).json()

    def kind(self, api_version, kind, namespace=None):
        """The resource of a kind, as discovery describes it."""
        prefix = "/apis/" if "/" in api_version else "/api/"
        for found in self.get(prefix + api_version)["resources"]:
            if found["kind"] == kind and "/" not in found["name"]:
                return Resource(self, api_version, kind, found["name"], namespace if found["namespaced"] else None)
        raise AssertionError(f"{api_version} {kind} is not served")


def dict_of(pairs):
    headers = {}
    for name, value in pairs:
        headers.setdefault(name, []).append(value)
    return headers


class Resource:
    """What can be asked of a kind, in one namespace or in all."""

    def __init__(self, client, api_version, kind, plural, namespace):
        self.client, self.api_version, self.kind, self.namespace = client, api_version, kind, namespace
        self.plural = plural
        self.root = ("/apis/" if "/" in api_version else "/api/") + api_version

    def path(self, name=None, sub=None):
        parts = [self.root]
        if self.namespace:
            parts += ["namespaces", self.namespace]
        return "/".join(parts + [self.plural] + ([name] if name else []) + ([sub] if sub else []))

    def everywhere(self):
        return Resource(self.client, self.api_version, self.kind, self.plural, None)

    def send(self, method, path, value, query, api_version=None, kind=None):
        api_version = api_version or value.get("apiVersion", self.api_version)
        kind = kind or value.get("kind", self.kind)
        value = {"apiVersion": api_version, "kind": kind, **value}
        body, content = protobuf.encode(api_version, kind, value), PROTOBUF
        if body is None:
            body, content = json.dumps(value).encode(), "application/json"
        headers = {"Content-Type": content, "Accept": f"{PROTOBUF},application/json"}
        return self.client.call(method, path, query, body, headers).json()

    def create(self, value, sub=None, name=None, **query):
        return self.send("POST", self.path(name, sub), value, query)

    def get(self, name, sub=None):
        return self.client.get(self.path(name, sub))

    def exists(self, name):
        try:
            self.get(name)
            return True
        except Refused as refused:
            if refused.code != 404:
                raise
            return False

    def list(self, labels=None, fields=None, **query):
        return self.client.get(self.path(), labelSelector=labels, fieldSelector=fields, **query)

    def items(self, labels=None, fields=None):
        return self.list(labels, fields)["items"]

    def update(self, value, sub=None, **query):
        return self.send("PUT", self.path(value["metadata"]["name"], sub), value, query)

    def change(self, name, edit, sub=None):
        """Reads, edits and replaces, again after a conflict."""
        for _ in range(20):
            value = self.get(name)
            edit(value)
            try:
                return self.update(value, sub)
            except Refused as refused:
                if refused.code != 409:
                    raise
        raise AssertionError(f"{self.kind} {name}: twenty conflicts one after the other")

    def patch(self, name, patch, how=MERGE, sub=None, **query):
        body = patch if isinstance(patch, bytes) else json.dumps(patch).encode()
        headers = {"Content-Type": how, "Accept": f"{PROTOBUF},application/json"}
        return self.client.call("PATCH", self.path(name, sub), query, body, headers).json()

    def delete(self, name, **options):
        return self.send("DELETE", self.path(name), options, {}, *self.options_kind())

    def delete_collection(self, labels=None, fields=None, **options):
        query = {"labelSelector": labels, "fieldSelector": fields}
        return self.send("DELETE", self.path(), options, query, *self.options_kind())

    def options_kind(self):
        # A typed client's options have the group of its kind.
        typed = (self.api_version, self.kind) in protobuf.KINDS
        return (self.api_version if typed else "v1", "DeleteOptions")

    def watch(self, since=None, labels=None, fields=None, **query):
        query = {"watch": "true", "resourceVersion": since, "labelSelector": labels, "fieldSelector": fields, **query}
        return Watch(self.client, self.path(), query)


class Watch:
    """Events as they come, kept by a thread until somebody asks for them."""

    def __init__(self, client, path, query):
        self.connection = client.connect(None)
        response = client.begin(self.connection, "GET", path, query, headers={"Accept": "application/json"})
        if response.status >= 400:
            raise Refused(response.status, response.read())
        self.events = queue.Queue()
        threading.Thread(target=self.read, args=(response,), daemon=True).start()

    def read(self, response):
        try:
            for line in response:
                self.events.put(json.loads(line))
        except (OSError, ValueError, AttributeError, http.client.HTTPException):
            pass  # closed by this side
        self.events.put(None)

    def next(self, seconds=120):
        """The next event; fails where none comes in time."""
        try:
            event = self.events.get(timeout=seconds)
        except queue.Empty:
            raise AssertionError(f"no event within {seconds} seconds") from None
        assert event is not None, "the watch ended"
        return event

    def until(self, wanted, what, seconds=120):
        """The first event that is wanted; those before it are passed over."""
        end = time.monotonic() + seconds
        seen = []
        while True:
            try:
                event = self.next(max(0.01, end - time.monotonic()))
            except AssertionError as none:
                raise AssertionError(f"{what}: {none}; seen: {seen}") from None
            if wanted(event):
                return event
            seen.append((event["type"], event["object"].get("metadata", {}).get("name")))

    def close(self):
        socket = self.connection.sock
        if socket:
            try:
                socket.shutdown(2)
            except OSError:
                pass
        self.connection.close()

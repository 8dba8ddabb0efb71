"""A small client of the Kubernetes API for the checks that are written in Python."""

import base64
import http.client
import json
import re
import ssl
import tempfile
import time
from collections.abc import Callable
from typing import Any, TypeVar

Object = dict[str, Any]
T = TypeVar("T")


class ApiError(Exception):
    """The server has responded with an error."""


# What a request raises while the server is down or does not have an object yet.
UNAVAILABLE = (ApiError, OSError, http.client.HTTPException)


class Client:
    """Sends requests on one connection, with the credentials of a kubeconfig that sampan has written."""

    def __init__(self, kubeconfig: str, port: int | None = None) -> None:
        def field(name: str) -> str:
            found = re.search(rf"{name}: *\"?([^\s\"]+)", kubeconfig)
            if not found:
                raise ApiError(f"the kubeconfig has no {name}")
            return found[1]

        context = ssl.create_default_context(cadata=base64.b64decode(field("certificate-authority-data")).decode())
        with tempfile.NamedTemporaryFile() as file:
            file.write(base64.b64decode(field("client-certificate-data")) + base64.b64decode(field("client-key-data")))
            file.flush()
            context.load_cert_chain(file.name)
        port = port or int(field("server").rsplit(":", 1)[1])
        self.context = context
        self.connection = http.client.HTTPSConnection("127.0.0.1", port, context=context, timeout=60)

    def send(self, method: str, path: str, body: Object | None = None) -> tuple[int, str]:
        """Returns the response's status code and body."""
        kind = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        try:
            self.connection.request(method, path, json.dumps(body) if body else None, {"Content-Type": kind})
            response = self.connection.getresponse()
            return response.status, response.read().decode()
        except UNAVAILABLE:
            self.connection.close()
            raise

    def call(self, method: str, path: str, body: Object | None = None) -> Object:
        """Returns the object in the response, or raises `ApiError`."""
        code, text = self.send(method, path, body)
        if code >= 300:
            raise ApiError(f"{method} {path}: {code} {text}")
        result: Object = json.loads(text)
        return result

    def get(self, path: str) -> Object:
        return self.call("GET", path)

    def delete(self, path: str) -> None:
        """Deletes an object and its dependents, and waits until it is gone."""
        self.call("DELETE", f"{path}?propagationPolicy=Foreground")
        until(f"the deletion of {path}", lambda: self.send("GET", path)[0] == 404)


def until(what: str, look: Callable[[], T | None], pause: float = 0.05, timeout: float = 600) -> T:
    """Repeats a call until it returns something. The timeout only keeps a failed check from hanging."""
    deadline, last = time.monotonic() + timeout, ""
    while time.monotonic() < deadline:
        try:
            if found := look():
                return found
        except UNAVAILABLE as error:
            last = f": {error}"
        time.sleep(pause)
    raise SystemExit(f"FAILED  timed out waiting for {what}{last}")

"""The program of the image `server`: tells its host name by HTTP and UDP on port 8080, and is a webhook on port 8443."""

import base64
import encodings.idna  # noqa: F401 (sockets import it late)
import http.server
import json
import os
import signal
import socket
import ssl
import sys
import threading
import time


class Handler(http.server.BaseHTTPRequestHandler):
    def answer(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        path = self.path.split("?")[0]
        if path.startswith("/hook/"):
            review = json.loads(body)
            text = json.dumps({**review, "response": hook(path[6:], review["request"])})
        elif path.startswith("/apis/"):
            text = json.dumps({"kind": "APIResourceList", "resources": [], "user": self.headers["X-Remote-User"]})
        elif path == "/page":
            text = '<a href="/a" title="/b"><img src="//c">'
        else:
            text = {"/client": self.client_address[0], "/method": self.command}.get(path, socket.gethostname())
        self.send_response(500 if path == "/fail" else 200)
        self.send_header("Content-Type", "text/html" if path == "/page" else "application/json")
        self.send_header("Location", "/a")
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = do_OPTIONS = answer


def hook(name, request):
    response = {"uid": request["uid"], "allowed": name != "deny", "status": {"message": "the webhook says no"}}
    if name == "slow":
        time.sleep(5)
    if name == "mutate":
        patch = [{"op": "add", "path": "/metadata/annotations", "value": {"mutated": "yes"}}]
        if request["kind"]["kind"] == "Pod":
            patch.append({"op": "add", "path": "/spec/initContainers", "value": [{"name": "added", "image": "sampan/hello"}]})
        response.update(patchType="JSONPatch", patch=base64.b64encode(json.dumps(patch).encode()).decode())
    if name == "convert":
        objects = [{**one, "apiVersion": request["desiredAPIVersion"], "converted": True} for one in request["objects"]]
        for one in objects:
            # The field `v1` is called `v2` in that version.
            one[one["apiVersion"][-2:]] = one.pop("v1", None) or one.pop("v2", None)
        return {"uid": request["uid"], "result": {"status": "Success"}, "convertedObjects": objects}
    return response


def main():
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    datagrams = socket.socket(type=socket.SOCK_DGRAM)
    datagrams.bind(("", 8080))
    secure, plain = (http.server.ThreadingHTTPServer(("", port), Handler) for port in (8443, 8080))
    if os.path.exists("/tls"):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain("/tls/tls.crt", "/tls/tls.key")
        secure.socket = context.wrap_socket(secure.socket, server_side=True)
    for server in secure, plain:
        threading.Thread(target=server.serve_forever, args=[60]).start()
    while True:
        datagrams.sendto(socket.gethostname().encode(), datagrams.recvfrom(100)[1])


if sys.argv[1:] == ["--modules"]:
    print(*(module.__file__ for name, module in sys.modules.items() if name != "__main__" and hasattr(module, "__file__")))
elif sys.argv[1:2] == ["--udp"]:
    client = socket.socket(type=socket.SOCK_DGRAM)
    client.settimeout(3)
    client.connect((sys.argv[2], int(sys.argv[3])))
    client.send(b"?")
    print(client.recv(100).decode())
else:
    main()

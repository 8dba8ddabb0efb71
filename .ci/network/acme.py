"""The Ingress gets certificates from Pebble by HTTP, by RFC 2136 and by a webhook. BIND serves the zone.

acme.py SAMPAN
"""

import base64
import json
import os
import socket
import ssl
import sys
import threading
import urllib.request
from http.server import BaseHTTPRequestHandler, HTTPServer

from harness import ADD_INTERFACE, Cluster, attempt, check, is_listening, isolate, passed, run

KEY = base64.b64encode(os.urandom(32)).decode()
SETTINGS = "/api/v1/namespaces/kube-system/secrets"
ZONE = "$TTL 1\n@ SOA ns admin 1 1 1 1 1\n@ NS ns\nns A 127.0.0.1\nplain A 192.0.2.1\n"
RFC_2136 = {"rfc2136.server": "127.0.0.1:5353", "rfc2136.zone": "test", "rfc2136.keyName": "device", "rfc2136.key": KEY}
# The paths that the webhook has been called at.
CALLS: list[str] = []


class Webhook(BaseHTTPRequestHandler):
    """Changes the zone as a DNS provider would."""

    def do_POST(self) -> None:
        record = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        action = {"/present": "add", "/cleanup": "delete"}[self.path]
        script = f'server 127.0.0.1 5353\nzone test\nupdate {action} {record["fqdn"]} 1 TXT "{record["value"]}"\nsend\n'
        run("nsupdate", "-y", f"hmac-sha256:device:{KEY}", stdin=script)
        CALLS.append(f"{self.path} {self.headers['Authorization']}")
        self.send_response(204)
        self.end_headers()


class Lab(Cluster):
    """A server, an authority and a DNS server."""

    def start(self) -> None:
        work = self.work
        (work / "zone").write_text(ZONE)
        (work / "named.conf").write_text(
            f'options {{ directory "{work}"; listen-on port 5353 {{ 127.0.0.1; }}; listen-on-v6 {{ none; }}; recursion no;\n'
            f'dnssec-validation no; }};\nkey device {{ algorithm hmac-sha256; secret "{KEY}"; }};\n'
            'zone "test" { type primary; file "zone"; allow-update { key device; }; };\n'
        )
        self.spawn("named", "named", "-g", "-c", work / "named.conf")
        key = ["-newkey", "rsa:2048", "-nodes", "-keyout", f"{work}/key", "-out", f"{work}/certificate", "-subj", "/CN=pebble"]
        run("openssl", "req", "-x509", *key, "-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE")
        addresses = {"listenAddress": "127.0.0.1:14000", "managementListenAddress": "127.0.0.1:15000", "httpPort": 80}
        files = {"certificate": f"{work}/certificate", "privateKey": f"{work}/key"}
        (work / "pebble.json").write_text(json.dumps({"pebble": addresses | files}))
        os.environ["PEBBLE_VA_NOSLEEP"] = "1"
        self.spawn("pebble", "pebble", "-config", work / "pebble.json", "-dnsserver", "127.0.0.1:5353")
        threading.Thread(target=HTTPServer(("127.0.0.1", 8053), Webhook).serve_forever, daemon=True).start()
        self.start_node("a", "server")
        self.await_api()
        self.wait("Pebble", lambda: is_listening("127.0.0.1", 15000))

    def configure(self, values: dict[str, str]) -> None:
        """Replaces the Secret `acme`."""
        common = {"directory": "https://127.0.0.1:14000/dir", "ca.crt": (self.work / "certificate").read_text()}
        self.api().send("DELETE", f"{SETTINGS}/acme")
        self.api().call("POST", SETTINGS, {"metadata": {"name": "acme"}, "stringData": common | values})

    def request(self, name: str, host: str) -> None:
        """Creates an Ingress that asks for a certificate."""
        backend = {"service": {"name": "web", "port": {"number": 80}}}
        rule = {"host": host, "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}}
        metadata = {"name": name, "annotations": {"kubernetes.io/tls-acme": "true"}}
        ingress = {"metadata": metadata, "spec": {"rules": [rule], "tls": [{"secretName": name}]}}
        self.api().call("POST", "/apis/networking.k8s.io/v1/namespaces/default/ingresses", ingress)

    def await_trust(self, host: str) -> None:
        """Waits until a client that trusts only Pebble accepts the Ingress's certificate."""
        management = ssl.create_default_context(cafile=self.work / "certificate")
        with urllib.request.urlopen("https://127.0.0.1:15000/roots/0", context=management) as response:
            client = ssl.create_default_context(cadata=response.read().decode())

        def is_trusted() -> bool:
            with socket.create_connection(("192.0.2.1", 443)) as plain, client.wrap_socket(plain, server_hostname=host):
                return True

        self.wait(f"a certificate for {host}", is_trusted, 60)
        passed(f"a client trusts the certificate of {host}")

    def problems(self) -> str:
        return attempt(self.sampan, "health", "--data-dir", self.data_dir("a")).stdout


def main(sampan: str) -> None:
    isolate(ADD_INTERFACE)
    with Lab("acme", sampan) as lab:
        lab.start()
        lab.configure({})
        lab.request("plain", "plain.test")
        lab.await_trust("plain.test")

        lab.configure(RFC_2136 | {"propagationSeconds": "0", "rfc2136.key": base64.b64encode(bytes(32)).decode()})
        lab.request("wildcard", "*.nat.test")
        lab.wait("a problem", lambda: "ACME has not issued" in lab.problems())
        passed("a wrong key is in the list of problems")
        lab.api().delete("/apis/networking.k8s.io/v1/namespaces/default/ingresses/wildcard")
        lab.wait("the end of the problem with its Ingress", lambda: "ACME" not in lab.problems())
        lab.request("wildcard", "*.nat.test")
        lab.configure(RFC_2136 | {"propagationSeconds": "0"})
        lab.await_trust("any.nat.test")
        lab.wait("the end of the problem", lambda: "ACME" not in lab.problems())

        lab.configure({"webhook.url": "http://127.0.0.1:8053", "webhook.authorization": "Bearer x", "propagationSeconds": "0"})
        lab.request("hook", "hook.test")
        lab.await_trust("hook.test")
        check("the webhook's record is withdrawn", CALLS, ["/present Bearer x", "/cleanup Bearer x"])


if __name__ == "__main__":
    main(sys.argv[1])

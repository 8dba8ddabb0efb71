"""Real programs, deployed as courses on Kubernetes deploy them."""

from checks import check, equal, eventually
from linux.images import NGINX, REDIS
from linux.machines import ADDRESSES
from linux.tools import becomes, container, create, get, kubectl, log, ready, rolled_out, script, server, service, sh, start, workload

GUESTBOOK = """#!/bin/sh
printf 'Content-Type: text/plain\\r\\n\\r\\n'
if [ -n "$QUERY_STRING" ]; then redis-cli -h leader rpush guests "$QUERY_STRING"; else redis-cli -h follower lrange guests 0 -1; fi
"""
PING = {"exec": {"command": ["redis-cli", "ping"]}, "periodSeconds": 2, "timeoutSeconds": 10}


@check("the guestbook writes to a redis leader and reads from its followers")
def guestbook(test):
    test.kind("v1", "ConfigMap").create({"metadata": {"name": "page"}, "data": {"guests": GUESTBOOK}})
    for name, replicas, args in ("leader", 1, ["--repl-diskless-sync-delay", "0"]), ("follower", 2, ["--replicaof", "leader", "6379"]):
        service(test, name, 6379, 6379)
        workload(test, "Deployment", name, container(REDIS, args=args, readinessProbe=PING), replicas=replicas)
    web = script("exec httpd -f -p 8080 -h /www", image=REDIS, mounts={"page": "/www/cgi-bin"})
    volumes = [{"name": "page", "configMap": {"name": "page", "defaultMode": 0o755}}]
    workload(test, "Deployment", "web", web, pod={"volumes": volumes}, replicas=2)
    port = service(test, "web", type="NodePort")["ports"][0]["nodePort"]
    for name in "leader", "follower", "web":
        rolled_out(test, f"deployment/{name}")
    eventually(lambda: get(ADDRESSES["first"], port, "/cgi-bin/guests?hello").isdigit(), "the entry is written")
    eventually(lambda: "hello" in get(ADDRESSES["second"], port, "/cgi-bin/guests"), "a follower has the entry")


@check("nginx serves behind a Service and an Ingress, also after a rollout")
def nginx(test):
    kubectl(test, "create", "deployment", "web", f"--image={NGINX}", "--replicas=2")
    kubectl(test, "expose", "deployment", "web", "--port=80")
    kubectl(test, "create", "ingress", "web", "--rule=web.example/*=web:80")
    rolled_out(test, "deployment/web")
    becomes(lambda: get(ADDRESSES["first"], Host="web.example"), "Welcome to nginx!")
    eventually(lambda: '"GET / HTTP/1.1" 200' in kubectl(test, "logs", "-l", "app=web"), "the access log")
    kubectl(test, "rollout", "restart", "deployment/web")
    rolled_out(test, "deployment/web")
    becomes(lambda: get(ADDRESSES["second"], Host="web.example"), "Welcome to nginx!")


@check("a StatefulSet's data outlives its pod")
def database(test):
    service(test, "db", 6379, 6379, clusterIP="None")
    claim = {"metadata": {"name": "data"}, "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}
    redis = container(REDIS, args=["--appendonly", "yes"], readinessProbe=PING)
    redis["volumeMounts"] = [{"name": "data", "mountPath": "/data", "subPath": "redis"}]
    user = {"securityContext": {"runAsUser": 999, "fsGroup": 999}}
    workload(test, "StatefulSet", "db", redis, pod=user, serviceName="db", volumeClaimTemplates=[claim])
    before = ready(test, "db-0")
    becomes(lambda: sh(test, "db-0", "redis-cli -h db-0.db set boat sampan"), "OK")
    kubectl(test, "delete", "pod", "db-0")
    assert ready(test, "db-0")["metadata"]["uid"] != before["metadata"]["uid"]
    equal(sh(test, "db-0", "redis-cli get boat; hostname -f"), f"sampan\ndb-0.db.{test.namespace}.svc.cluster.local")


def start_nginx_with_sidecar(test, node):
    """Starts the pod `web`, whose nginx passes requests to WebAssembly on localhost; returns the pod."""
    data = {"default.conf": "server { listen 80; location / { proxy_pass http://127.0.0.1:8080; } }", "greeting": "Ahoy"}
    test.kind("v1", "ConfigMap").create({"metadata": {"name": "m"}, "data": data})
    sidecar = container("sampan/hello-http", "wasm", {"m": "/etc/config"}, restartPolicy="Always")
    sidecar["readinessProbe"] = {"httpGet": {"port": 8080, "path": "/healthz"}, "periodSeconds": 1}
    proxy, volumes = container(NGINX, mounts={"m": "/etc/nginx/conf.d"}), [{"name": "m", "configMap": {"name": "m"}}]
    return start(test, "web", proxy, initContainers=[sidecar], volumes=volumes, node=node)


@check("a WebAssembly sidecar shares address, localhost and volumes with nginx")
def sidecar(test):
    address = start_nginx_with_sidecar(test, "first")["status"]["podIP"]
    for host, port in (address, 80), (address, 8080), (service(test, "web")["clusterIP"], 80):
        becomes(lambda: get(host, port).splitlines()[:2], ["Ahoy from WebAssembly", "pod: web"])


@check("WebAssembly connects to Linux in its pod and beyond, with the pod's address", slow=True)
def sidecar_connects(test):
    far = start(test, "far", server(), node="second")["status"]["podIP"]
    service(test, "far")
    create(test, "p", script("sleep 600", "wasm", "sampan/toolbox"), server(), node="first")
    eventually(lambda: ready(test, "p"), "the toolbox is compiled", 600)
    own = ready(test, "p")["status"]["podIP"]
    for url, wanted in ("localhost:8080/client", "127.0.0.1"), (f"{far}:8080/client", own), ("far", "far"):
        becomes(lambda: sh(test, "p", f"wget -qO- http://{url}", "wasm"), wanted)
    assert sh(test, "p", r"printf 'GET / HTTP/1.0\r\n\r\n' | nc 127.0.0.1 8080", "wasm").endswith("\np")
    start(test, "alone", container("sampan/hello-http"), node="first")
    kubectl(test, "debug", "alone", "--image=busybox", "-c", "debug", "--", "wget", "-qO-", "http://localhost:8080/healthz")
    becomes(lambda: log(test, "alone", container="debug"), "ok\n")

"""Images made of this machine's programs, and pushed to a registry on loopback.

Debian's packages: containerd, runc, docker-registry, iproute2, openssl, busybox-static, nginx-light, redis-server,
python3.
"""

import hashlib
import http.client
import io
import json
import pathlib
import platform
import re
import subprocess
import tarfile

REGISTRY = "localhost:5000"
# The same images for the user `reader` with the password `secret`.
PRIVATE = "localhost:5001"
PASSWORDS = "reader:$2b$04$0W8CoEjmemoDmeJbhDfPCOT0x0qzMDb2O9ePSPBHcerRPWFxAatj."
PAUSE, BUSYBOX, NGINX, REDIS, SERVER, BOTH = (
    f"{REGISTRY}/{name}:1" for name in ("pause", "busybox", "nginx", "redis", "server", "both")
)
HERE = pathlib.Path(__file__).parent
LINUX = {"os": "linux", "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]}
WASM = {"os": "wasip1", "architecture": "wasm"}
OCI = "application/vnd.oci.image."

NGINX_FILES = {
    "etc/nginx/nginx.conf": "daemon off; pid /tmp/pid; events {} http { access_log /dev/stdout; include conf.d/*.conf; }",
    "etc/nginx/conf.d/default.conf": "server { listen 80; root /usr/share/nginx/html; }",
    "usr/share/nginx/html/index.html": "Welcome to nginx!",
    "var/lib/nginx/.keep": "",
}
USERS = {
    "etc/passwd": "root:x:0:0::/:/bin/sh\nsailor:x:1000:1000::/:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n",
    "etc/group": "root:x:0:\ncrew:x:50:sailor\nnogroup:x:65534:\n",
}


def output(*command):
    return subprocess.run(command, capture_output=True, text=True).stdout


def layer(copies=(), texts=None, commands=()):
    """Copies of the machine's files with the libraries that they need, new files, and links to busybox."""
    programs = [path for path in copies if "bin/" in path or path.endswith(".so")]
    libraries = re.findall(r"(/\S+) \(0x", output("ldd", *programs))
    files = {path[1:]: pathlib.Path(path).read_bytes() for path in {*copies, *libraries}}
    files.update({path: text if isinstance(text, bytes) else text.encode() for path, text in (texts or {}).items()})
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:

        def add(path, content=b"", mode=0o755, **fields):
            entry = tarfile.TarInfo(path)
            for name, value in {"size": len(content), "mode": mode, **fields}.items():
                setattr(entry, name, value)
            archive.addfile(entry, io.BytesIO(content))

        add("tmp", mode=0o1777, type=tarfile.DIRTYPE)
        for path, content in files.items():
            add(path, content)
        for name in commands:
            add(f"bin/{name}", type=tarfile.SYMTYPE, linkname="busybox")
    return buffer.getvalue()


def request(method, path, body=None, kind="application/octet-stream"):
    connection = http.client.HTTPConnection(REGISTRY)
    connection.request(method, path, body, {"Content-Type": kind})
    answer = connection.getresponse()
    assert answer.status < 300, answer.read()
    return answer


def describe(kind, content):
    return {"mediaType": OCI + kind, "digest": "sha256:" + hashlib.sha256(content).hexdigest(), "size": len(content)}


def push_blob(name, kind, content):
    described = describe(kind, content)
    upload = request("POST", f"/v2/{name}/blobs/uploads/").headers["Location"]
    request("PUT", f"{upload}&digest={described['digest']}", content)
    return described


def push_manifest(name, kind, **fields):
    content = json.dumps({"schemaVersion": 2, "mediaType": OCI + kind, **fields}).encode()
    for tag in "1", "latest":
        request("PUT", f"/v2/{name}/manifests/{tag}", content, OCI + kind)
    return describe(kind, content)


def push(name, layers, system=LINUX, **config):
    """Pushes an image with the tags 1 and latest; returns its entry for an index."""
    layers = [push_blob(name, "layer.v1.tar", content) for content in layers]
    rootfs = {"type": "layers", "diff_ids": [one["digest"] for one in layers]}
    image = {**system, "rootfs": rootfs, "config": {"Env": ["PATH=/usr/sbin:/usr/bin:/bin"], **config}}
    config = push_blob(name, "config.v1+json", json.dumps(image).encode())
    return {**push_manifest(name, "manifest.v1+json", config=config, layers=layers), "platform": system}


def push_all():
    base = layer(["/bin/busybox"], USERS, set(output("/bin/busybox", "--list").split()) - {"busybox"})
    push("pause", [base], Entrypoint=["sh", "-c", "trap 'exit 0' TERM; sleep 86400 & wait"])
    push("busybox", [base], Cmd=["sh"])
    push("echo", [base], Entrypoint=["echo", "entrypoint"], Cmd=["cmd"], User="sailor")
    push("nginx", [base, layer(["/usr/sbin/nginx"], NGINX_FILES)], Cmd=["nginx"], StopSignal="SIGQUIT")
    redis = layer(["/usr/bin/redis-server", "/usr/bin/redis-cli"])
    push("redis", [base, redis], Entrypoint=["redis-server", "--protected-mode", "no"], WorkingDir="/data")
    modules = output("/usr/bin/python3", "-S", str(HERE / "server.py"), "--modules").split()
    server = layer(["/usr/bin/python3", *modules], {"server.py": (HERE / "server.py").read_text()})
    push("server", [base, server], Entrypoint=["python3", "-S", "/server.py"])
    module = layer(texts={"hello.wasm": (HERE / "../../../modules/dist/hello.wasm").read_bytes()})
    both = [push("both", [base], Cmd=["true"]), push("both", [module], WASM, Entrypoint=["/hello.wasm"])]
    push_manifest("both", "index.v1+json", manifests=both)

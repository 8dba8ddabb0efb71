"""The signatures of a release. One Ed25519 key makes them all, in the formats of three verifiers; OpenSSL does the signing."""

import base64
import hashlib
import re
import subprocess
import tempfile
import textwrap
from pathlib import Path

from archives import sha256
from binaries import ReleaseError

# What precedes the 32 bytes of an Ed25519 key in PKCS #8, version 1.
PKCS8_PREFIX = bytes.fromhex("302e020100300506032b657004220420")
# Also in install.sh.
SSH_NAMESPACE = b"sampan-release"


def pem(label: str, der: bytes) -> str:
    return "\n".join([f"-----BEGIN {label}-----", *textwrap.wrap(base64.b64encode(der).decode(), 64), f"-----END {label}-----\n"])


def ssh_strings(*strings: bytes) -> bytes:
    return b"".join(len(string).to_bytes(4, "big") + string for string in strings)


class Key:
    """A private key from `sampan bundle key` or `openssl genpkey -algorithm ed25519`."""

    def __init__(self, path: Path) -> None:
        block = re.search(rb"-----BEGIN PRIVATE KEY-----([^-]*)-----END", path.read_bytes())
        try:
            der = base64.b64decode(block[1]) if block else b""
        except ValueError:
            der = b""
        # sampan writes version 2 of PKCS #8, which OpenSSL 3.0 cannot read. It differs in the first five bytes, and appends
        # the public key.
        if der[5:16] != PKCS8_PREFIX[5:] or len(der) < 48:
            raise ReleaseError(f"{path} is not an unencrypted Ed25519 private key in PEM: `sampan bundle key FILE` makes one")
        self._private = pem("PRIVATE KEY", PKCS8_PREFIX + der[16:48]).encode()
        self.public_der = self._openssl("pkey", "-in", "/dev/stdin", "-pubout", "-outform", "DER")

    def _openssl(self, *arguments: str) -> bytes:
        return subprocess.run(["openssl", *arguments], input=self._private, stdout=subprocess.PIPE, check=True).stdout

    def sign(self, message: bytes) -> bytes:
        """The 64 bytes that `openssl pkeyutl -verify -rawin` verifies."""
        with tempfile.NamedTemporaryFile() as file:
            file.write(message)
            file.flush()
            return self._openssl("pkeyutl", "-sign", "-rawin", "-inkey", "/dev/stdin", "-in", file.name)

    def sign_for_ssh(self, message: bytes) -> str:
        """The file that `ssh-keygen -Y verify` verifies: see PROTOCOL.sshsig of OpenSSH."""
        fields = ssh_strings(SSH_NAMESPACE, b"", b"sha512")
        signature = self.sign(b"SSHSIG" + fields + ssh_strings(hashlib.sha512(message).digest()))
        public = ssh_strings(ssh_strings(b"ssh-ed25519", self.public_der[-32:]))
        return pem("SSH SIGNATURE", b"SSHSIG\0\0\0\1" + public + fields + ssh_strings(ssh_strings(b"ssh-ed25519", signature)))

    def sign_for_upgrade(self, binary: Path) -> str:
        """The file that `sampan upgrade sign` writes: see runtime/upgrade/src/signature.rs."""
        message = f"sampan binary signature 1\nsize {binary.stat().st_size}\nsha256 {sha256(binary)}\n"
        return f"{message}ed25519 {self.sign(message.encode()).hex()}\n"

// node:crypto: the polyfill, with the engine's PBKDF2. Interpreted, a sign-in to Postgres would take seconds.
import { Buffer } from "node:buffer";
import polyfill from "@bytecodealliance/jco-std/wasi/0.2.x/node/24.x.x/crypto";

export * from "@bytecodealliance/jco-std/wasi/0.2.x/node/24.x.x/crypto";

export function pbkdf2(password, salt, iterations, length, digest, callback) {
  const algorithm = { name: "PBKDF2", hash: digest.replace(/^sha-?/i, "SHA-"), salt: toBytes(salt), iterations };
  const key = crypto.subtle.importKey("raw", toBytes(password), "PBKDF2", false, ["deriveBits"]);
  const bits = key.then((key) => crypto.subtle.deriveBits(algorithm, key, 8 * length));
  bits.then((bits) => callback(null, Buffer.from(bits)), callback);
}

const toBytes = (value) => (typeof value === "string" ? Buffer.from(value) : value);

export default { ...polyfill, pbkdf2 };

// The part of Web Crypto that makes IDs and signs requests: random values, digests and HMAC.
({ host, toBytes }) => {
  const HASHES = ["SHA-1", "SHA-256", "SHA-384", "SHA-512"];
  const MAX_RANDOM_BYTES = 65_536;

  function fail(name, message) {
    throw new DOMException(message, name);
  }

  /** The name of an algorithm, which must be one of these. */
  function nameOf(algorithm, known) {
    const name = typeof algorithm === "string" ? algorithm : algorithm?.name;
    if (name === undefined) throw new TypeError(`expected the name of an algorithm: ${known.join(", ")}`);
    const upper = String(name).toUpperCase();
    if (!known.includes(upper)) fail("NotSupportedError", `the algorithm "${name}" is not supported: expected ${known.join(", ")}`);
    return upper;
  }

  /** The bytes, hash and usages of each key, out of the script's reach. */
  const secrets = new WeakMap();

  class CryptoKey {
    constructor() {
      throw new TypeError("crypto.subtle.importKey() creates a CryptoKey");
    }
    get [Symbol.toStringTag]() {
      return "CryptoKey";
    }
  }

  function hmac(usage, algorithm, key, data) {
    nameOf(algorithm, ["HMAC"]);
    const secret = secrets.get(key);
    if (!secret) throw new TypeError("expected a key from crypto.subtle.importKey()");
    if (!secret.usages.includes(usage)) fail("InvalidAccessError", `the key's usages do not include "${usage}"`);
    return host("hash", secret.hash, toBytes(data), secret.bytes);
  }

  const subtle = {
    async digest(algorithm, data) {
      return host("hash", nameOf(algorithm, HASHES), toBytes(data)).buffer;
    },
    async importKey(format, data, algorithm, extractable, [...usages]) {
      nameOf(algorithm, ["HMAC"]);
      const hash = nameOf(algorithm.hash, HASHES);
      if (format !== "raw") fail("NotSupportedError", `the key format "${format}" is not supported: expected raw`);
      const bytes = toBytes(data).slice();
      if (!usages.length || !usages.every((usage) => usage === "sign" || usage === "verify")) {
        fail("SyntaxError", "the usages of a key for HMAC are sign and verify");
      }
      const length = bytes.length * 8;
      if (length === 0) fail("DataError", "the key is empty");
      if ((algorithm.length ?? length) !== length) fail("DataError", `the key has ${length} bits, not ${algorithm.length}`);
      const key = Object.assign(Object.create(CryptoKey.prototype), {
        type: "secret",
        extractable: !!extractable,
        algorithm: { name: "HMAC", hash: { name: hash }, length },
        usages: [...usages],
      });
      secrets.set(key, { bytes, hash, usages });
      return Object.freeze(key);
    },
    async sign(algorithm, key, data) {
      return hmac("sign", algorithm, key, data).buffer;
    },
    async verify(algorithm, key, signature, data) {
      const expected = hmac("verify", algorithm, key, data);
      const given = toBytes(signature);
      // All bytes are compared, so that the time does not tell how many were right.
      return given.length === expected.length && expected.reduce((bits, byte, at) => bits | (byte ^ given[at]), 0) === 0;
    },
  };

  for (const name of ["encrypt", "decrypt", "generateKey", "exportKey", "deriveKey", "deriveBits", "wrapKey", "unwrapKey"]) {
    subtle[name] = async () => fail("NotSupportedError", `crypto.subtle.${name}() is not supported`);
  }

  const crypto = {
    subtle,
    getRandomValues(array) {
      if (!ArrayBuffer.isView(array) || !/Int|Uint/.test(array[Symbol.toStringTag])) {
        fail("TypeMismatchError", "expected a typed array of integers");
      }
      if (array.byteLength > MAX_RANDOM_BYTES) fail("QuotaExceededError", `more than ${MAX_RANDOM_BYTES} random bytes at once`);
      toBytes(array).set(host("random", array.byteLength));
      return array;
    },
    randomUUID() {
      const bytes = host("random", 16);
      // These bits name the version, 4, and the variant.
      bytes[6] = (bytes[6] & 0x0f) | 0x40;
      bytes[8] = (bytes[8] & 0x3f) | 0x80;
      const digits = Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
      return digits.replace(/(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
    },
  };

  return { crypto, CryptoKey };
};

// Web Crypto, as far as IDs, signatures and sign-in need it.
({ host, toBytes, library, startTimer }) => {
  const MAX_RANDOM_BYTES = 65_536;
  /** PBKDF2 lets other calls run after so many iterations. */
  const ITERATIONS_PER_TURN = 10_000;
  const SIGNATURES = ["HMAC", "ECDSA", "RSASSA-PKCS1-v1_5", "RSA-PSS"];

  // Many scripts want only an ID.
  const keys = () => library("keys");

  function fail(name, message) {
    throw new DOMException(message, name);
  }

  const digest = (hash, data) => host("crypto", "digest", hash, toBytes(data));
  /** Returns the last of so many HMACs, each of the one before, and the XOR of all. */
  const iterate = (hash, key, data, count) => host("crypto", "hmac", hash, key, data, count);
  const hmac = (hash, key, data) => iterate(hash, key, data, 1)[0];

  /** The name of an algorithm, and the material and the algorithm of a key that is for it. */
  function open(parameters, known, key, usage) {
    const name = keys().nameOf(parameters, known);
    return { name, ...keys().open(key, name, usage) };
  }

  function cipher(direction, parameters, key, data) {
    const { material } = open(parameters, ["AES-GCM"], key, direction);
    const nonce = toBytes(parameters.iv);
    if (![12, 16].includes(nonce.length) || (parameters.tagLength ?? 128) !== 128) {
      fail("NotSupportedError", "AES-GCM takes an iv of 12 or 16 bytes, and a tagLength of 128");
    }
    const additional = parameters.additionalData ? toBytes(parameters.additionalData) : "";
    const result = host("crypto", "aes", direction, material, nonce, additional, toBytes(data));
    return result?.buffer ?? fail("OperationError", "the data is not authentic, or the key is wrong");
  }

  async function pbkdf2Block(hash, password, { salt, iterations }, number) {
    if (!(Number.isInteger(iterations) && iterations > 0)) fail("OperationError", "iterations must be a positive integer");
    let last = Uint8Array.of(...toBytes(salt), number >> 24, number >> 16, number >> 8, number);
    let block;
    for (let left = iterations; left > 0; left -= ITERATIONS_PER_TURN) {
      if (block) await new Promise((resolve) => startTimer(resolve, 0, []));
      let sum;
      [last, sum] = iterate(hash, password, last, Math.min(left, ITERATIONS_PER_TURN));
      block = sum.map((byte, at) => byte ^ (block?.[at] ?? 0));
    }
    return block;
  }

  async function derive(usage, parameters, key, bits) {
    const { name, material } = open(parameters, ["PBKDF2", "HKDF"], key, usage);
    const hash = keys().hashOf(parameters.hash);
    if (!(Number.isInteger(bits) && bits >= 0 && bits % 8 === 0)) fail("OperationError", "the length must be a multiple of 8");
    const extracted = name === "HKDF" && hmac(hash, toBytes(parameters.salt), material);
    if (extracted && bits / 8 > 255 * extracted.length) fail("OperationError", "HKDF gives at most 255 blocks");
    const bytes = new Uint8Array(bits / 8);
    for (let number = 1, at = 0, block = []; at < bytes.length; number++, at += block.length) {
      if (extracted) block = hmac(hash, extracted, Uint8Array.of(...block, ...toBytes(parameters.info), number));
      else block = await pbkdf2Block(hash, material, parameters, number);
      bytes.set(block.subarray(0, bytes.length - at), at);
    }
    return bytes.buffer;
  }

  const subtle = {
    digest: async (algorithm, data) => digest(keys().hashOf(algorithm), data).buffer,
    importKey: async (...values) => keys().importKey(...values),
    exportKey: async (...values) => keys().exportKey(...values),
    generateKey: async (...values) => keys().generateKey(...values),
    encrypt: async (...values) => cipher("encrypt", ...values),
    decrypt: async (...values) => cipher("decrypt", ...values),
    deriveBits: (...values) => derive("deriveBits", ...values),
    async deriveKey(parameters, key, derived, extractable, usages) {
      const bytes = await derive("deriveKey", parameters, key, keys().lengthOf(derived));
      return keys().importKey("raw", bytes, derived, extractable, usages);
    },
    async sign(parameters, key, data) {
      const { name, material, algorithm } = open(parameters, ["HMAC", "ECDSA"], key, "sign");
      if (name === "HMAC") return hmac(algorithm.hash, material, toBytes(data)).buffer;
      return host("crypto", "ecdsa", algorithm.namedCurve, "sign", material.secret, digest(keys().hashOf(parameters.hash), data)).buffer;
    },
    async verify(parameters, key, signature, data) {
      const { name, material, algorithm } = open(parameters, SIGNATURES, key, "verify");
      const given = toBytes(signature);
      if (name === "HMAC") {
        const expected = hmac(algorithm.hash, material, toBytes(data));
        // All bytes are compared, so that the time does not tell how many were right.
        return given.length === expected.length && expected.reduce((bits, byte, at) => bits | (byte ^ given[at]), 0) === 0;
      }
      const hash = algorithm.hash ?? keys().hashOf(parameters.hash);
      if (name === "ECDSA") return host("crypto", "ecdsa", algorithm.namedCurve, "verify", material.point, digest(hash, data), given) === 1;
      const salt = name === "RSA-PSS" ? Number(parameters.saltLength) : undefined;
      return host("crypto", "rsa", material.modulus, material.exponent, hash, digest(hash, data), given, salt) === 1;
    },
  };

  for (const name of ["wrapKey", "unwrapKey"]) {
    subtle[name] = async () => fail("NotSupportedError", `crypto.subtle.${name}() is not supported`);
  }

  const crypto = {
    subtle,
    getRandomValues(array) {
      if (!ArrayBuffer.isView(array) || !/Int|Uint/.test(array[Symbol.toStringTag])) {
        fail("TypeMismatchError", "expected a typed array of integers");
      }
      if (array.byteLength > MAX_RANDOM_BYTES) fail("QuotaExceededError", `more than ${MAX_RANDOM_BYTES} random bytes at once`);
      toBytes(array).set(host("crypto", "random", array.byteLength));
      return array;
    },
    randomUUID() {
      const bytes = host("crypto", "random", 16);
      // These bits name the version, 4, and the variant.
      bytes[6] = (bytes[6] & 0x0f) | 0x40;
      bytes[8] = (bytes[8] & 0x3f) | 0x80;
      const digits = bytes.toHex();
      return digits.replace(/(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
    },
  };

  return { crypto };
};

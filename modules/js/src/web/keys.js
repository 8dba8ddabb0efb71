// The keys of Web Crypto, and their formats. The material of a key is its bytes for a secret one, { point, secret } for ECDSA,
// and { modulus, exponent } for RSA.
({ host, toBytes }) => {
  const HASHES = { "SHA-1": 512, "SHA-256": 512, "SHA-384": 1024, "SHA-512": 1024 };
  /** The bytes of a coordinate, and the AlgorithmIdentifier in DER. */
  const CURVES = {
    "P-256": { size: 32, identifier: "06072a8648ce3d020106082a8648ce3d030107" },
    "P-384": { size: 48, identifier: "06072a8648ce3d020106052b81040022" },
  };
  const RSA_IDENTIFIER = "06092a864886f70d0101010500";
  const USAGES = {
    HMAC: ["sign", "verify"],
    "AES-GCM": ["encrypt", "decrypt", "wrapKey", "unwrapKey"],
    PBKDF2: ["deriveBits", "deriveKey"],
    HKDF: ["deriveBits", "deriveKey"],
    ECDSA: ["sign", "verify"],
    "RSASSA-PKCS1-v1_5": ["verify"],
    "RSA-PSS": ["verify"],
  };

  function fail(name, message) {
    throw new DOMException(message, name);
  }

  /** The name of an algorithm, which must be one of these. */
  function nameOf(algorithm, known) {
    const name = typeof algorithm === "string" ? algorithm : algorithm?.name;
    if (name === undefined) throw new TypeError(`expected the name of an algorithm: ${known.join(", ")}`);
    const found = known.find((other) => other.toUpperCase() === `${name}`.toUpperCase());
    return found ?? fail("NotSupportedError", `the algorithm "${name}" is not supported: expected ${known.join(", ")}`);
  }

  const hashOf = (algorithm) => nameOf(algorithm, Object.keys(HASHES));
  const concat = (...parts) => Uint8Array.from(parts.flatMap((part) => [...part]));
  const fromText = (text) => Uint8Array.fromBase64(text, { alphabet: "base64url" });
  const toText = (bytes) => bytes.toBase64({ alphabet: "base64url", omitPadding: true });
  const unpadded = (bytes) => bytes.subarray(Math.max(bytes.findIndex(Boolean), 0));

  /** The contents of the values in some DER. */
  function fromDer(bytes) {
    const values = [];
    for (let at = 0; at < bytes.length; ) {
      const count = bytes[at + 1] < 128 ? 0 : bytes[at + 1] - 128;
      const start = at + 2 + count;
      at = start + (count ? bytes.subarray(at + 2, start).reduce((sum, byte) => sum * 256 + byte, 0) : bytes[at + 1]);
      if (!(at <= bytes.length)) throw new RangeError("it is cut short");
      values.push(bytes.subarray(start, at));
    }
    return values;
  }

  function toDer(tag, ...parts) {
    const content = concat(...parts);
    const { length } = content;
    return concat([tag], length < 128 ? [length] : length < 256 ? [0x81, length] : [0x82, length >> 8, length & 255], content);
  }

  /** The key in a SubjectPublicKeyInfo or a PrivateKeyInfo, which must be for this algorithm. */
  function unwrap(format, data, identifier) {
    const values = fromDer(fromDer(toBytes(data))[0]);
    const [algorithm, key] = format === "spki" ? values : values.slice(1);
    if (algorithm.toHex() !== identifier) throw new RangeError("it is for another algorithm");
    return format === "spki" ? key.subarray(1) : key;
  }

  const toSpki = (identifier, key) => toDer(0x30, toDer(0x30, Uint8Array.fromHex(identifier)), toDer(3, [0], key));

  /** For each family: the formats, and the functions that read and write them. */
  const secret = {
    formats: ["raw", "jwk"],
    kty: "oct",
    read(format, data, algorithm) {
      const bytes = format === "jwk" ? fromText(data.k) : toBytes(data).slice();
      const length = bytes.length * 8;
      if (algorithm.name === "AES-GCM" && length !== 128 && length !== 256) throw new RangeError("expected 128 or 256 bits");
      if (algorithm.name === "HMAC" && length === 0) throw new RangeError("it is empty");
      if (algorithm.name === "HMAC" || algorithm.name === "AES-GCM") algorithm.length = length;
      return ["secret", bytes];
    },
    write: (format, bytes) => (format === "jwk" ? { k: toText(bytes) } : bytes.slice()),
  };

  const elliptic = {
    formats: ["raw", "jwk", "spki", "pkcs8"],
    kty: "EC",
    read(format, data, { namedCurve }) {
      const { identifier } = CURVES[namedCurve];
      const valid = (result) => result ?? fail("DataError", `it is not of the curve ${namedCurve}`);
      if (format === "jwk" && data.crv !== namedCurve) valid();
      if (format === "pkcs8" || (format === "jwk" && data.d)) {
        const bytes = format === "jwk" ? fromText(data.d) : fromDer(fromDer(unwrap(format, data, identifier))[0])[1].slice();
        return ["private", { secret: bytes, point: valid(host("crypto", "ecdsa", namedCurve, "public", bytes)) }];
      }
      const ofJwk = () => concat([4], fromText(data.x), fromText(data.y));
      const point = format === "raw" ? toBytes(data) : format === "spki" ? unwrap(format, data, identifier) : ofJwk();
      return ["public", { point: valid(host("crypto", "ecdsa", namedCurve, "check", point)) }];
    },
    write(format, { point, secret }, { namedCurve }) {
      const { size, identifier } = CURVES[namedCurve];
      const [x, y] = [point.subarray(1, 1 + size), point.subarray(1 + size)].map(toText);
      if (format === "jwk") return { crv: namedCurve, x, y, ...(secret && { d: toText(secret) }) };
      if ((format === "pkcs8") !== !!secret) fail("InvalidAccessError", `this type of key has no format "${format}"`);
      if (!secret) return format === "raw" ? point.slice() : toSpki(identifier, point);
      const key = toDer(0x30, toDer(2, [1]), toDer(4, secret), toDer(0xa1, toDer(3, [0], point)));
      return toDer(0x30, toDer(2, [0]), toDer(0x30, Uint8Array.fromHex(identifier)), toDer(4, key));
    },
  };

  const rsa = {
    formats: ["jwk", "spki"],
    kty: "RSA",
    read(format, data, algorithm) {
      if (data.d) throw new RangeError("only public keys of RSA are supported");
      const numbers = format === "jwk" ? [data.n, data.e].map(fromText) : fromDer(fromDer(unwrap(format, data, RSA_IDENTIFIER))[0]);
      const [modulus, exponent] = numbers.map((bytes) => unpadded(bytes).slice());
      if (host("crypto", "rsa", modulus, exponent, "SHA-256", "", "") === undefined) throw new RangeError("expected 1,024 to 8,192 bits");
      Object.assign(algorithm, { modulusLength: modulus.length * 8 - (Math.clz32(modulus[0]) - 24), publicExponent: exponent.slice() });
      return ["public", { modulus, exponent }];
    },
    write(format, { modulus, exponent }) {
      if (format === "jwk") return { n: toText(modulus), e: toText(exponent) };
      const integer = (bytes) => toDer(2, bytes[0] < 128 ? [] : [0], bytes);
      return toSpki(RSA_IDENTIFIER, toDer(0x30, integer(modulus), integer(exponent)));
    },
  };

  function familyOf(name, format) {
    const family = name === "ECDSA" ? elliptic : name.startsWith("RSA") ? rsa : secret;
    if (family.formats.includes(format)) return family;
    return fail("NotSupportedError", `the key format "${format}" is not supported: expected ${family.formats.join(", ")}`);
  }

  /** The material and the properties of each key, out of the script's reach. */
  const secrets = new WeakMap();

  class CryptoKey {
    constructor() {
      throw new TypeError("crypto.subtle creates a CryptoKey");
    }
    get [Symbol.toStringTag]() {
      return "CryptoKey";
    }
  }

  /** The algorithm of a key as it describes itself, without what its material adds. */
  function describe(parameters) {
    const name = nameOf(parameters, Object.keys(USAGES));
    if (name === "ECDSA") return { name, namedCurve: nameOf(parameters.namedCurve, Object.keys(CURVES)) };
    return name === "HMAC" || name.startsWith("RSA") ? { name, hash: { name: hashOf(parameters.hash) } } : { name };
  }

  function createKey(type, material, algorithm, extractable, [...usages]) {
    const allowed = { secret: USAGES[algorithm.name], public: ["verify"], private: ["sign"] }[type];
    if ((type !== "public" && !usages.length) || !usages.every((usage) => allowed.includes(usage))) {
      fail("SyntaxError", `the usages of a ${type} key for ${algorithm.name} are ${allowed.join(" and ")}`);
    }
    const key = Object.assign(Object.create(CryptoKey.prototype), { type, extractable: !!extractable, algorithm, usages });
    secrets.set(key, { material, algorithm: { ...algorithm, hash: algorithm.hash?.name }, usages: [...usages] });
    return Object.freeze(key);
  }

  function importKey(format, data, parameters, extractable, usages) {
    const algorithm = describe(parameters);
    const family = familyOf(algorithm.name, format);
    if (format !== "jwk") toBytes(data);
    let type, material;
    try {
      if (format === "jwk" && data.kty !== family.kty) throw new RangeError(`expected the kty "${family.kty}"`);
      [type, material] = family.read(format, data, algorithm);
    } catch (error) {
      fail("DataError", `the key is invalid: ${error.message}`);
    }
    const { name, length } = algorithm;
    if (name === "HMAC" && (parameters.length ?? length) !== length) fail("DataError", `the key has ${length} bits, not ${parameters.length}`);
    if (extractable && USAGES[name].includes("deriveKey")) fail("SyntaxError", `a key for ${name} cannot be extractable`);
    return createKey(type, material, algorithm, extractable, usages);
  }

  /** The material and the algorithm of a key, which must be for this algorithm and usage. */
  function open(key, name, usage) {
    const found = secrets.get(key);
    if (!found) throw new TypeError("expected a CryptoKey");
    if (name && found.algorithm.name !== name) fail("InvalidAccessError", `the key is not for ${name}`);
    if (usage && !found.usages.includes(usage)) fail("InvalidAccessError", `the key's usages do not include "${usage}"`);
    return found;
  }

  function exportKey(format, key) {
    const { material, algorithm, usages } = open(key);
    if (!key.extractable) fail("InvalidAccessError", "the key is not extractable");
    const { name, hash, length } = algorithm;
    const family = familyOf(name, format);
    const written = family.write(format, material, algorithm);
    if (format !== "jwk") return written.buffer;
    const prefix = { HMAC: "HS", "RSASSA-PKCS1-v1_5": "RS", "RSA-PSS": "PS" }[name];
    const alg = name === "AES-GCM" ? `A${length}GCM` : prefix && prefix + hash.slice("SHA-".length);
    return { kty: family.kty, ...(alg && { alg }), ...written, key_ops: [...usages], ext: true };
  }

  /** The bits of a new secret key. */
  function lengthOf(parameters) {
    const { name, hash } = describe(parameters);
    if (name === "HMAC") return parameters.length ?? HASHES[hash.name];
    if (name !== "AES-GCM") fail("NotSupportedError", `keys for ${name} can only be imported`);
    return [128, 256].includes(parameters.length) ? parameters.length : fail("OperationError", "a key for AES has 128 or 256 bits");
  }

  function generateKey(parameters, extractable, [...usages]) {
    const algorithm = describe(parameters);
    if (algorithm.name !== "ECDSA") return importKey("raw", host("crypto", "random", lengthOf(parameters) / 8), parameters, extractable, usages);
    let secret, point;
    // Not quite every number is a key.
    while (!point) {
      secret = host("crypto", "random", CURVES[algorithm.namedCurve].size);
      point = host("crypto", "ecdsa", algorithm.namedCurve, "public", secret);
    }
    return {
      publicKey: createKey("public", { point }, algorithm, true, usages.filter((usage) => usage === "verify")),
      privateKey: createKey("private", { point, secret }, { ...algorithm }, extractable, usages.filter((usage) => usage !== "verify")),
    };
  }

  return { CryptoKey, fail, nameOf, hashOf, open, importKey, exportKey, generateKey, lengthOf };
};

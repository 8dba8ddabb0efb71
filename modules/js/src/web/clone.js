// structuredClone. It does not recurse, since a script's stack is shallow.
() => {
  const ERRORS = { Error, EvalError, RangeError, ReferenceError, SyntaxError, TypeError, URIError };
  /** Objects whose content is not in their properties, and cannot be copied. */
  const OPAQUE = [Promise, WeakMap, WeakSet, WeakRef, FinalizationRegistry, Iterator, Symbol];
  /** The same for globals of the web, by their names, since a reference would compile their libraries. */
  const PRIVATE = ["Headers", "URL", "URLSearchParams", "Request", "Response", "FormData", "AbortSignal"];

  const tagOf = (value) => Object.prototype.toString.call(value).slice(8, -1);

  function refuse(what) {
    throw new DOMException(`${what} cannot be cloned`, "DataCloneError");
  }

  function cloneError(error) {
    if (error instanceof DOMException) return new DOMException(error.message, error.name);
    const copy = new (Object.hasOwn(ERRORS, error.name) ? ERRORS[error.name] : Error)(error.message);
    return Object.defineProperty(copy, "stack", { value: error.stack, writable: true, configurable: true });
  }

  /** The copy of an object that contains no others, or undefined. */
  function cloneLeaf(value, clone) {
    const tag = tagOf(value);
    if (value instanceof ArrayBuffer) {
      if (value.detached) refuse("a detached ArrayBuffer");
      const copy = new ArrayBuffer(value.byteLength, value.resizable ? { maxByteLength: value.maxByteLength } : undefined);
      new Uint8Array(copy).set(new Uint8Array(value));
      return copy;
    }
    if (ArrayBuffer.isView(value)) return new globalThis[tag](clone(value.buffer), value.byteOffset, value.length ?? value.byteLength);
    if (tag === "Date") return new Date(value.getTime());
    if (tag === "RegExp") return new RegExp(value.source, value.flags);
    if (["Boolean", "Number", "String", "BigInt"].includes(tag)) return Object(value.valueOf());
    if (tag === "Blob") return new Blob([value], { type: value.type });
    if (tag === "File") return new File([value], value.name, value);
    // A key cannot change, so it can stand for its copy.
    if (tag === "CryptoKey") return value;
    if (OPAQUE.some((type) => value instanceof type)) refuse(`an object of the type ${tag}`);
    const name = Object.getPrototypeOf(value)?.constructor?.name;
    if (PRIVATE.includes(name) && value instanceof globalThis[name]) refuse(`an object of the type ${name}`);
    return undefined;
  }

  function createEmpty(value) {
    if (Array.isArray(value)) return new Array(value.length);
    if (value instanceof Map) return new Map();
    if (value instanceof Set) return new Set();
    return value instanceof Error ? cloneError(value) : {};
  }

  function fill(copy, value, clone) {
    if (copy instanceof Map) {
      for (const [key, item] of value) copy.set(clone(key), clone(item));
    } else if (copy instanceof Set) {
      for (const item of value) copy.add(clone(item));
    } else if (copy instanceof Error) {
      if (Object.hasOwn(value, "cause")) Object.defineProperty(copy, "cause", { value: clone(value.cause), writable: true, configurable: true });
    } else {
      // An assignment to the key __proto__ would change the copy's prototype.
      for (const key of Object.keys(value)) {
        Object.defineProperty(copy, key, { value: clone(value[key]), writable: true, enumerable: true, configurable: true });
      }
    }
  }

  function structuredClone(root, options) {
    if (arguments.length === 0) throw new TypeError("structuredClone needs a value");
    const transfer = [...(options?.transfer ?? [])];
    if (!transfer.every((item, at) => item instanceof ArrayBuffer && !item.detached && transfer.indexOf(item) === at)) {
      throw new DOMException("only an ArrayBuffer can be transferred, and only once", "DataCloneError");
    }
    const copies = new Map();
    const unfilled = [];
    function clone(value) {
      if (typeof value === "function" || typeof value === "symbol") refuse(`a ${typeof value}`);
      if (typeof value !== "object" || value === null) return value;
      if (!copies.has(value)) {
        const leaf = cloneLeaf(value, clone);
        copies.set(value, leaf ?? createEmpty(value));
        if (!leaf) unfilled.push(value);
      }
      return copies.get(value);
    }
    const copy = clone(root);
    for (const value of unfilled) fill(copies.get(value), value, clone);
    for (const buffer of transfer) buffer.transfer(0);
    return copy;
  }

  return { structuredClone };
};

// TextEncoder, TextDecoder, and the formatting of values for the console.
({ host, toBytes, encode }) => {
  const MAX_DEPTH = 4;
  const MAX_ITEMS = 100;

  /** The labels of each encoding, and what the bytes from 0x80 on mean in the second, up to where it is like Unicode. */
  const LABELS = { "utf-8": /^utf-?8$/i, "windows-1252": /^(latin1|iso-8859-1|(us-)?ascii|windows-1252)$/i };
  const WINDOWS_1252 = "€\x81‚ƒ„…†‡ˆ‰Š‹Œ\x8dŽ\x8f\x90‘’“”•–—˜™š›œ\x9džŸ";

  /** How many bytes remain without a character of UTF-8 that is cut off at the end. */
  function wholeLength(bytes) {
    for (let back = 1; back <= Math.min(3, bytes.length); back++) {
      const ones = Math.clz32(~(bytes[bytes.length - back] << 24));
      if (ones !== 1) return ones > back ? bytes.length - back : bytes.length;
    }
    return bytes.length;
  }

  class TextEncoder {
    encoding = "utf-8";
    encode(text = "") {
      return encode(text);
    }
    encodeInto(text, target) {
      const all = encode(text);
      const bytes = all.subarray(0, wholeLength(all.subarray(0, target.length)));
      target.set(bytes);
      return { read: host("decode", bytes).length, written: bytes.length };
    }
  }

  class TextDecoder {
    /** The beginning of a character, which the last piece has ended with. */
    #rest = [];
    #hasBegun = false;
    constructor(label = "utf-8", { fatal = false, ignoreBOM = false } = {}) {
      const encoding = Object.keys(LABELS).find((name) => LABELS[name].test(label));
      if (!encoding) throw new RangeError(`unsupported encoding "${label}": expected utf-8 or latin1`);
      Object.assign(this, { encoding, fatal, ignoreBOM });
    }
    decode(input = new Uint8Array(), { stream = false } = {}) {
      let bytes = toBytes(input);
      if (this.encoding !== "utf-8") return Array.from(bytes, (byte) => WINDOWS_1252[byte - 0x80] ?? String.fromCharCode(byte)).join("");
      if (this.#rest.length) {
        bytes = new Uint8Array(this.#rest.length + bytes.length);
        bytes.set(this.#rest);
        bytes.set(toBytes(input), this.#rest.length);
      }
      const length = stream ? wholeLength(bytes) : bytes.length;
      this.#rest = bytes.slice(length);
      const text = host(this.fatal ? "decodeStrictly" : "decode", bytes.subarray(0, length));
      const hasMark = !this.ignoreBOM && !this.#hasBegun && text.startsWith("\ufeff");
      this.#hasBegun = stream && (this.#hasBegun || text !== "");
      return hasMark ? text.slice(1) : text;
    }
  }

  function list(items, show) {
    const shown = [];
    for (const item of items) {
      if (shown.length === MAX_ITEMS) return `${shown.join(", ")}, ...`;
      shown.push(show(item));
    }
    return shown.join(", ");
  }

  function inspect(value, parents) {
    if (typeof value === "string") return parents.length ? JSON.stringify(value) : value;
    if (typeof value === "function") return `[function ${value.name}]`;
    if (typeof value !== "object" || value === null || value instanceof RegExp || value[Symbol.toStringTag] === "URL") return String(value);
    if (value instanceof Error) return parents.length ? String(value) : host("describe", value);
    if (value instanceof Date) return value.toJSON() ?? "Invalid Date";
    if (parents.includes(value)) return "[circular]";
    if (parents.length === MAX_DEPTH) return "[...]";
    const inner = (item) => inspect(item, [...parents, value]);
    if (value instanceof Map) return `Map {${list(value, ([key, item]) => `${inner(key)} => ${inner(item)}`)}}`;
    if (Symbol.iterator in value && !("next" in value)) return `[${list(value, inner)}]`;
    return `{${list(Object.keys(value), (key) => `${key}: ${inner(value[key])}`)}}`;
  }

  /** What stands for a mark such as %d. A log has no styles, so %c leaves nothing. */
  function convert(mark, value) {
    if (mark === "%c") return "";
    if (mark === "%i" && typeof value === "number") return String(Math.trunc(value));
    return inspect(value, []);
  }

  function format([...values]) {
    const shown = [];
    if (typeof values[0] === "string") {
      const fill = (mark) => (mark === "%%" ? "%" : values.length ? convert(mark, values.shift()) : mark);
      shown.push(values.shift().replace(/%[sdifoOc%]/g, fill));
    }
    return shown.concat(values.map((value) => inspect(value, []))).join(" ");
  }

  return { TextEncoder, TextDecoder, format, inspect };
};

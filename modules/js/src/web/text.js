// TextEncoder, TextDecoder, and the formatting of values for the console.
({ host, toBytes, encode }) => {
  const MAX_DEPTH = 4;
  const MAX_ITEMS = 100;

  class TextEncoder {
    encoding = "utf-8";
    encode(text = "") {
      return encode(text);
    }
  }

  class TextDecoder {
    encoding = "utf-8";
    constructor(label = "utf-8", { fatal = false, ignoreBOM = false } = {}) {
      if (!/^utf-?8$/i.test(label)) throw new RangeError(`unsupported encoding "${label}": expected utf-8`);
      Object.assign(this, { fatal, ignoreBOM });
    }
    decode(bytes = new Uint8Array(), options) {
      if (options?.stream) throw new TypeError("the option stream is not supported");
      const text = host(this.fatal ? "decodeStrictly" : "decode", toBytes(bytes));
      return this.ignoreBOM ? text : text.replace(/^\ufeff/, "");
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
    if (typeof value !== "object" || value === null || value instanceof RegExp || value instanceof URL) return String(value);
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

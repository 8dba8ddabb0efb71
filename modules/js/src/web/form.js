// FormData with its two encodings, and the Blob and File that it holds, in whole pieces.
({ host, isBytes, toBytes, encode, decode, library }) => {
  const LINE_END = Uint8Array.of(13, 10);
  const HEAD_END = Uint8Array.of(13, 10, 13, 10);

  let bytesOf;

  class Blob {
    #bytes;
    static {
      bytesOf = (blob) => blob.#bytes;
    }
    constructor(parts = [], { type = "" } = {}) {
      if (typeof parts !== "object") throw new TypeError("the parts of a Blob must be an array");
      const pieces = [...parts].map((part) => (part instanceof Blob ? part.#bytes : isBytes(part) ? toBytes(part) : encode(part)));
      this.#bytes = new Uint8Array(pieces.reduce((sum, piece) => sum + piece.length, 0));
      let at = 0;
      for (const piece of pieces) {
        this.#bytes.set(piece, at);
        at += piece.length;
      }
      // The type becomes a header, which must have no line break.
      const value = /^[ -~]*$/.test(type) ? String(type).toLowerCase() : "";
      Object.defineProperty(this, "type", { value, enumerable: true });
    }
    get size() {
      return this.#bytes.length;
    }
    get [Symbol.toStringTag]() {
      return "Blob";
    }
    slice(start, end, type) {
      return new Blob([this.#bytes.subarray(start, end)], { type });
    }
    stream() {
      return library("body").toStream(this.#bytes);
    }
    async bytes() {
      return this.#bytes.slice();
    }
    async arrayBuffer() {
      return this.#bytes.slice().buffer;
    }
    async text() {
      return decode(this.#bytes);
    }
  }

  class File extends Blob {
    constructor(parts, name, options = {}) {
      super(parts, options);
      this.name = String(name);
      this.lastModified = Number(options.lastModified ?? Date.now());
    }
    get [Symbol.toStringTag]() {
      return "File";
    }
  }

  function toEntry(name, value, fileName) {
    if (!(value instanceof Blob)) {
      if (fileName !== undefined) throw new TypeError("only a Blob can have a file name");
      return [String(name), String(value)];
    }
    const isNamed = value instanceof File && fileName === undefined;
    return [String(name), isNamed ? value : new File([value], fileName ?? "blob", value)];
  }

  class FormData {
    #entries = [];
    constructor(form) {
      if (form !== undefined) throw new TypeError("FormData takes no argument: use append()");
    }
    get [Symbol.toStringTag]() {
      return "FormData";
    }
    append(name, value, fileName) {
      this.#entries.push(toEntry(name, value, fileName));
    }
    set(name, value, fileName) {
      const entry = toEntry(name, value, fileName);
      const first = this.#entries.findIndex(([other]) => other === entry[0]);
      this.delete(name);
      this.#entries.splice(first < 0 ? this.#entries.length : first, 0, entry);
    }
    delete(name) {
      this.#entries = this.#entries.filter(([other]) => other !== String(name));
    }
    get(name) {
      return this.getAll(name)[0] ?? null;
    }
    getAll(name) {
      return this.#entries.filter(([other]) => other === String(name)).map(([, value]) => value);
    }
    has(name) {
      return this.get(name) !== null;
    }
    forEach(visit, self) {
      for (const [name, value] of this) visit.call(self, value, name, this);
    }
    entries() {
      return this.#entries.values().map((entry) => [...entry]);
    }
    keys() {
      return this.entries().map(([name]) => name);
    }
    values() {
      return this.entries().map(([, value]) => value);
    }
    [Symbol.iterator]() {
      return this.entries();
    }
  }

  const toCrLf = (text) => text.replace(/\r\n?|\n/g, "\r\n");
  const escape = (name) => name.replace(/["\r\n]/g, encodeURIComponent);
  const unescape = (name) => name.replace(/%(22|0d|0a)/gi, (code) => decodeURIComponent(code));

  /** The bytes and the content type of a Blob or FormData. */
  function toBody(value) {
    if (value instanceof Blob) return [bytesOf(value), value.type];
    // It is random, so that no value can contain it.
    const boundary = `sampan-${Array.from(host("crypto", "random", 16), (byte) => byte.toString(36)).join("")}`;
    const parts = [];
    for (const [name, item] of value) {
      parts.push(`--${boundary}\r\nContent-Disposition: form-data; name="${escape(toCrLf(name))}"`);
      const isFile = item instanceof File;
      if (isFile) parts.push(`; filename="${escape(item.name)}"\r\nContent-Type: ${item.type || "application/octet-stream"}`);
      parts.push(HEAD_END, isFile ? item : toCrLf(item), LINE_END);
    }
    parts.push(`--${boundary}--\r\n`);
    return [bytesOf(new Blob(parts)), `multipart/form-data; boundary=${boundary}`];
  }

  /** The parameters of a header's value, by their names in lower case. */
  function parameters(header) {
    const found = header.matchAll(/;\s*([^\s=;]+)\s*=\s*(?:"([^"]*)"|([^\s;]*))/g);
    return new Map(found.map(([, name, quoted, plain]) => [name.toLowerCase(), quoted ?? plain]));
  }

  function malformed(why) {
    throw new TypeError(`the body is not a valid form: ${why}`);
  }

  /** The first position of `wanted` in `bytes` from `start` on, or -1. */
  function find(bytes, wanted, start) {
    for (let at = bytes.indexOf(wanted[0], start); at >= 0; at = bytes.indexOf(wanted[0], at + 1)) {
      let length = 1;
      while (length < wanted.length && bytes[at + length] === wanted[length]) length++;
      if (length === wanted.length) return at;
    }
    return -1;
  }

  function addPart(form, part) {
    const headEnd = find(part, HEAD_END, 0);
    if (headEnd < 0) malformed("a part has no headers");
    const lines = host("decode", part.subarray(0, headEnd)).split("\r\n");
    const header = (name) => lines.find((line) => line.toLowerCase().startsWith(`${name}:`))?.slice(name.length + 1).trim();
    const disposition = parameters(header("content-disposition") ?? "");
    if (!disposition.has("name")) malformed("a part has no name");
    const name = unescape(disposition.get("name"));
    let content = part.subarray(headEnd + HEAD_END.length);
    if (header("content-transfer-encoding")?.toLowerCase() === "base64") {
      content = Uint8Array.from(atob(decode(content)), (character) => character.charCodeAt(0));
    }
    if (!disposition.has("filename")) return form.append(name, host("decode", content));
    form.append(name, new File([content], unescape(disposition.get("filename")), { type: header("content-type") ?? "text/plain" }));
  }

  function addParts(form, bytes, boundary) {
    if (!boundary) malformed("its content type has no boundary");
    const delimiter = encode(`\r\n--${boundary}`);
    // The first delimiter may be at the very beginning, without its line break.
    const body = bytesOf(new Blob([LINE_END, bytes]));
    let at = find(body, delimiter, 0);
    while (at >= 0) {
      const start = at + delimiter.length;
      // Two hyphens follow the last one.
      if (String.fromCharCode(body[start], body[start + 1]) === "--") return;
      at = find(body, delimiter, start);
      if (at >= 0) addPart(form, body.subarray(start, at));
    }
    malformed("its last boundary is missing");
  }

  function parseForm(bytes, contentType) {
    const form = new FormData();
    const type = contentType.split(";")[0].trim().toLowerCase();
    if (type === "multipart/form-data") {
      addParts(form, bytes, parameters(contentType).get("boundary"));
    } else if (type === "application/x-www-form-urlencoded") {
      // A leading question mark belongs to the first name.
      for (const [name, value] of new URLSearchParams(`&${decode(bytes)}`)) form.append(name, value);
    } else {
      malformed("its content type is neither multipart/form-data nor application/x-www-form-urlencoded");
    }
    return form;
  }

  return { Blob, File, FormData, toBody, parseForm };
};

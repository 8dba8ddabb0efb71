// node:buffer: the package `buffer`. The engine converts its strings, which is far faster, and adds base64url.
import polyfill from "buffer/index.js";

export const { Buffer, SlowBuffer, INSPECT_MAX_BYTES, kMaxLength } = polyfill;
export const constants = { MAX_LENGTH: kMaxLength, MAX_STRING_LENGTH: 2 ** 30 - 1 };
export const { Blob, File, atob, btoa } = globalThis;

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { ignoreBOM: true });

const nameOf = (encoding) => (encoding || "utf8").toLowerCase().replace("utf-8", "utf8");
const isUtf8Name = (encoding) => encoding === undefined || (typeof encoding === "string" && nameOf(encoding) === "utf8");
/** The package's base64 reads both alphabets. */
const readable = (value) => (typeof value === "string" && nameOf(value) === "base64url" ? "base64" : value);

const DECODERS = {
  __proto__: null,
  utf8: (bytes) => decoder.decode(bytes),
  hex: (bytes) => bytes.toHex(),
  base64: (bytes) => bytes.toBase64(),
  base64url: (bytes) => bytes.toBase64({ alphabet: "base64url", omitPadding: true }),
};

const { from, byteLength, isEncoding } = Buffer;
const { toString, write } = Buffer.prototype;

Buffer.from = (value, encoding, length) => {
  if (typeof value === "string" && isUtf8Name(encoding)) return Object.setPrototypeOf(encoder.encode(value), Buffer.prototype);
  return from(value, readable(encoding), length);
};

Buffer.byteLength = (value, encoding) => {
  if (typeof value === "string" && isUtf8Name(encoding)) return encoder.encode(value).length;
  return byteLength(value, readable(encoding));
};

Buffer.isEncoding = (encoding) => isEncoding(readable(encoding));

Buffer.prototype.toString = function (encoding, start = 0, end = this.length) {
  const decode = DECODERS[nameOf(encoding)];
  if (!decode) return toString.call(this, encoding, start, end);
  const first = Math.min(Math.max(Math.trunc(start) || 0, 0), this.length);
  const last = Math.min(Math.max(Math.trunc(end) || 0, first), this.length);
  return decode(new Uint8Array(this.buffer, this.byteOffset + first, last - first));
};

Buffer.prototype.write = function (text, ...rest) {
  const encoding = typeof rest.at(-1) === "string" ? rest.at(-1) : undefined;
  const [offset = 0, length = this.length] = encoding === undefined ? rest : rest.slice(0, -1);
  const isWithin = Number.isInteger(offset) && offset >= 0 && offset <= this.length && length >= 0;
  if (!isUtf8Name(encoding) || !isWithin) return write.call(this, text, ...rest.map(readable));
  return encoder.encodeInto(text, new Uint8Array(this.buffer, this.byteOffset + offset, Math.min(length, this.length - offset))).written;
};

// Packages also look for it there.
globalThis.Buffer = Buffer;

export default { Buffer, SlowBuffer, INSPECT_MAX_BYTES, kMaxLength, constants, Blob, File, atob, btoa };

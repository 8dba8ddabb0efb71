// Replaces and adds the globals in which the engine differs from Node.js and from browsers.
import { Buffer } from "node:buffer";
import { fetch } from "./fetch.js";
import { Request, Response } from "./messages.js";
import { TextDecoderStream, TextEncoderStream, values } from "./streams.js";

Object.assign(globalThis, { Request, Response, TextDecoderStream, TextEncoderStream, fetch });

// The engine stops at `import.meta`, so build/bundle.js puts this in its place.
globalThis.importMeta = { url: "file:///app.js" };

ReadableStream.prototype.values ??= values;
ReadableStream.prototype[Symbol.asyncIterator] ??= values;

URL.parse ??= (url, base) => {
  try {
    return base === undefined ? new URL(url) : new URL(url, base);
  } catch {
    return null;
  }
};
URL.canParse ??= (url, base) => URL.parse(url, base) !== null;

// jco's Buffer cannot search for a plain Uint8Array, as the parser of forms does. Its search is also far slower than this.
const indexOf = Buffer.prototype.indexOf;
const indexOfByte = Uint8Array.prototype.indexOf;
Buffer.prototype.indexOf = function (value, start = 0, encoding) {
  const isBytes = value instanceof Uint8Array && value.length > 0 && typeof start === "number";
  if (!isBytes) return indexOf.call(this, value, start, encoding);
  for (let at = indexOfByte.call(this, value[0], start); at >= 0; at = indexOfByte.call(this, value[0], at + 1)) {
    let matched = 1;
    while (matched < value.length && this[at + matched] === value[matched]) matched++;
    if (matched === value.length) return at;
  }
  return -1;
};

// `console.log` would print these as empty objects.
const INSPECT = Symbol.for("nodejs.util.inspect.custom");
for (const type of [FormData, Headers, URLSearchParams]) {
  type.prototype[INSPECT] = function () {
    return [...this];
  };
}
URL.prototype[INSPECT] = URL.prototype.toString;

// Without Intl, these methods ignore the locale and all options. Their different results must not go unnoticed.
const LOCALE_METHODS = [
  [Date, "toLocaleDateString"],
  [Date, "toLocaleString"],
  [Date, "toLocaleTimeString"],
  [Number, "toLocaleString"],
  [String, "localeCompare"],
];
for (const [type, key] of LOCALE_METHODS) {
  const method = type.prototype[key];
  type.prototype[key] = function (...args) {
    type.prototype[key] = method;
    console.warn(`warning: ${type.name}.prototype.${key} ignores locales and options, because the engine has no Intl`);
    return method.apply(this, args);
  };
}

// The module "sampan", the globals, and the entry point through which the engine calls a script. `host` is engine/host.rs.
const host = globalThis.sampanHost;
delete globalThis.sampanHost;

const MAX_TIMERS = 1024;

/** The callbacks of operations that the host completes, by their numbers. */
const operations = new Map();
const timers = new Map();
let lastNumber = 0;

/** Starts an operation of the host. Returns its number, and the promise of its results. */
function begin(name, ...values) {
  const number = ++lastNumber;
  host(name, number, ...values);
  const promise = new Promise((resolve, reject) => {
    operations.set(number, (error, ...results) => (error === undefined ? resolve(results) : reject(new TypeError(error))));
  });
  return [number, promise];
}

function cancel(number) {
  operations.delete(number);
  host("cancel", number);
}

const isBytes = (value) => value instanceof ArrayBuffer || ArrayBuffer.isView(value);

function toBytes(value) {
  if (value instanceof ArrayBuffer) return new Uint8Array(value);
  if (ArrayBuffer.isView(value)) return new Uint8Array(value.buffer, value.byteOffset, value.byteLength);
  throw new TypeError("expected an ArrayBuffer or a typed array");
}

const encode = (text) => host("encode", String(text).toWellFormed());
const decode = (bytes) => host("decode", bytes).replace(/^\ufeff/, "");

function toJson(value) {
  const text = JSON.stringify(value);
  if (text === undefined) throw new TypeError(`cannot convert ${typeof value} to JSON`);
  return text;
}

// Libraries are compiled when a script first uses them, which keeps the heap of a plain rule small.
const libraries = {};
const NativeDate = Date;
/** What console.group() puts before each line. */
const output = { indent: "" };
const shared = { begin, cancel, host, isBytes, toBytes, encode, decode, toJson, library, NativeDate, output };

function library(name) {
  return (libraries[name] ??= host("library", name)(shared));
}

for (const [name, globals] of Object.entries({
  text: ["TextEncoder", "TextDecoder"],
  url: ["URL", "URLSearchParams"],
  http: ["Headers", "Request", "Response"],
  fetch: ["fetch", "AbortController", "AbortSignal"],
  form: ["Blob", "File", "FormData"],
  crypto: ["crypto", "CryptoKey"],
  clone: ["structuredClone"],
  date: host("isUtc") ? [] : ["Date"],
})) {
  for (const key of globals) {
    const set = (value) => Object.defineProperty(globalThis, key, { value, writable: true, configurable: true });
    Object.defineProperty(globalThis, key, { get: () => library(name)[key], set, configurable: true });
  }
}

globalThis.console = {};
for (const level of ["debug", "log", "info", "warn", "error"]) {
  console[level] = (...values) => {
    const isPlain = values.length === 1 && typeof values[0] === "string";
    const text = isPlain ? values[0] : library("text").format(values);
    host("log", level, output.indent ? text.replace(/^/gm, output.indent) : text);
  };
}
for (const name of "assert clear count countReset dir dirxml group groupCollapsed groupEnd table time timeEnd timeLog trace".split(" ")) {
  console[name] = (...values) => library("console")[name](...values);
}

/** Replaces a method. `create` gets the engine's own, which ignores locales, options and time zones. */
function replace(type, name, create) {
  Object.defineProperty(type.prototype, name, { value: create(type.prototype[name]), writable: true, configurable: true });
}

for (const parts of ["", "Date", "Time"]) {
  replace(NativeDate, `toLocale${parts}String`, () => function (locales, options) {
    return library("locale").formatDate(this, parts, locales, options);
  });
}
for (const type of [Number, BigInt]) {
  replace(type, "toLocaleString", (plain) => function (locales, options) {
    if (locales === undefined && options === undefined) return plain.call(this);
    return library("locale").formatNumber(type.prototype.valueOf.call(this), locales, options);
  });
}
for (const type of [Array, Object.getPrototypeOf(Uint8Array)]) {
  replace(type, "toLocaleString", () => function (locales, options) {
    return Array.from(this, (item) => item?.toLocaleString(locales, options)).join();
  });
}
for (const name of ["toLocaleLowerCase", "toLocaleUpperCase"]) {
  replace(String, name, (plain) => function (locales) {
    if (locales !== undefined) library("locale").checkCasing(locales);
    return plain.call(this);
  });
}
replace(String, "localeCompare", (plain) => function (other, locales, options) {
  if (locales !== undefined || options !== undefined) library("locale").checkCollation(locales, options);
  return plain.call(this, other);
});

function startTimer(callback, delay, values, repeats) {
  if (typeof callback !== "function") throw new TypeError("the callback of a timer must be a function");
  if (timers.size >= MAX_TIMERS) throw new RangeError(`more than ${MAX_TIMERS} timers`);
  const number = ++lastNumber;
  const arm = () => host("timer", number, Math.max(Number(delay) || 0, 1));
  timers.set(number, () => {
    if (repeats) arm();
    else timers.delete(number);
    callback(...values);
  });
  arm();
  return number;
}

globalThis.setTimeout = (callback, delay, ...values) => startTimer(callback, delay, values, false);
globalThis.setInterval = (callback, delay, ...values) => startTimer(callback, delay, values, true);
globalThis.clearTimeout = globalThis.clearInterval = (number) => {
  if (timers.delete(number)) host("cancel", number);
};

/** A message as the host takes it. */
function toFields(topic, payload = "", options = {}) {
  const { qos = 1, retain, expiry, contentType, responseTopic, correlationData, userProperties = {} } = options;
  if (typeof topic !== "string") throw new TypeError("the topic must be a string");
  const bytes = isBytes(payload) ? toBytes(payload) : typeof payload === "string" ? payload : toJson(payload);
  const user = Object.entries(userProperties).flat().map(String);
  const correlation = correlationData && toBytes(correlationData);
  return [topic, bytes, qos, Number(!!retain), expiry, contentType, responseTopic, correlation, user];
}

export function publish(topic, payload, options) {
  const [, stored] = begin("publish", ...toFields(topic, payload, options));
  return stored.then(() => {});
}

const openStore = (name) => ({
  open: openStore,
  get(key) {
    const bytes = host("get", name, String(key));
    try {
      return bytes && JSON.parse(decode(bytes));
    } catch (error) {
      if (!(error instanceof SyntaxError)) throw error;
      throw new TypeError(`the value of "${key}" is not JSON: getBytes(key) reads bytes, and increment(key, 0) a counter`);
    }
  },
  set: (key, value) => host("set", name, String(key), toJson(value)),
  getBytes: (key) => host("get", name, String(key)),
  setBytes: (key, bytes) => host("set", name, String(key), toBytes(bytes)),
  delete: (key) => host("delete", name, String(key)),
  keys: () => host("keys", name),
  increment: (key, by = 1) => host("increment", name, String(key), by),
});

export const store = openStore("default");
export const config = { get: (key) => host("config", String(key)) };
export const sqlite = { open: (name = "default") => new (library("sqlite").Database)(String(name)) };
export const problems = {
  report(reason, message, { cause = "other", ...others } = {}) {
    if (Object.keys(others).length) throw new TypeError("the only option of a problem is cause");
    host("report", reason, String(message), cause);
  },
  clear: (reason) => host("clear", reason),
};

class Message {
  constructor(topic, payload, qos, retain, expiry, contentType, responseTopic, correlationData, user) {
    const userProperties = Object.fromEntries(user.flatMap((name, at) => (at % 2 ? [] : [[name, user[at + 1]]])));
    Object.assign(this, { topic, payload, qos, retain: !!retain, expiry, contentType, responseTopic, correlationData, userProperties });
  }
  text() {
    return decode(this.payload);
  }
  json() {
    return JSON.parse(this.text());
  }
}

let script;

/** The keys of an exported table of handlers. */
function keysOf(name) {
  const table = script[name] ?? {};
  const isTable = typeof table === "object" && [Object.prototype, null].includes(Object.getPrototypeOf(table));
  if (!isTable || Object.values(table).some((handler) => typeof handler !== "function")) {
    throw new TypeError(`the export "${name}" must be an object whose values are functions`);
  }
  return Object.keys(table);
}

/** The fields of an exported message, or one undefined value. */
function messageOf(name) {
  const message = script[name];
  if (message === undefined) return [undefined];
  if (typeof message?.topic !== "string") throw new TypeError(`the export "${name}" must be an object with a topic`);
  const known = ["topic", "payload", "qos", "retain", "expiry", "contentType", "responseTopic", "correlationData", "userProperties"];
  const unknown = Object.keys(message).find((key) => !known.includes(key));
  if (unknown) throw new TypeError(`the export "${name}" has the unknown field "${unknown}": expected ${known.join(", ")}`);
  return toFields(message.topic, message.payload, message);
}

/** Each returns the values that the host gets when the call has succeeded. */
const calls = {
  async load(file) {
    script = await import(`./${file}`);
    if (!["function", "undefined"].includes(typeof script.http)) throw new TypeError('the export "http" must be a function');
    const unknown = Object.keys(script).filter((name) => !["messages", "schedules", "http", "will", "birth"].includes(name));
    return [keysOf("messages"), keysOf("schedules"), Number(!!script.http), unknown, ...messageOf("will"), ...messageOf("birth")];
  },
  async message(filters, ...fields) {
    for (const filter of filters) await script.messages[filter](new Message(...fields));
    return [];
  },
  async schedule(expression, time) {
    await script.schedules[expression](new Date(time));
    return [];
  },
  async http(...fields) {
    const { toRequest, fromResponse } = library("http");
    return fromResponse(await script.http(toRequest(...fields)));
  },
};

async function call(kind, number, values) {
  try {
    host("succeed", number, ...(await calls[kind](...values)));
  } catch (error) {
    host("fail", number, error instanceof Error || error === null ? error : library("text").format([error]));
  }
}

Object.defineProperty(globalThis, "sampanEnter", {
  value(kind, number, ...values) {
    if (kind === "timer") return timers.get(number)?.();
    if (kind !== "complete") return void call(kind, number, values);
    const complete = operations.get(number);
    operations.delete(number);
    complete?.(...values);
  },
});

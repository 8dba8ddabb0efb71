// The module "sampan", the globals, and the entry point through which the engine calls a script. `host` is engine/host.rs.
const host = globalThis.sampanHost;
delete globalThis.sampanHost;

const isProject = !!host("isProject");
const [heap, body, whole, unstreamed] = host("limits");
/** In bytes. engine/mod.rs describes them. */
const limits = { heap, body, whole, unstreamed };
const MAX_TIMERS = Math.max(heap >> 11, 1024);
/** The most bytes of one write to a channel. */
const PIECE_BYTES = 16 << 10;

/** The callbacks of operations that the host completes, by their numbers. */
const operations = new Map();
const timers = new Map();
let lastNumber = 0;

const newNumber = () => ++lastNumber;

/** Starts an operation of the host, and returns the promise of its results, which also has its `number`. */
function begin(name, ...values) {
  const number = newNumber();
  host(name, number, ...values);
  const promise = new Promise((resolve, reject) => {
    operations.set(number, (error, ...results) => (error === undefined ? resolve(results) : reject(new TypeError(error))));
  });
  promise.number = number;
  return promise;
}

/** Starts an operation on a channel. channels/io.rs lists them. */
const io = (channel, ...values) => begin("io", channel, ...values);

async function write(channel, bytes) {
  for (let at = 0; at < bytes.length; at += PIECE_BYTES) await io(channel, "write", bytes.subarray(at, at + PIECE_BYTES));
}

/** What a version must finish before it ends: requests, their streams, and WebSockets. */
const work = {
  count: 0,
  /** The functions that end what would never end by itself. */
  endless: new Set(),
  /** Set while the version stops. */
  finished: undefined,
  begin: () => work.count++,
  end() {
    if (--work.count === 0) work.finished?.resolve();
  },
  addEndless: (end) => (work.finished ? end() : work.endless.add(end)),
  deleteEndless: (end) => work.endless.delete(end),
};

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
const describe = (error) => (error instanceof Error ? host("describe", error) : library("text").format([error]));
const shared = {
  ...{ host, io, write, newNumber, startTimer, work, limits, isProject, library },
  ...{ isBytes, toBytes, encode, decode, toJson, describe, NativeDate, output },
};

function library(name) {
  return (libraries[name] ??= host("library", name)(shared));
}

for (const [name, globals] of Object.entries({
  text: ["TextEncoder", "TextDecoder"],
  url: ["URL", "URLSearchParams"],
  headers: ["Headers"],
  http: ["Request", "Response"],
  fetch: ["fetch"],
  events: ["Event", "EventTarget", "CustomEvent", "MessageEvent", "CloseEvent", "ErrorEvent", "AbortController", "AbortSignal"],
  streams: [
    ...["ReadableStream", "ReadableStreamDefaultController", "ReadableStreamDefaultReader"],
    ...["ReadableByteStreamController", "ReadableStreamBYOBReader", "ReadableStreamBYOBRequest"],
    ...["WritableStream", "WritableStreamDefaultController", "WritableStreamDefaultWriter"],
    ...["TransformStream", "TransformStreamDefaultController", "ByteLengthQueuingStrategy", "CountQueuingStrategy"],
  ],
  codec: ["CompressionStream", "DecompressionStream", "TextEncoderStream", "TextDecoderStream"],
  websocket: ["WebSocket", "WebSocketPair"],
  form: ["Blob", "File", "FormData"],
  crypto: ["crypto"],
  keys: ["CryptoKey"],
  process: ["process"],
  clone: ["structuredClone"],
  date: host("isUtc") ? [] : ["Date"],
})) {
  for (const key of globals) {
    const set = (value) => Object.defineProperty(globalThis, key, { value, writable: true, configurable: true });
    const get = () => {
      const value = library(name)[key];
      set(value);
      return value;
    };
    Object.defineProperty(globalThis, key, { get, set, configurable: true });
  }
}
globalThis.self = globalThis;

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

/** As in Node.js. It converts to its number. */
class Timeout {
  #number = newNumber();
  #delay;
  #fire;
  #isHeld = true;
  constructor(callback, delay, values, repeats) {
    this.#delay = delay;
    this.#fire = () => {
      if (repeats) this.refresh();
      else timers.delete(this.#number);
      callback(...values);
    };
  }
  static clear(timer) {
    if (timer instanceof Timeout) timer.#fire = undefined;
    if (timers.delete(Number(timer))) host("cancel", Number(timer));
  }
  refresh() {
    if (!this.#fire) return this;
    timers.set(this.#number, this.#fire);
    host("timer", this.#number, this.#delay);
    return this.#isHeld ? this : this.unref();
  }
  #hold(isHeld) {
    this.#isHeld = isHeld;
    host("hold", this.#number, Number(isHeld));
    return this;
  }
  ref() {
    return this.#hold(true);
  }
  unref() {
    return this.#hold(false);
  }
  hasRef() {
    return this.#isHeld;
  }
  [Symbol.toPrimitive]() {
    return this.#number;
  }
}

function startTimer(callback, delay, values, repeats) {
  if (typeof callback !== "function") throw new TypeError("the callback of a timer must be a function");
  if (timers.size >= MAX_TIMERS) throw new RangeError(`more than ${MAX_TIMERS} timers`);
  return new Timeout(callback, delay, values, repeats).refresh();
}

for (const [name, repeats] of [["setTimeout", false], ["setInterval", true]]) {
  globalThis[name] = (callback, delay, ...values) => {
    const timer = startTimer(callback, Math.max(Number(delay) || 0, 1), values, repeats);
    // A project's packages expect the timers of Node.js, and a script those of the web.
    return isProject ? timer : Number(timer);
  };
}
globalThis.setImmediate = (callback, ...values) => startTimer(callback, 0, values, false);
globalThis.clearTimeout = globalThis.clearInterval = globalThis.clearImmediate = Timeout.clear;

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
  return begin("publish", ...toFields(topic, payload, options)).then(() => {});
}

export const connect = (options) => library("sockets").connect(options);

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
/** Takes a request and its context. */
let handler;
let listener;

globalThis.addEventListener = (type, callback) => {
  if (type === "fetch") listener = callback;
};

/** The handler for requests, in one of three usual shapes. */
function findHandler() {
  if (script.http !== undefined) {
    if (typeof script.http !== "function") throw new TypeError('the export "http" must be a function');
    return script.http;
  }
  if (typeof script.default?.fetch === "function") return (request, context) => script.default.fetch(request, process.env, context);
  if (!listener) return undefined;
  return (request, context) => {
    let response;
    listener({ type: "fetch", request, respondWith: (given) => (response = given), ...context });
    return response;
  };
}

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
    handler = findHandler();
    const known = ["messages", "schedules", "http", "will", "birth", script.default?.fetch && "default"];
    const unknown = Object.keys(script).filter((name) => !known.includes(name));
    return [keysOf("messages"), keysOf("schedules"), Number(!!handler), unknown, ...messageOf("will"), ...messageOf("birth")];
  },
  async message(filters, ...fields) {
    for (const filter of filters) await script.messages[filter](new Message(...fields));
    return [];
  },
  async schedule(expression, time) {
    await script.schedules[expression](new Date(time));
    return [];
  },
  /** The version is about to end, because of an edit or with its container. */
  async stop(isTerminated) {
    work.finished = Promise.withResolvers();
    for (const end of work.endless) end();
    if (work.count > 0) await work.finished.promise;
    // The listeners usually close what the requests have needed.
    if (isTerminated) await libraries.process?.terminate();
    return [];
  },
  exit: async () => library("process").process.exit(),
};

async function call(kind, number, values) {
  try {
    // A request ends its call itself, because a stream goes on after that.
    if (kind === "http") await library("serve").serve(handler, number, ...values);
    else host("succeed", number, ...(await calls[kind](...values)));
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

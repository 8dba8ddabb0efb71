// The body of a Request or a Response: https://fetch.spec.whatwg.org/#body-mixin
import { decodeForm, encodeForm } from "./forms.js";

// The state of each message that has a body:
//   source   a Uint8Array or a Blob, unless the body was given as a stream
//   stream   what `body` returns. It is made from the source when it is first needed.
//   used     whether something has begun to read it
const states = new WeakMap();

export class Body {
  get body() {
    const state = states.get(this);
    if (!state) return null;
    state.stream ??= watch(state, toStream(state.source));
    return state.stream;
  }

  get bodyUsed() {
    return states.get(this)?.used ?? false;
  }

  async bytes() {
    const bytes = await read(this);
    // Clones share their source, so the caller must not be able to change it.
    return bytes === states.get(this)?.source ? bytes.slice() : bytes;
  }

  async arrayBuffer() {
    return (await this.bytes()).buffer;
  }

  async text() {
    return new TextDecoder().decode(await read(this));
  }

  async json() {
    return JSON.parse(await this.text());
  }

  async blob() {
    return new Blob([await read(this)], { type: this.headers.get("content-type") ?? "" });
  }

  async formData() {
    return decodeForm(await read(this), this.headers.get("content-type") ?? "");
  }
}

// Gives a new message its body, and the Content-Type that goes with it.
export function setBody(message, value) {
  if (value instanceof ReadableStream) {
    if (value.locked) throw new TypeError("the body's stream is locked");
    const state = { used: false };
    state.stream = watch(state, value);
    states.set(message, state);
    return;
  }
  const [source, type] = encode(value);
  states.set(message, { source, used: false });
  if (type && !message.headers.has("content-type")) message.headers.set("content-type", type);
}

// The length of a body, or undefined if it is a stream or absent.
export function lengthOf(message) {
  const source = states.get(message)?.source;
  return source?.size ?? source?.length;
}

// Marks a body as used, and returns its source, or else its stream, or null.
export function take(message) {
  const state = states.get(message);
  if (!state) return null;
  checkUsable(state);
  state.used = true;
  return state.source ?? state.stream;
}

export function cloneBody(original, clone) {
  const state = states.get(original);
  if (!state) return;
  checkUsable(state);
  if (state.source) {
    states.set(clone, { source: state.source, used: false });
    return;
  }
  const [kept, given] = state.stream.tee();
  setBody(original, kept);
  setBody(clone, given);
}

async function read(message) {
  const content = take(message);
  if (content === null) return new Uint8Array();
  if (content instanceof Uint8Array) return content;
  if (content instanceof Blob) return new Uint8Array(await content.arrayBuffer());
  return readAll(content);
}

function checkUsable(state) {
  if (state.used || state.stream?.locked) throw new TypeError("the body has been read already");
}

// Returns the source and the media type of any body but a stream.
function encode(value) {
  if (value instanceof Blob) return [value, value.type];
  if (value instanceof FormData) return encodeForm(value);
  if (value instanceof URLSearchParams) return [toBytes(value), "application/x-www-form-urlencoded;charset=UTF-8"];
  // `instanceof` would miss the arrays that the node's interfaces return.
  if (ArrayBuffer.isView(value)) return [new Uint8Array(value.buffer, value.byteOffset, value.byteLength).slice()];
  if (Object.prototype.toString.call(value) === "[object ArrayBuffer]") return [new Uint8Array(value).slice()];
  return [toBytes(value), "text/plain;charset=UTF-8"];
}

function toBytes(value) {
  return new TextEncoder().encode(String(value));
}

function toStream(source) {
  if (source instanceof Blob) return source.stream();
  return new ReadableStream({
    start(controller) {
      if (source.length > 0) controller.enqueue(source.slice());
      controller.close();
    },
  });
}

// Returns a stream with the same chunks, which sets `used`. A stream itself does not tell whether it has been read.
function watch(state, stream) {
  let reader;
  const source = {
    async pull(controller) {
      state.used = true;
      reader ??= stream.getReader();
      const { done, value } = await reader.read();
      if (done) controller.close();
      else controller.enqueue(value);
    },
    cancel(reason) {
      state.used = true;
      return (reader ?? stream).cancel(reason);
    },
  };
  return new ReadableStream(source, { highWaterMark: 0 });
}

async function readAll(stream) {
  const reader = stream.getReader();
  const chunks = [];
  let length = 0;
  for (let part = await reader.read(); !part.done; part = await reader.read()) {
    if (!(part.value instanceof Uint8Array)) throw new TypeError("each part of a body must be a Uint8Array");
    chunks.push(part.value);
    length += part.value.length;
  }
  const bytes = new Uint8Array(length);
  let offset = 0;
  for (const chunk of chunks) {
    bytes.set(chunk, offset);
    offset += chunk.length;
  }
  return bytes;
}

// Passes each request of wasi:http to the application's default export, or to its listeners for `fetch`. The engine can
// dispatch such events itself, but when the stream of a response fails, it ends the body as if that were complete.
import { Fields, OutgoingBody, OutgoingResponse, ResponseOutparam } from "wasi:http/types@0.2.10";
import { loadApplication } from "./application.js";
import { report } from "./errors.js";
import { servePublicFile } from "./public.js";
import { lengthOf } from "./web/body.js";

// The most bytes of one read, and the most that WASI accepts in one blocking write.
const MAX_READ = BigInt(65536);
const MAX_WRITE = 4096;

const listeners = [];
const addOtherListener = globalThis.addEventListener;
globalThis.addEventListener = (type, listener, ...rest) =>
  type === "fetch" ? void listeners.push(listener) : addOtherListener(type, listener, ...rest);

export async function handle(incoming, outparam) {
  const tasks = [];
  const connection = new AbortController();
  let outgoing, reader;
  try {
    const request = toRequest(incoming, connection.signal);
    const response = servePublicFile(request) ?? (await respond(request, tasks));
    if (!(response instanceof Response)) throw new TypeError(`the handler must give a Response, but gave ${response}`);
    if (response.bodyUsed) throw new TypeError("the body of the handler's response has been read already");
    outgoing = new OutgoingResponse(toFields(response));
    reader = response.body?.getReader();
    outgoing.setStatusCode(response.status);
  } catch (error) {
    report(error);
    reader = undefined;
    outgoing = new OutgoingResponse(new Fields());
    outgoing.setStatusCode(500);
  }
  const body = outgoing.body();
  ResponseOutparam.set(outparam, { tag: "ok", val: outgoing });
  await send(reader, body, connection);
  // A task may add further ones.
  for (const task of tasks) await task;
}

async function respond(request, tasks) {
  const { default: handler } = await loadApplication();
  const waitUntil = (task) => void tasks.push(Promise.resolve(task).catch(report));
  if (typeof handler?.fetch === "function") return handler.fetch(request, process.env, { waitUntil });
  if (listeners.length > 0) return dispatch(request, waitUntil);
  throw new TypeError("the main file's default export must be an object with the function `fetch`, such as Hono's `app`");
}

// Calls the listeners until one responds.
async function dispatch(request, waitUntil) {
  let promise;
  const event = {
    type: "fetch",
    request,
    respondWith(response) {
      if (promise) throw new Error("respondWith was called twice");
      promise = Promise.resolve(response);
    },
    waitUntil,
  };
  for (const listener of listeners) {
    const returned = listener.handleEvent ? listener.handleEvent(event) : listener(event);
    // An async listener may call respondWith later.
    if (promise) event.waitUntil(returned);
    else await returned;
    if (promise) return promise;
  }
  throw new Error("no listener for the event 'fetch' has called respondWith");
}

function toRequest(incoming, signal) {
  const { tag, val } = incoming.method();
  const method = val ?? tag.toUpperCase();
  const scheme = incoming.scheme()?.tag === "HTTPS" ? "https" : "http";
  const url = `${scheme}://${incoming.authority() ?? "localhost"}${incoming.pathWithQuery() ?? "/"}`;
  const toText = (bytes) => Array.from(bytes, (byte) => String.fromCharCode(byte)).join("");
  const headers = incoming.headers().entries().map(([name, value]) => [name, toText(value)]);
  const body = method === "GET" || method === "HEAD" ? null : toStream(incoming.consume());
  return new Request(url, { method, headers, body, signal });
}

function toStream(body) {
  const stream = body.stream();
  const source = {
    // Keeps the stream's parent from being collected.
    body,
    pull(controller) {
      try {
        // The bindings have classes of their own, and `instanceof Uint8Array` holds only for a copy.
        controller.enqueue(new Uint8Array(stream.blockingRead(MAX_READ)));
      } catch (error) {
        if (error.payload?.tag !== "closed") throw new Error("the request's body is incomplete");
        controller.close();
      }
    },
  };
  // Nothing is read ahead, since a read holds up the whole program.
  return new ReadableStream(source, { highWaterMark: 0 });
}

function toFields(response) {
  const headers = [...response.headers];
  const length = lengthOf(response);
  if (length !== undefined && !response.headers.has("content-length")) headers.push(["content-length", String(length)]);
  const fields = new Fields();
  for (const [key, value] of headers) {
    try {
      fields.append(key, Uint8Array.from(value, (character) => character.charCodeAt(0)));
    } catch (error) {
      // Only the host may set some headers, such as Connection.
      if (error.payload?.tag !== "forbidden") throw new TypeError(`invalid HTTP header ${key}`);
    }
  }
  return fields;
}

async function send(reader, body, connection) {
  const stream = body.write();
  try {
    for (let part; reader && !(part = await reader.read()).done; ) {
      if (!(part.value instanceof Uint8Array)) throw new TypeError("each part of a body must be a Uint8Array");
      for (let at = 0; at < part.value.length; at += MAX_WRITE) {
        stream.blockingWriteAndFlush(part.value.slice(at, at + MAX_WRITE));
      }
    }
  } catch (error) {
    // A write fails when the client has gone, or wants no body.
    if (error?.payload?.tag === "closed") {
      connection.abort();
      reader.cancel().catch(report);
    } else {
      report(error);
    }
    // The client notices that a body which is dropped unfinished is incomplete.
    drop(stream);
    drop(body);
    return;
  }
  drop(stream);
  try {
    OutgoingBody.finish(body, undefined);
  } catch {
    // Its length is not the declared one, and the host reports that to the client.
  }
}

function drop(resource) {
  resource[Symbol.dispose ?? Symbol.for("dispose")]();
}

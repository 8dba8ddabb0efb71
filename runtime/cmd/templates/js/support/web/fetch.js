// `fetch` as in Node.js. The engine's own sends each request, but neither follows a redirect nor decompresses a body.
import { take } from "./body.js";
import { REDIRECT_STATUSES, Request, Response, STATUSES_WITHOUT_BODY, withProperties } from "./messages.js";

const engineFetch = globalThis.fetch;

const MAX_REDIRECTS = 20;
const BODY_HEADERS = ["content-encoding", "content-language", "content-length", "content-location", "content-type"];
const CREDENTIAL_HEADERS = ["authorization", "cookie", "proxy-authorization"];

export async function fetch(input, init) {
  const request = new Request(input, init);
  let next = { url: new URL(request.url), method: request.method, headers: request.headers, body: take(request) };
  for (let redirects = 0; redirects <= MAX_REDIRECTS; redirects++) {
    const received = await send(next, request.signal);
    const isRedirect = REDIRECT_STATUSES.includes(received.status) && received.headers.has("location");
    if (!isRedirect || request.redirect === "manual") {
      const response = toResponse(received, next.method, request.signal);
      next.url.hash = "";
      return withProperties(response, { type: "basic", url: next.url.href, redirected: redirects > 0 });
    }
    if (request.redirect === "error") throw failure(new Error(`unexpected redirect from ${next.url.origin}`));
    next = follow(next, received);
  }
  throw failure(new Error(`more than ${MAX_REDIRECTS} redirects`));
}

function failure(cause) {
  return new TypeError("fetch failed", { cause });
}

async function send({ url, method, headers, body }, signal) {
  signal.throwIfAborted();
  const sent = new Headers(headers);
  // A proxy passes on what a browser accepts, which is more than the engine can decompress.
  if (/\b(br|zstd)\b/.test(sent.get("accept-encoding") ?? "")) sent.set("accept-encoding", "gzip, deflate");
  const content = body instanceof Blob ? new Uint8Array(await body.arrayBuffer()) : body;
  if (content instanceof Uint8Array) sent.set("content-length", String(content.length));
  try {
    return await untilAborted(engineFetch(url.href, { method, headers: sent, body: content }), signal);
  } catch (error) {
    signal.throwIfAborted();
    throw failure(error);
  }
}

// Returns the request that a redirect asks for: https://fetch.spec.whatwg.org/#http-redirect-fetch
function follow(request, { status, headers: received }) {
  let url;
  try {
    url = new URL(received.get("location"), request.url);
  } catch (error) {
    throw failure(error);
  }
  if (url.protocol !== "http:" && url.protocol !== "https:") throw failure(new Error(`a redirect to ${url.protocol} is not allowed`));
  if (status !== 303 && request.body instanceof ReadableStream) throw failure(new Error("a redirect cannot send a stream again"));

  const headers = new Headers(request.headers);
  if (url.origin !== request.url.origin) {
    for (const key of CREDENTIAL_HEADERS) headers.delete(key);
  }
  const becomesGet = status === 303 ? request.method !== "HEAD" : status <= 302 && request.method === "POST";
  if (!becomesGet) return { ...request, url, headers };
  for (const key of BODY_HEADERS) headers.delete(key);
  return { url, method: "GET", headers, body: null };
}

function toResponse(received, method, signal) {
  const { status, statusText } = received;
  const headers = new Headers(received.headers);
  const isEmpty = method === "HEAD" || STATUSES_WITHOUT_BODY.includes(status) || !received.body;
  let body = isEmpty ? null : abortable(received.body, signal);
  const encoding = headers.get("content-encoding")?.toLowerCase();
  if (body && (encoding === "gzip" || encoding === "deflate")) {
    body = body.pipeThrough(new DecompressionStream(encoding));
    // As in Deno, and unlike in Node.js: a handler that returns this response must not describe its body as compressed.
    headers.delete("content-encoding");
    headers.delete("content-length");
  }
  // A server may send a status that the constructor refuses.
  return withProperties(new Response(body, { statusText, headers }), { status });
}

function abortable(stream, signal) {
  const reader = stream.getReader();
  const source = {
    async pull(controller) {
      signal.throwIfAborted();
      const { done, value } = await untilAborted(reader.read(), signal);
      if (done) controller.close();
      else controller.enqueue(value);
    },
    cancel: (reason) => reader.cancel(reason),
  };
  return new ReadableStream(source, { highWaterMark: 0 });
}

function untilAborted(promise, signal) {
  return new Promise((resolve, reject) => {
    const abort = () => reject(signal.reason);
    signal.addEventListener("abort", abort);
    promise.then(resolve, reject).finally(() => signal.removeEventListener("abort", abort));
  });
}

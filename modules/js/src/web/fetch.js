// fetch, with its redirects and its decompression.
({ host, io, write, newNumber, limits, library }) => {
  const MAX_CONCURRENT = Math.min(Math.max(limits.heap >> 18, 8), 64);
  const MAX_REDIRECTS = 20;
  const ENCODINGS = { gzip: "gzip", "x-gzip": "gzip", deflate: "deflate" };

  const { Headers, fromFields } = library("headers");
  const { Reader, readResponse, prepare } = library("body");
  const { Request, toResponse, take, signalOf } = library("http");

  let running = 0;
  /** The functions that start the requests that wait for their turn. */
  const waiting = new Set();

  async function upload(channel, reader) {
    for (let bytes; (bytes = await reader.read(false)); ) {
      // If the channel has failed, the response has the cause.
      if (await write(channel, bytes).catch(() => true)) return reader.cancel();
    }
    await io(channel, "end").catch(() => {});
  }

  /** Resolves to a response's status and headers, and a function that returns its content. */
  function exchange(url, method, headers, content, signal) {
    return new Promise((resolve, reject) => {
      signal?.throwIfAborted();
      const channel = newNumber();
      const forget = () => signal?.removeEventListener("abort", abort);
      const fail = (error) => {
        forget();
        if (!waiting.delete(start)) host("close", channel);
        reject(error);
      };
      const abort = () => fail(signal.reason);
      const start = async () => {
        waiting.delete(start);
        running++;
        try {
          const own = new Headers(headers);
          const body = prepare(content, own);
          const whole = body instanceof Reader ? undefined : body;
          const head = io(channel, "fetch", method, url.protocol, url.host, url.pathname + url.search, [...own].flat(), whole);
          if (body instanceof Reader) upload(channel, body).catch(fail);
          const [status, fields, bytes] = await head;
          if (bytes) {
            forget();
            host("close", channel);
          }
          // These functions refer to each other. A Reader that they led to would keep its connection until they are collected.
          resolve([status, fromFields(fields), () => bytes ?? readResponse(channel, signal, forget)]);
        } catch (error) {
          // The next request must not start within this one's call.
          await undefined;
          fail(error);
        }
        running--;
        waiting.values().next().value?.();
      };
      signal?.addEventListener("abort", abort);
      if (running < MAX_CONCURRENT) start();
      else waiting.add(start);
    });
  }

  /** Also removes the headers that describe the encoded body, so that the response can be passed on. */
  function decompress(headers, content) {
    const name = headers.get("content-encoding")?.toLowerCase();
    // The responses to HEAD and those with status 304 name an encoding, and have no body.
    if (!Object.hasOwn(ENCODINGS, name) || content.length === 0) return content;
    headers.delete("content-encoding");
    headers.delete("content-length");
    return library("codec").decode(ENCODINGS[name], content);
  }

  async function fetch(input, init) {
    // An error that is created after the first await would not show the script's line.
    const { stack } = new Error();
    const request = new Request(input, init);
    const { headers, redirect } = request;
    let { method } = request;
    let url = new URL(request.url);
    let content = take(request);
    for (let redirects = 0; redirects <= MAX_REDIRECTS; redirects++) {
      if (url.username || url.password) throw new TypeError("a URL for fetch cannot contain a login: use the header authorization");
      const [status, received, openBody] = await exchange(url, method, headers, content, signalOf(request)).catch((error) => {
        throw error instanceof TypeError ? Object.assign(error, { stack }) : error;
      });
      const body = openBody();
      const isRedirect = [301, 302, 303, 307, 308].includes(status) && received.has("location") && redirect !== "manual";
      if (isRedirect || method === "HEAD") body.cancel?.();
      if (!isRedirect) {
        url.hash = "";
        return toResponse(status, received, method === "HEAD" ? null : decompress(received, body), url.href, redirects > 0);
      }
      if (redirect === "error") throw new TypeError(`${url.origin} responded with a redirect`);
      const next = new URL(received.get("location"), url);
      if (next.origin !== url.origin) for (const name of ["authorization", "proxy-authorization", "cookie"]) headers.delete(name);
      if (status === 303 ? method !== "HEAD" : status < 303 && method === "POST") {
        for (const name of ["content-type", "content-encoding", "content-language", "content-location"]) headers.delete(name);
        method = "GET";
        content = null;
      }
      if (content instanceof Reader) throw new TypeError(`${url.origin} responded with a redirect, and a stream cannot be sent again`);
      url = next;
    }
    throw new TypeError(`more than ${MAX_REDIRECTS} redirects`);
  }

  return { fetch };
};

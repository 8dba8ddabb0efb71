// fetch with its redirects, and the signals that abort it.
({ begin, cancel }) => {
  const MAX_CONCURRENT = 8;
  const MAX_REDIRECTS = 20;

  let abort;

  class AbortSignal {
    #listeners = new Set();
    aborted = false;
    reason;
    static {
      abort = (signal, reason) => {
        if (signal.aborted) return;
        Object.assign(signal, { aborted: true, reason });
        for (const listener of signal.#listeners) listener({ type: "abort", target: signal });
      };
    }
    static timeout(delay) {
      const signal = new AbortSignal();
      setTimeout(() => abort(signal, new DOMException("the operation timed out", "TimeoutError")), delay);
      return signal;
    }
    throwIfAborted() {
      if (this.aborted) throw this.reason;
    }
    addEventListener(type, listener) {
      if (type === "abort") this.#listeners.add(listener);
    }
    removeEventListener(type, listener) {
      if (type === "abort") this.#listeners.delete(listener);
    }
  }

  class AbortController {
    signal = new AbortSignal();
    abort(reason = new DOMException("the operation was aborted", "AbortError")) {
      abort(this.signal, reason);
    }
  }

  let running = 0;
  /** The functions that start the requests that wait for their turn. */
  const waiting = new Set();

  function exchange(url, { method, headers, body, signal }) {
    return new Promise((resolve, reject) => {
      signal?.throwIfAborted();
      let number;
      let isOver = false;
      const end = (settle, value) => {
        if (isOver) return;
        isOver = true;
        signal?.removeEventListener("abort", stop);
        settle(value);
        if (waiting.delete(start)) return;
        running--;
        waiting.values().next().value?.();
      };
      const stop = () => {
        if (number) cancel(number);
        end(reject, signal.reason);
      };
      const start = async () => {
        waiting.delete(start);
        running++;
        try {
          let response;
          [number, response] = begin("fetch", method, url.protocol, url.host, url.pathname + url.search, [...headers].flat(), body ?? "");
          end(resolve, await response);
        } catch (error) {
          await undefined;
          end(reject, error);
        }
      };
      signal?.addEventListener("abort", stop);
      if (running < MAX_CONCURRENT) start();
      else waiting.add(start);
    });
  }

  async function fetch(input, init) {
    // An error that is created after the first await would not show the script's line.
    const { stack } = new Error();
    let request = new Request(input, init);
    for (let redirects = 0; redirects <= MAX_REDIRECTS; redirects++) {
      const url = new URL(request.url);
      if (url.username || url.password) throw new TypeError("a URL for fetch cannot contain a login: use the header authorization");
      const [status, fields, content] = await exchange(url, request).catch((error) => {
        throw error instanceof TypeError ? Object.assign(error, { stack }) : error;
      });
      const headers = new Headers(fields.flatMap((name, at) => (at % 2 ? [] : [[name, fields[at + 1]]])));
      if (![301, 302, 303, 307, 308].includes(status) || !headers.has("location") || request.redirect === "manual") {
        return Object.assign(new Response(content, { status, headers }), { url: request.url, redirected: redirects > 0 });
      }
      if (request.redirect === "error") throw new TypeError(`${url.origin} responded with a redirect`);
      const next = new URL(headers.get("location"), url);
      if (next.origin !== url.origin) for (const name of ["authorization", "cookie"]) request.headers.delete(name);
      const becomesGet = status === 303 ? request.method !== "HEAD" : status < 303 && request.method === "POST";
      if (becomesGet) request.headers.delete("content-type");
      request = new Request(next, { ...request, ...(becomesGet ? { method: "GET" } : { body: request.body }) });
    }
    throw new TypeError(`more than ${MAX_REDIRECTS} redirects`);
  }

  return { fetch, AbortController, AbortSignal };
};

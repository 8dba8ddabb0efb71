// Request and Response: https://fetch.spec.whatwg.org/#request-class
// The engine's own cannot clone a response or hold a request's `redirect`, and keep their bodies where no script reaches them.
import { Body, cloneBody, setBody, take } from "./body.js";

export const REDIRECT_STATUSES = [301, 302, 303, 307, 308];
export const STATUSES_WITHOUT_BODY = [204, 205, 304];

const STANDARD_METHOD = /^(delete|get|head|options|post|put)$/i;
const REDIRECT_MODES = ["follow", "manual", "error"];
// The options that matter only in a browser, with their defaults.
const BROWSER_OPTIONS = {
  cache: "default",
  credentials: "same-origin",
  integrity: "",
  keepalive: false,
  mode: "cors",
  referrer: "about:client",
  referrerPolicy: "",
};

// The read-only properties of each message. As in other runtimes, they are getters of the prototype.
const properties = new WeakMap();

export class Request extends Body {
  constructor(input, init) {
    super();
    init ??= {};
    const original = input instanceof Request ? input : undefined;
    const method = String(init.method ?? original?.method ?? "GET");
    const own = {
      url: original?.url ?? new URL(input).href,
      method: STANDARD_METHOD.test(method) ? method.toUpperCase() : method,
      headers: new Headers(init.headers ?? original?.headers),
      redirect: init.redirect ?? original?.redirect ?? "follow",
      signal: init.signal ?? original?.signal ?? new AbortController().signal,
      duplex: "half",
    };
    for (const [key, fallback] of Object.entries(BROWSER_OPTIONS)) own[key] = init[key] ?? original?.[key] ?? fallback;
    if (!REDIRECT_MODES.includes(own.redirect)) throw new TypeError(`invalid redirect mode "${own.redirect}"`);
    properties.set(this, own);

    const body = init.body ?? (original ? take(original) : null);
    if (body === null) return;
    if (own.method === "GET" || own.method === "HEAD") throw new TypeError(`a ${own.method} request cannot have a body`);
    setBody(this, body);
  }

  clone() {
    const clone = new Request(this.url, properties.get(this));
    cloneBody(this, clone);
    return clone;
  }
}

export class Response extends Body {
  constructor(body = null, init) {
    super();
    const status = Number(init?.status ?? 200);
    if (!(status >= 200 && status <= 599)) throw new RangeError(`invalid status ${init.status}: expected 200 to 599`);
    const statusText = String(init?.statusText ?? "");
    const headers = new Headers(init?.headers);
    properties.set(this, { status, statusText, headers, type: "default", url: "", redirected: false });

    if (body === null) return;
    if (STATUSES_WITHOUT_BODY.includes(status)) throw new TypeError(`a response with status ${status} cannot have a body`);
    setBody(this, body);
  }

  static json(value, init) {
    const text = JSON.stringify(value);
    if (text === undefined) throw new TypeError("the value has no form in JSON");
    const headers = new Headers(init?.headers);
    if (!headers.has("content-type")) headers.set("content-type", "application/json");
    return new Response(text, { status: init?.status, statusText: init?.statusText, headers });
  }

  static redirect(url, status = 302) {
    if (!REDIRECT_STATUSES.includes(status)) throw new RangeError(`invalid status ${status} for a redirect`);
    return new Response(null, { status, headers: { location: new URL(url).href } });
  }

  static error() {
    return withProperties(new Response(), { status: 0, type: "error" });
  }

  get ok() {
    return this.status >= 200 && this.status <= 299;
  }

  clone() {
    const clone = withProperties(new Response(), { ...properties.get(this), headers: new Headers(this.headers) });
    cloneBody(this, clone);
    return clone;
  }
}

// Sets properties for which the constructor has no option.
export function withProperties(message, values) {
  Object.assign(properties.get(message), values);
  return message;
}

function defineGetters(type, tag, keys) {
  Object.defineProperty(type.prototype, Symbol.toStringTag, { value: tag, configurable: true });
  for (const key of keys) {
    Object.defineProperty(type.prototype, key, {
      configurable: true,
      enumerable: true,
      get() {
        return properties.get(this)[key];
      },
    });
  }
}

defineGetters(Request, "Request", ["url", "method", "headers", "redirect", "signal", "duplex", ...Object.keys(BROWSER_OPTIONS)]);
defineGetters(Response, "Response", ["status", "statusText", "headers", "type", "url", "redirected"]);

// Events, and the signals that abort operations.
({ startTimer }) => {
  class Event {
    target = null;
    defaultPrevented = false;
    cancelBubble = false;
    constructor(type, { cancelable = false } = {}) {
      this.type = `${type}`;
      this.cancelable = cancelable;
    }
    get currentTarget() {
      return this.target;
    }
    preventDefault() {
      this.defaultPrevented = this.cancelable;
    }
    stopPropagation() {}
    stopImmediatePropagation() {
      this.cancelBubble = true;
    }
  }

  /** A kind of event with these further properties and their defaults. */
  function define(name, defaults) {
    class Defined extends Event {
      constructor(type, init = {}) {
        super(type, init);
        for (const key in defaults) this[key] = init[key] ?? defaults[key];
      }
    }
    return Object.defineProperty(Defined, "name", { value: name });
  }

  let hasListeners;

  class EventTarget {
    /** For each type, whether each of its listeners is for one event only. */
    #listeners = new Map();
    static {
      hasListeners = (target, type) => target.#listeners.get(type)?.size > 0;
    }
    addEventListener(type, listener, { once = false, signal } = {}) {
      if (!listener || signal?.aborted) return;
      if (!this.#listeners.has(type)) this.#listeners.set(type, new Map());
      this.#listeners.get(type).set(listener, once);
      signal?.addEventListener("abort", () => this.removeEventListener(type, listener));
    }
    removeEventListener(type, listener) {
      this.#listeners.get(type)?.delete(listener);
    }
    /** Also calls the property `onTYPE`. */
    dispatchEvent(event) {
      event.target = this;
      const listeners = this.#listeners.get(event.type) ?? new Map();
      const own = this[`on${event.type}`];
      for (const listener of own ? [own, ...listeners.keys()] : [...listeners.keys()]) {
        if (event.cancelBubble || (listener !== own && !listeners.has(listener))) continue;
        if (listeners.get(listener)) listeners.delete(listener);
        try {
          if (typeof listener === "function") listener.call(this, event);
          else listener.handleEvent(event);
        } catch (error) {
          // This reports it as uncaught, and the other listeners still run.
          Promise.reject(error);
        }
      }
      return !event.defaultPrevented;
    }
  }

  let abort;

  class AbortSignal extends EventTarget {
    #aborted = false;
    #reason;
    #onabort = null;
    /** For a signal of `any`: the sets in which its sources have it, and its weak reference there. */
    #links = [];
    #reference;
    /** The signals of `any` that follow it. It keeps alive only those with listeners, since it may outlive many requests. */
    #dependents = new Map();
    static #collected = new FinalizationRegistry(([links, reference]) => links.forEach((link) => link.delete(reference)));
    static {
      abort = (signal, reason = new DOMException("the operation was aborted", "AbortError")) => {
        if (signal.#aborted) return signal;
        signal.#aborted = true;
        signal.#reason = reason;
        signal.dispatchEvent(new Event("abort"));
        for (const link of signal.#links) link.delete(signal.#reference);
        for (const reference of [...signal.#dependents.keys()]) if (reference.deref()) abort(reference.deref(), reason);
        return signal;
      };
    }
    static abort(reason) {
      return abort(new AbortSignal(), reason);
    }
    static timeout(delay) {
      const signal = new AbortSignal();
      // A job does not wait for it.
      startTimer(() => abort(signal, new DOMException("the operation timed out", "TimeoutError")), delay, []).unref();
      return signal;
    }
    static any([...signals]) {
      const any = new AbortSignal();
      const aborted = signals.find((signal) => signal.#aborted);
      if (aborted) return abort(any, aborted.#reason);
      // A source that follows others need not stay alive itself.
      any.#links = signals.flatMap((signal) => (signal.#reference ? signal.#links : [signal.#dependents]));
      any.#reference = new WeakRef(any);
      AbortSignal.#collected.register(any, [any.#links, any.#reference]);
      any.#link();
      return any;
    }
    #link() {
      const isHeard = this.#onabort || hasListeners(this, "abort");
      if (!this.#aborted) for (const link of this.#links) link.set(this.#reference, isHeard ? this : undefined);
    }
    addEventListener(...values) {
      super.addEventListener(...values);
      this.#link();
    }
    removeEventListener(...values) {
      super.removeEventListener(...values);
      this.#link();
    }
    get onabort() {
      return this.#onabort;
    }
    set onabort(listener) {
      this.#onabort = listener;
      this.#link();
    }
    get aborted() {
      return this.#aborted;
    }
    get reason() {
      return this.#reason;
    }
    throwIfAborted() {
      if (this.#aborted) throw this.#reason;
    }
  }

  class AbortController {
    signal = new AbortSignal();
    abort(reason) {
      abort(this.signal, reason);
    }
  }

  return {
    Event,
    EventTarget,
    AbortSignal,
    AbortController,
    CustomEvent: define("CustomEvent", { detail: null }),
    MessageEvent: define("MessageEvent", { data: null, origin: "", lastEventId: "" }),
    CloseEvent: define("CloseEvent", { code: 0, reason: "", wasClean: false }),
    ErrorEvent: define("ErrorEvent", { message: "", error: undefined }),
  };
};

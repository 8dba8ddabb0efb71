// node:async_hooks: AsyncLocalStorage and AsyncResource, over context.js.
import { bindTo, context, runIn } from "./context.js";

export class AsyncLocalStorage {
  #defaultValue;
  /** What stands for this storage in contexts. `disable` replaces it. */
  #key = Symbol();
  constructor({ defaultValue, name = "" } = {}) {
    this.#defaultValue = defaultValue;
    this.name = name;
  }
  static bind(callback) {
    return bindTo(context, callback);
  }
  static snapshot() {
    return bindTo(context, (callback, ...values) => callback(...values));
  }
  getStore() {
    return context?.has(this.#key) ? context.get(this.#key) : this.#defaultValue;
  }
  run(store, callback, ...values) {
    return runIn(new Map(context).set(this.#key, store), callback, undefined, values);
  }
  exit(callback, ...values) {
    return this.run(undefined, callback, ...values);
  }
  disable() {
    this.#key = Symbol();
  }
  enterWith() {
    throw new Error("AsyncLocalStorage.enterWith() is not supported, because its value could reach other requests: use run()");
  }
}

export class AsyncResource {
  #context = context;
  static bind(callback, type, receiver) {
    return new AsyncResource().bind(callback, receiver);
  }
  bind(callback, receiver) {
    return bindTo(this.#context, receiver === undefined ? callback : callback.bind(receiver));
  }
  runInAsyncScope(callback, receiver, ...values) {
    return runIn(this.#context, callback, receiver, values);
  }
  /** There are no hooks to tell. */
  emitDestroy() {
    return this;
  }
}

export default { AsyncLocalStorage, AsyncResource };

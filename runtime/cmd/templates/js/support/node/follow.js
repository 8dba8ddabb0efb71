// Passes the context on to the callbacks of promises and timers. The build adds this file if node:async_hooks is imported.
import { bindTo, context } from "./context.js";

const keep = (callback) => (context && typeof callback === "function" ? bindTo(context, callback) : callback);

const { then } = Promise.prototype;
Promise.prototype.then = function (fulfilled, rejected) {
  return then.call(this, keep(fulfilled), keep(rejected));
};

// The engine calls the `then` of an object that is no plain promise later, and query builders begin their work there.
const { resolve } = Promise;
Promise.resolve = function (value) {
  const isForeign = context && typeof value?.then === "function" && value.constructor !== this;
  return resolve.call(this, isForeign ? { then: keep((...callbacks) => value.then(...callbacks)) } : value);
};

for (const name of ["setTimeout", "setInterval", "setImmediate", "queueMicrotask"]) {
  const start = globalThis[name];
  globalThis[name] = Object.assign((callback, ...values) => start(keep(callback), ...values), start);
}

// The values of all AsyncLocalStorages for the code that runs now. They are set only for the length of a synchronous call. So
// code that the engine calls without a wrapper of follow.js finds no value, and never that of another request.

/** A Map from each storage to its value, which is never changed; undefined if there is none. */
export let context;

export function runIn(other, callback, receiver, values = []) {
  const outer = context;
  context = other;
  try {
    return callback.apply(receiver, values);
  } finally {
    context = outer;
  }
}

/** Returns a function that calls this one in the given context. */
export const bindTo = (other, callback) =>
  function (...values) {
    return runIn(other, callback, this, values);
  };

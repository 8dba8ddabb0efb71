// Makes errors name the files and lines of the sources instead of the bundle's, and logs those that nothing catches.
import { format } from "node:util";

const MAX_CAUSES = 10;

let positions;

// Replaces each `entry.js:LINE:COLUMN` in a text with the source file and its line.
function toSourcePositions(text) {
  // build/positions.js appends this function.
  positions ??= bundlePositions();
  return text.replace(/(?<![\w/.-])(?:\.?\/)?entry\.js:(\d+):(\d+)/g, (position, line, column) => {
    const encoded = positions.lines[line - 1];
    if (!encoded) return position;
    const entries = encoded.split(" ").map((entry) => entry.split(",").map(Number));
    const [, source, sourceLine] = entries.findLast(([start]) => start < column) ?? entries[0];
    return `${positions.sources[source]}:${sourceLine}`;
  });
}

// The lines of the engine's stack, except those of this directory and of the code that jco adds.
function ownFrames(stack) {
  const frames = toSourcePositions(stack).split("\n");
  const own = frames.filter((frame) => frame && !/@(support\/|entry\.js:|node_modules\/@bytecodealliance\/)/.test(frame));
  // The engine puts the names of all enclosing functions first, and ends that of an anonymous one with `<`.
  return own.map((frame) => frame.replace(/^(?:[^@]*[/<])?([^@]*)@/, "$1@"));
}

// As in Node.js, a stack begins with the error's message.
const stack = Object.getOwnPropertyDescriptor(Error.prototype, "stack");
Object.defineProperty(Error.prototype, "stack", {
  ...stack,
  get() {
    const heading = Error.prototype.toString.call(this);
    return [heading, ...ownFrames(stack.get.call(this))].join("\n    ");
  },
});

// Returns the message and the stack of an error, and of its causes.
function describe(error) {
  const causes = [];
  for (let cause = error; cause !== undefined && causes.length < MAX_CAUSES; cause = cause?.cause) {
    causes.push(describeOne(cause));
  }
  return causes.join("\nCaused by: ") || "undefined was thrown";
}

function describeOne(error) {
  if (typeof error?.stack !== "string") return format(error);
  const heading = Error.prototype.toString.call(error);
  // The bindings have a class Error of their own, whose stack is still the engine's.
  const isRaw = /^([^\n]*@\S*entry\.js:|$)/.test(error.stack);
  const text = isRaw ? [heading, ...ownFrames(error.stack)].join("\n    ") : error.stack;
  const { cause, message, name, stack, ...properties } = error;
  if (Object.keys(properties).length === 0) return text;
  return `${text}\n    ${format(properties)}`;
}

// Writes an error to the log.
export function report(error) {
  console.error(describe(error));
}

// The engine's console prints an error without its stack, and knows no placeholders such as %s.
for (const level of ["debug", "error", "info", "log", "warn"]) {
  const print = console[level].bind(console);
  console[level] = (...values) => {
    const described = values.map((value) => (value instanceof Error ? describe(value) : value));
    // A message that contains % must not be taken for a format.
    if (values[0] instanceof Error) described.unshift("%s");
    print(format(...described));
  };
}

// build/positions.js inserts the calls of this function.
globalThis.reportRejection = (value) => {
  if (value instanceof Promise) value.catch(report);
};

// Returns a function that reports what the given one throws, and then returns the result of `recover`.
export function guarded(action, recover) {
  return async function (...args) {
    try {
      return await action.apply(this, args);
    } catch (error) {
      report(error);
      return recover(error);
    }
  };
}

// The engine would print the bundle's lines for what these callbacks throw, or nothing.
for (const name of ["setTimeout", "setInterval", "queueMicrotask"]) {
  const schedule = globalThis[name];
  globalThis[name] = (callback, ...rest) => schedule(guarded(callback, () => {}), ...rest);
}

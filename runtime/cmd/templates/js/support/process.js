// The global `process` and the module node:process: jco's portable ones, with the container's variables and arguments.
import { getArguments, getEnvironment } from "wasi:cli/environment@0.2.10";
import { exit as exitInstance } from "wasi:cli/exit@0.2.10";
import process from "unenv/node/process";

export * from "unenv/node/process";
export default process;

export const env = {};
// Hono's `env(c)`, among others, looks into `process.env` only if it finds this name.
export const release = { name: "node" };

// WASI 0.2 has only the exit codes 0 and 1.
export function exit(code = process.exitCode) {
  exitInstance({ tag: Number(code ?? 0) === 0 ? "ok" : "err" });
}

for (const [key, value] of Object.entries({ env, exit, release })) {
  Object.defineProperty(process, key, { value, writable: true, configurable: true, enumerable: true });
}
globalThis.process = process;

// Only a running instance can call this. The build has no container.
export function readContainer() {
  for (const [key, value] of getEnvironment()) env[key] = value;
  // Programs skip two arguments: Node.js and the script.
  process.argv.push("node", ...getArguments());
}

// node:process: the engine's `process`, with what packages read to learn where they run.
const { process } = globalThis;

export const { env, exit, nextTick, stdout, stderr } = process;
// Hono's `env(c)`, among others, looks into `process.env` only if it finds this name.
export const release = { name: "node" };
export const version = "v26.0.0";
export const versions = { node: "26.0.0" };
export const platform = "wasi";
export const arch = "wasm32";
export const pid = 1;
export const argv = ["node", "/app/main.js"];
export const cwd = () => "/app";
export const emitWarning = (warning) => console.warn(String(warning));

const started = performance.now();
export const uptime = () => (performance.now() - started) / 1000;

export function hrtime([seconds, nanoseconds] = [0, 0]) {
  const passed = hrtime.bigint() - BigInt(seconds) * 1_000_000_000n - BigInt(nanoseconds);
  return [Number(passed / 1_000_000_000n), Number(passed % 1_000_000_000n)];
}
hrtime.bigint = () => BigInt(Math.round(performance.now() * 1e6));

Object.assign(process, { release, version, versions, platform, arch, pid, argv, cwd, emitWarning, uptime, hrtime });

// `util.promisify(setTimeout)` returns this.
setTimeout[Symbol.for("nodejs.util.promisify.custom")] = (delay, value) => new Promise((resolve) => setTimeout(resolve, delay, value));

export default process;

// The engine cannot tell AsyncLocalStorage when an `await` continues. So this turns async functions into calls of `then`, which
// node/follow.js wraps. The top level has no context, and keeps its own `await`.
import { fail, requireTool } from "./project.js";

const esbuild = requireTool("esbuild");

const LOWERING = { format: "esm", supported: { "async-await": false }, logLevel: "silent" };

/** Takes a module with an inline source map, and without `for await`. Returns its new `code` and `map`. */
export async function lowerAsyncFunctions(code, options) {
  // esbuild refuses a top-level `await` here, and says where each one is. Operators of the same precedence stand in for it.
  const { errors = [] } = await esbuild.transform(code, LOWERING).catch((error) => error);
  let marker = "~-~-~-~";
  while (code.includes(marker)) marker += "-~";

  const lines = code.split("\n");
  const places = errors.map(({ location }) => location).sort((first, second) => second.column - first.column);
  for (const { line, column } of places) {
    // The columns count bytes.
    const bytes = Buffer.from(lines[line - 1]);
    const rest = bytes.toString("utf8", column);
    if (!rest.startsWith("await")) fail(`error: failed to prepare this line for AsyncLocalStorage: ${lines[line - 1]}`);
    lines[line - 1] = bytes.toString("utf8", 0, column) + rest.replace("await", marker);
  }

  // Packages get the prototype of asynchronous iterators from an empty generator, which therefore must stay as it is.
  const hidden = lines.join("\n").replace(/async function\* \(\) \{(?=\n *\})/g, "function* ($ASYNC) {");

  const lowered = await esbuild.transform(hidden, { ...options, ...LOWERING });
  // The same lengths keep the source map right.
  const restored = lowered.code.replaceAll(marker, " await".padEnd(marker.length)).replaceAll("function*($ASYNC)", "async function*()");
  return { code: restored, map: lowered.map };
}

// Fails the build if a file imports what cannot work in WebAssembly. For some of these modules, jco would instead add
// interfaces to wit/ that the node does not have.
import { isBuiltin } from "node:module";
import { isAbsolute, relative, resolve } from "node:path";
import { fail } from "./project.js";

// The modules of Node.js that jco implements without help from a host.
const SUPPORTED = new Set([
  "assert",
  "assert/strict",
  "async_hooks",
  "buffer",
  "crypto",
  "diagnostics_channel",
  "events",
  "path",
  "path/posix",
  "path/win32",
  "perf_hooks",
  "querystring",
  "stream",
  "stream/consumers",
  "stream/promises",
  "string_decoder",
  "timers",
  "timers/promises",
  "url",
  "util",
  "util/types",
]);

const ALTERNATIVES = [
  [/^(node:)?http[s2]?$/, "Send requests with fetch, and serve them with `export default app`."],
  [/^(node:)?fs\b/, "Put static files into public/, and data into the database of support/database.js."],
  [/^node:sqlite$/, "Use support/database.js."],
  [/^(node:)?stream\/web$/, "Its classes, such as ReadableStream, are globals."],
  [/^(node:)?zlib$/, "Use CompressionStream and DecompressionStream."],
];

const LINUX = "To use such modules, run the application in a Linux image with Node.js: `sampan dev --linux` runs these without root.";

const THROWING = "\0unsupported:";

// The files that import each unsupported module.
const refused = new Map();

export const refuseUnsupportedModules = {
  name: "refuse-unsupported-modules",
  async resolveId(id, importer, options) {
    const isBinary = /\.(node|wasm)$/.test(id);
    if (!isBinary && !isBuiltin(id) && !id.startsWith("node:")) return null;
    const builtin = id.replace(/^node:/, "");
    if (builtin === "process") return resolve("support/process.js");
    if (isPartOfJco(importer)) return null;

    if (!id.startsWith("node:")) {
      // A package may have this name, or the importer may do without the module in its variant for browsers.
      const other = await this.resolve(id, importer, { kind: options.kind });
      if (other && !other.id.startsWith("\0") && !/\.(node|wasm)$/.test(other.id)) return other;
      if (SUPPORTED.has(id)) return other ?? this.resolve(`node:${id}`, importer, { kind: options.kind });
    }
    if (SUPPORTED.has(builtin)) return null;

    const file = relative(".", importer);
    if (options.kind === "dynamic-import") {
      // Packages often try such an import, and go on without it.
      console.error(`warning: ${file} may import ${id}, which does not work in WebAssembly`);
    } else {
      refused.set(id, [...(refused.get(id) ?? []), file]);
    }
    return `${THROWING}${encodeURIComponent(id)}.cjs`;
  },
  load(id) {
    if (!id.startsWith(THROWING)) return null;
    const original = decodeURIComponent(id.slice(THROWING.length, -".cjs".length));
    const message = `${original} does not work in WebAssembly. ${LINUX}`;
    return `module.exports = {}; throw new Error(${JSON.stringify(message)});`;
  },
  buildEnd() {
    if (refused.size === 0) return;
    const errors = [...refused.keys()].sort().map(describe);
    fail([...errors, LINUX].join("\n"));
  },
};

function isPartOfJco(file) {
  return !isAbsolute(file) || /node_modules\W(@bytecodealliance|unenv)\W/.test(file);
}

function describe(id) {
  const [first, ...others] = [...new Set(refused.get(id))].sort();
  const importers = others.length === 0 ? `${first} imports` : `${first} and ${others.length} more import`;
  const alternative = ALTERNATIVES.find(([pattern]) => pattern.test(id))?.[1] ?? "";
  return `error: ${importers} ${id}, which does not work in WebAssembly. ${alternative}`.trimEnd();
}

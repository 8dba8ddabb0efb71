// Resolves the modules of Node.js: to a polyfill, or to a refusal if they cannot work in WebAssembly.
import { isBuiltin } from "node:module";
import { relative, resolve } from "node:path";
import { requireTool, tools } from "./project.js";

const SUPPORT = resolve(import.meta.dirname, "..");
const JCO = "@bytecodealliance/jco-std/wasi/0.2.x/node/24.x.x";

const POLYFILLS = new Map([
  ...["assert", "perf_hooks", "string_decoder", "diagnostics_channel", "stream", "stream/consumers", "stream/promises"]
    .concat("timers/promises", "util", "util/types")
    .map((name) => [name, `${JCO}/${name.replace("_", "-")}`]),
  ...["querystring", "url"].map((name) => [name, `unenv/node/${name}`]),
  ...["assert/strict", "async_hooks", "buffer", "crypto", "events", "net", "path", "path/win32", "process", "timers", "tls"]
    .map((name) => [name, `${SUPPORT}/node/${name.replace("/", "-")}.js`]),
  ["path/posix", `${SUPPORT}/node/path.js`],
]);

/** Packages such as database clients import these for features that few need. So only a call of their functions fails. */
const TOLERATED = new Set(["dns", "dns/promises", "fs", "fs/promises", "os"]);

const ALTERNATIVES = [
  [/^(node:)?http[s2]?$/, "Send requests with fetch, and serve them with `export default app`."],
  [/^(node:)?fs\b/, 'Put static files into public/, and data into the `sqlite` or the `store` of "sampan".'],
  [/^node:sqlite$/, 'Use the `sqlite` of "sampan".'],
  [/^(node:)?stream\/web$/, "Its classes, such as ReadableStream, are globals."],
  [/^(node:)?zlib$/, "Use CompressionStream and DecompressionStream."],
];

const LINUX = "To use such modules, run the application in a Linux image with Node.js: `sampan dev --linux` runs these without root.";

const BINARY = /\.(node|wasm)$/;
/** Marks this plugin's own requests to the resolver. */
const NESTED = { isNested: true };

const isPolyfill = (file) => file.startsWith(`${SUPPORT}/`) || file.startsWith(`${tools}/`);

/** What one run of esbuild has imported. `plugin` fills it. */
export class Modules {
  /** Whether the project or one of its packages imports node:async_hooks. */
  hasAsyncHooks = false;
  /** For each unsupported module, the files that cannot do without it, and those that may. */
  #refused = new Map();
  #doubtful = new Map();

  plugin = {
    name: "modules-of-node",
    setup: (build) => {
      build.onResolve({ filter: /./ }, (request) => (request.pluginData?.isNested ? undefined : this.#resolve(build, request)));
      build.onLoad({ filter: /./, namespace: "required" }, ({ path }) => ({
        // `require("events")` returns the class, and not a namespace.
        contents: `import polyfill from "node:${path}"; module.exports = polyfill;`,
      }));
      build.onLoad({ filter: /./, namespace: "tolerated" }, ({ path }) => ({ contents: imitate(path) }));
      build.onLoad({ filter: /./, namespace: "unsupported" }, ({ path }) => ({
        contents: `module.exports = {}; throw new Error(${JSON.stringify(`${path} does not work in WebAssembly. ${LINUX}`)});`,
      }));
    },
  };

  get errors() {
    const lines = describe(this.#refused, "error", (id) => ALTERNATIVES.find(([pattern]) => pattern.test(id))?.[1] ?? "");
    return lines.length > 0 ? [...lines, LINUX] : [];
  }

  get warnings() {
    return describe(this.#doubtful, "warning", () => "It throws an error if it is used.");
  }

  async #resolve(build, { path: id, importer, namespace, resolveDir, kind }) {
    const find = (path, directory) => build.resolve(path, { resolveDir: directory, kind, pluginData: NESTED });
    if (id === "sampan") return { external: true };
    const isOwn = namespace === "required" || isPolyfill(importer);
    // The streams' own queues for `nextTick` would run one request's callbacks in the context of another.
    const isScheduler = isOwn && (id === "process/" || (id === "./scheduler.js" && importer.includes("/stream/")));
    const name = isScheduler ? "process" : id.replace(/^node:/, "");

    if (!isScheduler && !isBuiltin(id) && !id.startsWith("node:")) {
      if (BINARY.test(id)) return this.#refuseBinary(await find(id, resolveDir), id, importer, kind);
      if (importer.startsWith(`${SUPPORT}/`) && !id.startsWith(".")) return withoutEffects(await find(id, tools));
      return undefined;
    }
    if (!isOwn && id === name) {
      // The importer may do without the module in its variant for browsers, or a package may have this name.
      const other = await find(id, resolveDir);
      const isSecondPolyfill = POLYFILLS.has(name) && other.path.includes(`/node_modules/${name}/`);
      if (other.errors.length === 0 && !isSecondPolyfill) return undefined;
    }
    if (!POLYFILLS.has(name)) return this.#refuse(id, importer, kind);

    if (name === "async_hooks" && !isOwn) this.hasAsyncHooks = true;
    if (kind === "require-call") return { path: name, namespace: "required" };
    const polyfill = await find(POLYFILLS.get(name), tools);
    return name === "process" ? polyfill : withoutEffects(polyfill);
  }

  #refuseBinary(found, id, importer, kind) {
    // A package's name may end like such a file.
    return found.errors.length === 0 && !BINARY.test(found.path) ? undefined : this.#refuse(id, importer, kind);
  }

  #refuse(id, importer, kind) {
    const isTolerated = TOLERATED.has(id.replace(/^node:/, "")) && importer.includes("/node_modules/");
    // Packages often try a dynamic import, and go on without it.
    const importers = isTolerated || kind === "dynamic-import" ? this.#doubtful : this.#refused;
    importers.set(id, [...(importers.get(id) ?? []), relative(".", importer)]);
    return { path: id, namespace: isTolerated ? "tolerated" : "unsupported" };
  }
}

/** Lets the bundle leave out a polyfill if nothing uses its exports. */
const withoutEffects = (found) => ({ ...found, sideEffects: false });

/** Returns a module with the names of one of Node.js, whose functions all throw. */
function imitate(id) {
  const functionsOf = (module) => JSON.stringify(Object.keys(module).filter((key) => !/^[A-Z_]+$/.test(key) && typeof module[key] === "function"));
  const original = requireTool(id);
  return `
    const refuse = (name) => function () { throw new Error(name + " of ${id} does not work in WebAssembly. " + ${JSON.stringify(LINUX)}); };
    const refuseAll = (names) => Object.fromEntries(names.map((name) => [name, refuse(name)]));
    module.exports = refuseAll(${functionsOf(original)});
    ${original.promises ? `module.exports.promises = refuseAll(${functionsOf(original.promises)});` : ""}
    ${original.EOL ? 'module.exports.EOL = "\\n";' : ""}`;
}

/** Returns a line for each module, which ends with its advice. */
function describe(importers, level, advise) {
  return [...importers.keys()].sort().map((id) => {
    const [first, ...others] = [...new Set(importers.get(id))].sort();
    const subject = others.length === 0 ? `${first} imports` : `${first} and ${others.length} more import`;
    return `${level}: ${subject} ${id}, which does not work in WebAssembly. ${advise(id)}`.trimEnd();
  });
}

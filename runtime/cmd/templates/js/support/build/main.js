// Writes dist/: the project and all that it imports as one module, its source map, and the static files. It runs in Node.js.
import { existsSync, mkdirSync, readdirSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { dirname, join, resolve } from "node:path";
import { lowerAsyncFunctions } from "./lower.js";
import { Modules } from "./modules.js";
import { fail, findMain, importText, readStaticFiles, requireTool, trimZod } from "./project.js";

const OUTPUT = "dist";
/** `sampan dev --watch` does not look at hidden files. */
const UNFINISHED = ".dist";

const esbuild = requireTool("esbuild");
const polyfill = (file) => resolve(import.meta.dirname, "../node", file);

// Names stay, because errors' stacks show them and programs read them.
const COMPACT = { minifyWhitespace: true, charset: "utf8", legalComments: "eof", sourcemap: "external", sourcesContent: false };

const PLAIN = {
  ...COMPACT,
  entryPoints: [resolve(findMain())],
  // Nothing is written there. The paths in the source map are relative to this file.
  outfile: "main.js",
  write: false,
  bundle: true,
  format: "esm",
  // The engine resembles a browser's worker, and packages often have a variant for that.
  platform: "browser",
  conditions: ["worker", "module"],
  supported: { using: false, decorators: false },
  inject: [polyfill("globals.js")],
  define: {
    global: "globalThis",
    "import.meta.url": '"file:///app/main.js"',
    // esbuild would put a constant in its place.
    "process.env.NODE_ENV": "process.env.NODE_ENV",
  },
  minifySyntax: true,
  logLevel: "silent",
};

/** For a program with AsyncLocalStorage, whose bundle lower.js finishes. */
const WITH_CONTEXTS = {
  ...PLAIN,
  supported: { ...PLAIN.supported, "for-await": false },
  inject: [polyfill("follow.js"), ...PLAIN.inject],
  minifyWhitespace: false,
  sourcemap: "inline",
};

async function runEsbuild(options) {
  const modules = new Modules();
  const result = await esbuild.build({ ...options, plugins: [modules.plugin, importText, trimZod] }).catch((error) => {
    if (!error.errors) throw error;
    return error;
  });
  const errors = [...(await esbuild.formatMessages(result.errors, { kind: "error" })), ...modules.errors];
  if (errors.length > 0) fail(errors.join("\n"));
  const warnings = [...(await esbuild.formatMessages(result.warnings, { kind: "warning" })), ...modules.warnings];
  const [code, map] = [".js", ".map"].map((end) => result.outputFiles.find(({ path }) => path.endsWith(end))?.text);
  return { code, map, warnings, hasAsyncHooks: modules.hasAsyncHooks };
}

async function bundle() {
  const plain = await runEsbuild(PLAIN);
  for (const warning of plain.warnings) console.error(warning);
  if (!plain.hasAsyncHooks) return plain;
  const { code } = await runEsbuild(WITH_CONTEXTS);
  return lowerAsyncFunctions(code, COMPACT);
}

/** Replaces the last output only when the new one is whole. */
function write(files) {
  rmSync(UNFINISHED, { recursive: true, force: true });
  for (const [file, contents] of files) {
    const path = join(UNFINISHED, file);
    mkdirSync(dirname(path), { recursive: true });
    writeFileSync(path, contents);
  }
  rmSync(OUTPUT, { recursive: true, force: true });
  renameSync(UNFINISHED, OUTPUT);
}

// Each build replaces that directory, and only this build writes static.json.
if (existsSync(OUTPUT) && readdirSync(OUTPUT).length > 0 && !existsSync(join(OUTPUT, "static.json"))) {
  fail(`error: ${OUTPUT}/ has files that this build has not written. Move them elsewhere: the build replaces that directory.`);
}
const { code, map } = await bundle();
write([["main.js", code], ["main.js.map", map], ...readStaticFiles()]);

// What the build takes from the project: its main file, the files that it imports as text, and public/.
import { isUtf8 } from "node:buffer";
import { createHash } from "node:crypto";
import { existsSync, readFileSync, readdirSync, statSync } from "node:fs";
import { createRequire } from "node:module";
import { extname, join, resolve } from "node:path";

const MAIN_FILES = ["app.js", "app.jsx", "app.ts", "app.tsx", "main.js"];
const CODE = /\.([cm]?[jt]s|[jt]sx|json)$/;

/** The directory in which build.sh has installed the packages of support/package.json. */
export const tools = resolve(process.argv[2]);
export const requireTool = createRequire(join(tools, "package.json"));

/** Ends the build with a message. */
export function fail(message) {
  console.error(message);
  process.exit(1);
}

export function findMain() {
  const { main } = JSON.parse(readFileSync("package.json", "utf8"));
  if (main) {
    if (!existsSync(main)) fail(`error: "main" in package.json is ${main}, which does not exist`);
    return main;
  }
  const found = MAIN_FILES.filter((file) => existsSync(file));
  if (found.length === 0) fail(`error: the project needs one of ${MAIN_FILES.join(", ")}, or "main" in package.json`);
  if (found.length > 1) fail(`error: the project has ${found.join(" and ")}: keep one, or name it as "main" in package.json`);
  return found[0];
}

/** A plugin of esbuild: as in a script, a file that is neither code nor JSON exports its text. */
export const importText = {
  name: "import-text",
  setup(build) {
    build.onLoad({ filter: /./, namespace: "file" }, ({ path, with: attributes }) => {
      const isProgramOfPackage = extname(path) === "" && path.includes("/node_modules/");
      if (CODE.test(path) || isProgramOfPackage || attributes.type) return undefined;
      const contents = readFileSync(path);
      if (isUtf8(contents)) return { contents, loader: "text" };
      return { errors: [{ text: 'the file is not UTF-8: import it `with { type: "bytes" }`, or put it into public/' }] };
    });
  },
};

/**
 * A plugin of esbuild, which cannot leave out the unused parts of a namespace that a package exports. Zod's `z` is one, and has
 * dozens of languages. It is also the namespace of the package itself, so the other form of the import means the same.
 */
export const trimZod = {
  name: "trim-zod",
  setup(build) {
    build.onLoad({ filter: /\.m?[jt]sx?$/, namespace: "file" }, ({ path, with: attributes }) => {
      if (path.includes("/node_modules/") || attributes.type) return undefined;
      const contents = readFileSync(path, "utf8").replace(/^import (\{ ?z ?\}|z)(?= from ["']zod(\/v4|\/mini)?["'])/m, "import * as z");
      return { contents, loader: "default" };
    });
  },
};

/** Returns the files of public/ and static.json, from which the engine serves them, by their paths in the image. */
export function readStaticFiles() {
  const { lookup } = requireTool("mrmime");
  const files = new Map();
  const routes = {};
  const entries = existsSync("public") ? readdirSync("public", { recursive: true }) : [];
  for (const entry of entries.sort()) {
    const file = join("public", entry);
    // A file such as .env must not be published by accident.
    const isHidden = entry.split("/").some((part) => part.startsWith(".") && part !== ".well-known");
    if (isHidden || !statSync(file).isFile()) continue;
    const bytes = readFileSync(file);
    const type = lookup(file) ?? "application/octet-stream";
    const route = {
      file,
      type: type.startsWith("text/") ? `${type}; charset=utf-8` : type,
      etag: `"${createHash("sha256").update(bytes).digest("hex").slice(0, 32)}"`,
      size: bytes.length,
    };
    files.set(file, bytes);
    routes[`/${entry}`] = route;
    routes[`/${entry}`.replace(/\/index\.html$/, "/")] = route;
  }
  return files.set("static.json", JSON.stringify(routes));
}

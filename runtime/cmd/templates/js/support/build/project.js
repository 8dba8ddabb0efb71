// Gives the files of support/ two modules: `project:main` is the application, and `project:public` has the static files.
import { existsSync, readFileSync, readdirSync, statSync } from "node:fs";
import { createHash } from "node:crypto";
import { join, resolve, sep } from "node:path";
import { lookup } from "mrmime";

const MAIN_FILES = ["app.js", "app.jsx", "app.ts", "app.tsx"];
const PUBLIC = "\0project:public";

export const provideProject = {
  name: "provide-project",
  resolveId(id) {
    if (id === "project:main") return resolve(findMain());
    if (id === "project:public") return PUBLIC;
    return null;
  },
  load(id) {
    return id === PUBLIC ? `export default ${JSON.stringify(readPublicFiles())};` : null;
  },
};

// Ends the build with a message. jco would add its own stack to an exception.
export function fail(message) {
  console.error(message);
  process.exit(1);
}

function findMain() {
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

function readPublicFiles() {
  if (!existsSync("public")) return [];
  const files = [];
  for (const entry of readdirSync("public", { recursive: true }).sort()) {
    const file = join("public", entry);
    const parts = entry.split(sep);
    // A file such as .env must not be published by accident.
    const isHidden = parts.some((part) => part.startsWith(".") && part !== ".well-known");
    if (isHidden || !statSync(file).isFile()) continue;
    const bytes = readFileSync(file);
    const type = lookup(file) ?? "application/octet-stream";
    files.push({
      path: `/${parts.join("/")}`,
      type: type.startsWith("text/") ? `${type}; charset=utf-8` : type,
      etag: `"${createHash("sha256").update(bytes).digest("hex").slice(0, 32)}"`,
      base64: bytes.toString("base64"),
    });
  }
  return files;
}

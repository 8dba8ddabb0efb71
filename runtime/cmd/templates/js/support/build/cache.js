// Joining the engine with the bindings of wit/ takes seconds. The result does not depend on the project's code, so this
// keeps it for later builds.
import { createHash } from "node:crypto";
import { mkdirSync, readFileSync, readdirSync, renameSync, statSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { deserialize, serialize } from "node:v8";

// jco changes the working directory later.
const directory = resolve("node_modules/.cache");
const file = join(directory, "spliced-engine");

// ComponentizeJS has no option for this step. package.json pins the version whose files these are.
const main = import.meta.resolve("@bytecodealliance/componentize-js");
const { splicer } = await import(new URL("../lib/spidermonkey-embedding-splicer.js", main));
const splice = splicer.spliceBindings;

splicer.spliceBindings = (engine, features, witText, witPath, ...rest) => {
  const hash = createHash("sha256");
  hash.update(engine);
  hash.update(JSON.stringify([features, witText, readTexts(witPath), rest]));
  const key = hash.digest("hex");

  const cached = load();
  if (cached?.key === key) return cached.result;
  const result = splice(engine, features, witText, witPath, ...rest);
  store({ key, result });
  return result;
};

function readTexts(root) {
  const paths = readdirSync(root, { recursive: true }).map((path) => join(root, path));
  const files = paths.filter((path) => statSync(path).isFile());
  return files.sort().map((path) => readFileSync(path, "utf8"));
}

function load() {
  try {
    return deserialize(readFileSync(file));
  } catch {
    // This is the first build, or a newer Node.js has written the file.
    return undefined;
  }
}

function store(entry) {
  mkdirSync(directory, { recursive: true });
  // An interrupted build must not leave half a file.
  const temporary = `${file}.${process.pid}`;
  writeFileSync(temporary, serialize(entry));
  renameSync(temporary, file);
}

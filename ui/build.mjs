// Builds the page into dist/:  npm ci && npm run build.  The same sources and lock file give the same bytes.
import { execFileSync, spawnSync } from "node:child_process";
import { copyFileSync, mkdirSync, readFileSync } from "node:fs";
import { gzipSync } from "node:zlib";
import { build } from "esbuild";

const limit = 400_000;
const run = (program, ...words) => {
  const { status } = spawnSync(process.execPath, [program, ...words], { stdio: ["ignore", "inherit", "inherit"] });
  if (status !== 0) process.exit(1);
};

mkdirSync("dist", { recursive: true });
await build({
  entryPoints: { app: "src/app.tsx" },
  outdir: "dist",
  bundle: true,
  minify: true,
  format: "esm",
  target: ["chrome109", "firefox115", "safari16"],
  jsx: "automatic",
  jsxImportSource: "preact",
  legalComments: "eof",
});
run("node_modules/@tailwindcss/cli/dist/index.mjs", "--input", "src/app.css", "--output", "dist/app.css", "--minify");
copyFileSync("src/index.html", "dist/index.html");

const files = ["index.html", "app.js", "app.css"].map((name) => readFileSync(`dist/${name}`));
const size = files.reduce((sum, file) => sum + gzipSync(file).length, 0);
console.log(`${files.reduce((sum, file) => sum + file.length, 0)} bytes, ${size} compressed`);
if (size > limit) {
  console.error(`more than ${limit} bytes compressed`);
  process.exit(1);
}
execFileSync("../.ci/checks/source-hash", ["write", "ui"], { stdio: "inherit" });

// The configuration of Rolldown, with which jco bundles the project and all that it imports. It runs in Node.js.
import { existsSync } from "node:fs";
import { relative, resolve } from "node:path";
import { refuseUnsupportedModules } from "./modules.js";
import { keepPositions, watchDiscardedPromises } from "./positions.js";
import { provideProject } from "./project.js";

const project = process.cwd();

export default {
  // The node's interfaces, such as wasi:config/store@0.2.0-rc.1.
  external: [/^[a-z-]+:[a-z-]+\/[a-z0-9-]+@/],
  // The engine resembles a browser's worker, and packages often have a variant for that.
  resolve: { conditionNames: ["worker", "browser", "default"], mainFields: ["browser", "module", "main"], aliasFields: [["browser"]] },
  // It has the settings for JSX, and aliases of paths.
  tsconfig: existsSync("tsconfig.json") && resolve("tsconfig.json"),
  // web/globals.js defines it.
  transform: { define: { "import.meta": "importMeta" } },
  onLog(level, log, print) {
    // jco rewrites the bundle for an older standard, and then warns of syntax that the engine does have.
    if (log.code === "TOLERATED_TRANSFORM") return;
    // A dynamic import delays a file's evaluation here, and is not meant to split the bundle.
    if (log.code === "INEFFECTIVE_DYNAMIC_IMPORT") return;
    // A misspelt import would only be a warning.
    print(log.code === "UNRESOLVED_IMPORT" ? "error" : level, log);
  },
  plugins: [provideProject, refuseUnsupportedModules, keepPositions, watchDiscardedPromises],
  output: {
    sourcemap: "hidden",
    sourcemapPathTransform: (source, map) => relative(project, `${map}/../${source}`),
  },
};

// The plugins that let errors.js report errors with the files and lines of the sources.
import { isAbsolute, relative } from "node:path";
import { TraceMap, decodedMappings } from "@jridgewell/trace-mapping";

const project = process.cwd();

export const keepPositions = {
  name: "keep-positions",
  // jco's own plugins edit some files within their lines, without a source map. `map: null` keeps those files' lines.
  options({ plugins }) {
    for (const plugin of plugins.flat(Infinity).filter((plugin) => typeof plugin?.transform === "function")) {
      const transform = plugin.transform;
      plugin.transform = async function (...args) {
        const result = await transform.apply(this, args);
        return typeof result === "string" ? { code: result, map: null } : result;
      };
    }
  },
  generateBundle(_options, files) {
    const [bundle] = Object.values(files).filter((file) => file.type === "chunk");
    const map = new TraceMap({ version: 3, names: [], sources: bundle.map.sources, mappings: bundle.map.mappings });
    const positions = { sources: bundle.map.sources, lines: decodedMappings(map).map(encodeLine) };
    // jco accepts no second file. At the end of the bundle, the table moves no line.
    delete files[`${bundle.fileName}.map`];
    const text = JSON.stringify(JSON.stringify(positions));
    bundle.code += `\nfunction bundlePositions() { return JSON.parse(${text}); }\n`;
  },
};

// Returns `COLUMN,SOURCE,LINE` for each column of a bundle's line at which another line of the sources begins.
// Decoding a whole source map would take the engine far longer than a request.
function encodeLine(segments) {
  const entries = [];
  let previous;
  for (const [column, source, line] of segments) {
    if (source === undefined) continue;
    const position = `${source},${line + 1}`;
    if (position !== previous) entries.push(`${column},${position}`);
    previous = position;
  }
  return entries.join(" ");
}

// The engine says nothing if a promise fails that nothing awaits. So each statement of the project that discards the
// result of a call passes it to `reportRejection` of errors.js. The lines stay as they are.
export const watchDiscardedPromises = {
  name: "watch-discarded-promises",
  transform(code, id) {
    const lang = id.match(/\.[cm]?([jt]sx?)$/)?.[1];
    if (!lang || !isAbsolute(id) || /^support\W|\bnode_modules\b/.test(relative(project, id))) return null;
    const insertions = [];
    const visit = (node) => {
      if (node === null || typeof node !== "object") return;
      const statement = node.type === "ExpressionStatement" ? node.expression : undefined;
      const value = statement?.operator === "void" ? statement.argument : statement;
      if (value?.type === "CallExpression" && value.callee.type !== "Super") {
        insertions.push([value.start, " reportRejection("], [value.end, ")"]);
      }
      Object.values(node).forEach(visit);
    };
    try {
      visit(this.parse(code, { lang }));
    } catch {
      // The bundler reports a syntax error with its file and line.
      return null;
    }
    insertions.sort(([first], [second]) => second - first);
    return { code: insertions.reduce((text, [at, added]) => text.slice(0, at) + added + text.slice(at), code), map: null };
  },
};

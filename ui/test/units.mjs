// Tests of the page's pure functions, without a browser:  node test/units.mjs
import assert from "node:assert/strict";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { build } from "esbuild";

/** @param {string} name */
async function load(name) {
  const entryPoints = [fileURLToPath(new URL(`../src/${name}.ts`, import.meta.url))];
  const { outputFiles } = await build({ entryPoints, bundle: true, format: "esm", write: false });
  return import(`data:text/javascript,${encodeURIComponent(outputFiles[0].text)}`);
}

/** @type {typeof import("../src/api")} */
const { selectFields } = await load("api");
/** @type {typeof import("../src/ansi")} */
const { AnsiDecoder } = await load("ansi");
/** @type {typeof import("../src/edit")} */
const { ObjectText } = await load("edit");
/** @type {typeof import("../src/applying")} */
const { split } = await load("applying");
/** @type {typeof import("../src/merge")} */
const { merge } = await load("merge");
/** @type {typeof import("../src/release-progress")} */
const { progressOf } = await load("release-progress");
/** @type {typeof import("../src/diff")} */
const { diff } = await load("diff");
/** @type {typeof import("../src/manifest")} */
const { readStored } = await load("manifest");
/** @type {typeof import("../src/endpoints")} */
const { ingressEndpoints, serviceEndpoints } = await load("endpoints");
/** @type {typeof import("../src/kinds")} */
const { deployments, podSelector, services } = await load("kinds");
/** @type {typeof import("../src/table")} */
const { apiColumns, sort } = await load("table");
/** @type {typeof import("../src/site-table")} */
const { matches, rolloutParts } = await load("site-table");

test("the hunks of a diff turn one text into the other", () => {
  const texts = [""];
  for (const text of texts) if (text.length < 4) texts.push(`${text}a`, `${text}b`, `${text}c`);
  for (const before of texts) {
    for (const after of texts) {
      const lines = [...before];
      for (const hunk of diff([...before], [...after]).reverse()) lines.splice(hunk.start, hunk.end - hunk.start, ...hunk.lines);
      assert.equal(lines.join(""), after, `from ${before}`);
    }
  }
  assert.deepEqual(diff([..."abcde"], [..."aXcdeY"]), [{ start: 1, end: 2, lines: ["X"] }, { start: 5, end: 5, lines: ["Y"] }]);
});

/** A generator of the numbers below a bound, which a seed repeats. @param {number} seed */
const random = (seed) => (/** @type {number} */ bound) => ((seed = (Math.imul(seed, 1103515245) + 12345) >>> 0) >>> 16) % bound;

/** The values of an object by their paths, in which an item of a list has its name. @param {any} value @returns {[string, unknown][]} */
function leaves(value, path = "") {
  if (Array.isArray(value)) return value.flatMap((item) => leaves(item, `${path}[${item.name}]`));
  if (typeof value !== "object") return [[path, value]];
  return Object.entries(value).flatMap(([key, part]) => leaves(part, path ? `${path}.${key}` : key));
}

/** Sets, removes or moves something in an object. @param {any} value @param {ReturnType<typeof random>} below */
function mutate(value, below) {
  if (Array.isArray(value)) {
    const [at, name] = [below(value.length + 1), `item${below(6)}`];
    if (value[at] && below(2)) mutate(value[at], below);
    else if (value[at] && below(2)) value.splice(below(value.length), 0, ...value.splice(at, 1).slice(below(2)));
    else if (!value.some((item) => item.name === name)) value.splice(at, 0, { name, a: below(3) });
    return;
  }
  const key = ["a", "b", "constructor", "map", "list"][below(5)];
  if (!below(6)) delete value[key];
  else if (key === "map" || key === "list") mutate((value[key] ??= key === "map" ? {} : []), below);
  else value[key] = below(3);
}

test("a merge loses no change of a field that is not in a conflict", () => {
  let merges = 0;
  for (let seed = 1; seed <= 2000; seed++) {
    const below = random(seed);
    const changed = (/** @type {object} */ object, /** @type {number} */ count) => {
      const copy = structuredClone(object);
      while (count--) mutate(copy, below);
      return copy;
    };
    const base = changed({}, 60);
    const sides = [base, changed(base, 1 + below(6)), changed(base, 1 + below(6))];
    const paths = merge(base, sides[1], sides[2]).conflicts.map(({ path }) => path);
    const keepsTheirs = paths.filter(() => below(2));
    const [before, mine, theirs, merged] = [...sides, merge(base, sides[1], sides[2], keepsTheirs).merged].map((side) => new Map(leaves(side)));
    for (const path of new Set([before, mine, theirs, merged].flatMap((side) => [...side.keys()]))) {
      const conflict = paths.find((above) => path === above || path.startsWith(`${above}.`) || path.startsWith(`${above}[`));
      const [isMine, isTheirs] = [mine, theirs].map((side) => side.get(path) !== before.get(path));
      const winner = (conflict ? keepsTheirs.includes(conflict) : isTheirs) ? theirs : mine;
      assert.equal(merged.get(path), winner.get(path), `seed ${seed}: ${path}`);
      if (isMine && isTheirs && !conflict) assert.equal(mine.get(path), theirs.get(path), `seed ${seed}: ${path} is a conflict`);
    }
    merges += Number(!paths.length);
  }
  assert(merges > 1000, "most changes are of different fields");
});

test("a merge follows the order of lists, and takes those without names whole", () => {
  const list = (/** @type {string} */ names) => ({ env: [...names].map((name) => ({ name })) });
  for (const [mine, theirs, merged] of [["abxc", "abcy", "abxcy"], ["cab", "abyc", "caby"], ["xabc", "cb", "xcb"], ["bac", "acb", undefined]]) {
    const result = merge(list("abc"), list(mine ?? ""), list(theirs ?? ""));
    assert.deepEqual(result.conflicts.length ? undefined : result.merged, merged && list(merged));
  }
  assert.deepEqual(merge({ args: [1, 2] }, { args: [0, 2] }, { args: [1, 3] }).conflicts.map(({ path }) => path), ["args"]);
});

test("changes of one thing are a conflict, and those of two are none", () => {
  const rules = (/** @type {number[]} */ ...ports) => ports.map((port, at) => ({ host: `host${at}`, http: { port } }));
  for (const [sides, paths] of /** @type {[object[], string[]][]} */ ([
    [[80, 81, 82].map((port) => ({ ports: [{ port }] })), ["ports"]],
    [["/a", "/b", "/c"].map((mountPath) => ({ mounts: [{ name: "data", mountPath }] })), ["mounts[data].mountPath"]],
    [[{ probe: { exec: {} } }, {}, { probe: { exec: {}, timeoutSeconds: 5 } }], ["probe"]],
    [[{ labels: { a: "1" } }, {}, { labels: { a: "1", b: "2" } }], []],
    [[rules(1, 2), rules(3, 2), rules(1, 4)].map((rules) => ({ rules })), []],
  ])) {
    assert.deepEqual(merge(sides[0], sides[1], sides[2]).conflicts.map(({ path }) => path), paths);
  }
});

test("an object's text gives the same object back", async () => {
  const texts = ["", " a", "a \n", "\n\n a\r\n\t", "y", "on", "0644", "0o17", "1e3", "12:30", "2027-01-09", "null", "~", "<<", "a: b #c", "\u2028\x85\ufeff", "😀"];
  const below = random(1);
  const pieces = [" ", " ", "\n", "\n", "\t", "\r", "a", "#", ":", "-", "---", "'", '"', "\\", "1", ".", "e", "_", "\xa0"];
  while (texts.length < 1000) texts.push(Array.from({ length: below(7) }, () => pieces[below(pieces.length)]).join(""));
  const json = JSON.stringify({ metadata: { resourceVersion: "7", managedFields: [] }, texts, keys: Object.fromEntries(texts.map((text) => [text, 0.5])) });
  const { object, resourceVersion } = await readStored(new Response(json.replace("{", '{"large": 9007199254740993, ')));
  assert.deepEqual([resourceVersion, object.metadata, object.texts, object.large], ["7", {}, texts, 9007199254740993n]);
  const text = new ObjectText(false);
  assert.deepEqual(text.read(text.write(object, false)), object);
});

test("a text is read as Kubernetes reads it", () => {
  const { values } = new ObjectText(false).read("metadata: {}\nvalues: [0644, on, 12:30, 2027-01-09, 1_000, ., E1, e5, .5, 1e3]");
  assert.deepEqual(values, [420, true, "12:30", "2027-01-09", 1000, ".", "E1", "e5", 0.5, 1000]);
  assert.throws(() => new ObjectText(false).read("metadata: {}\na: 1\na: 2"), /unique at line 3/);
});

test("a manifest is split into its objects as they were written", () => {
  const item = "apiVersion: v1\n  kind: Pod\n  metadata: {name: a}\n  mode: 0644\n";
  const entries = split(`\ufeff# first\n---\nkind: List\nitems:\n- ${item}- 5\n--- # empty\n---\n{"a": }}\n`);
  assert.deepEqual(entries.map(({ title, error }) => [title, Boolean(error)]), [["Pod a", false], ["Document 1, item 2", true], ["Document 3", true]]);
  assert.equal(entries[0].text, `  ${item}`);
  assert.deepEqual(split(`a: "open\n---\n  ${item}`).map(({ title }) => title), ["Document 1", "Pod a"]);
});

test("a Service is linked at its best address, and only by HTTP", () => {
  /** @type {[object, object, string | undefined][]} */
  const cases = [
    [{ clusterIP: "fd00::1" }, { port: 443 }, "https://[fd00::1]/"],
    [{ clusterIP: "10.0.0.1" }, { port: 80, nodePort: 30080 }, "http://192.0.2.1:30080/"],
    [{ clusterIP: "10.0.0.1", externalIPs: ["192.0.2.7"] }, { port: 81, name: "https-admin" }, "https://192.0.2.7:81/"],
    [{ clusterIP: "10.0.0.1" }, { port: 53, protocol: "UDP" }, undefined],
    [{ clusterIP: "10.0.0.1" }, { port: 80, appProtocol: "mqtt" }, undefined],
    [{ clusterIP: "10.0.0.1" }, { port: 5432 }, undefined],
    [{ clusterIP: "127.43.0.9" }, { port: 443 }, "https://127.43.0.9:10443/"],
    [{ clusterIP: "None" }, { port: 80 }, undefined],
    [{ externalName: "a@b.example/c" }, { port: 80 }, undefined],
  ];
  for (const [spec, port, url] of cases) assert.equal(serviceEndpoints({ spec: { ...spec, ports: [port] } }, "192.0.2.1")[0]?.url, url);
  const status = { loadBalancer: { ingress: [{ ip: "192.0.2.9" }] } };
  assert.equal(ingressEndpoints({ spec: { defaultBackend: {} }, status }, { nodeAddress: "192.0.2.1", nodes: [], classes: [] })[0].url, "http://192.0.2.9/");
});

test("a link to an Ingress has a port that its node serves and that browsers accept", () => {
  const status = { loadBalancer: { ingress: [{ ip: "192.0.2.1" }, { ip: "192.0.2.2" }] } };
  const classOf = (/** @type {string} */ name, /** @type {string} */ controller) => ({ metadata: { name }, spec: { controller } });
  const classes = [classOf("nginx", "sampan.dev/ingress"), classOf("other", "example.com/other")];
  /** @type {[string | undefined, object, string | undefined][]} */
  const cases = [
    [undefined, {}, "http://192.0.2.2/"],
    ["http=19200,https=19400", {}, "http://192.0.2.2:19200/"],
    ["http=19200,https=19400", { tls: [{}] }, "https://192.0.2.2:19400/"],
    ["http=19200,https=0", { tls: [{}] }, "http://192.0.2.2:19200/"],
    ["http=10080,https=10443", {}, "https://192.0.2.2:10443/"],
    ["http=0,https=443", {}, "https://192.0.2.2/"],
    ["http=10080,https=0", {}, undefined],
    ["http=0,https=0", {}, undefined],
    ["http=8080,https=8443", { ingressClassName: "nginx" }, "http://192.0.2.2:8080/"],
    ["http=8080,https=8443", { ingressClassName: "other" }, "http://192.0.2.2/"],
  ];
  for (const [ports, spec, url] of cases) {
    const node = { metadata: { annotations: { "sampan.dev/ingress-ports": ports } }, status: { addresses: [{ address: "192.0.2.2" }] } };
    assert.equal(ingressEndpoints({ spec, status }, { nodes: [node], classes })[0].url, url, `${ports} ${JSON.stringify(spec)}`);
  }
});

test("a selector includes its expressions", () => {
  const matchExpressions = [{ key: "b", operator: "NotIn", values: ["1", "2"] }, { key: "c", operator: "Exists" }, { key: "d", operator: "DoesNotExist" }];
  assert.equal(podSelector(deployments, { spec: { selector: { matchLabels: { a: "1" }, matchExpressions } } }), "a=1,b notin (1,2),c,!d");
  assert.equal(podSelector(services, { spec: {} }), "");
});

test("a field selector escapes the separators in its values", () => {
  assert.equal(selectFields({ kind: "Role", name: String.raw`a,b=c\d,e` }), String.raw`kind=Role,name=a\,b\=c\\d\,e`);
});

test("quantities and ages are ordered by their values", () => {
  for (const [name, ...ordered] of [["Capacity", "900Mi", "2Gi", "10Gi", "<none>"], ["Last Seen", "59s", "3m20s", "2h", "<unknown>"]]) {
    const items = ordered.map((cell) => ({ metadata: { name: cell }, row: { cells: [cell], receivedAt: 0 } })).reverse();
    const sorted = sort(items, apiColumns([{ name, priority: 0, type: "string" }], 0), { column: name, direction: "ascending" });
    assert.deepEqual(sorted.map(({ metadata }) => metadata.name), ordered);
  }
});

test("a site matches a filter by any of its releases and versions", () => {
  const site = { status: { state: "Partial", health: "NotReady", release: "shop:10 till:2", version: "0.4.0 0.5.0" } };
  for (const filter of [{}, { group: "Online" }, { group: "Not ready", release: "till:2", version: "0.4.0" }]) assert(matches(site, filter));
  for (const filter of [{ group: "Offline" }, { release: "shop:1" }, { version: "0.5" }]) assert(!matches(site, filter));
});

test("the sites that a rollout does not count are waiting", () => {
  const parts = rolloutParts({ total: 20, updated: 2, updating: 3, failed: 0, offline: 3 });
  assert.deepEqual(parts, [["updated", 2], ["updating", 3], ["waiting", 12], ["offline", 3]]);
});

test("a log keeps its text and loses its escape sequences", () => {
  for (const [raw, text] of [
    ["\x1b[2K\x1b[1;1H\x1b[?25la\x1b(B\x1b7\x07\tb\r", "a\tb"],
    ["\x1b]0;title\x07a \x1b]8;;http://example.com\x1b\\link\x1b]8;;\x1b\\", "a link"],
    ["\x1b]no end", "no end"],
    ["\x1b[8mconcealed\x1b[", "concealed"],
    ["10%\r100%", "10%\n100%"],
    ["[31m <b>", "[31m <b>"],
    ["\x1b[31ma\x1b[32mb".repeat(1000), "ab".repeat(1000)],
  ]) {
    const spans = new AnsiDecoder().decode(raw);
    assert.equal(spans.map((span) => span.text).join(""), text);
    assert(spans.length <= 64);
  }
});

test("a style lasts until it is reset, also beyond its line", () => {
  const decoder = new AnsiDecoder();
  for (const [raw, style] of /** @type {[string, object][]} */ ([
    ["\x1b[38;5;196;1ma", { colour: "rgb(255, 0, 0)", bold: true }],
    ["a", { colour: "rgb(255, 0, 0)", bold: true }],
    ["\x1b[ma", {}],
    ["\x1b[48;2;1;2;3;4ma", { background: "rgb(1, 2, 3)", underline: true }],
    ["\x1b[0;38:2::1:2:3;58;5;1ma", { colour: "rgb(1, 2, 3)" }],
    ["\x1b[38;2;999;0;0ma", { colour: undefined }],
  ])) {
    assert.deepEqual(decoder.decode(raw), [{ text: "a", style }], JSON.stringify(raw));
  }
});

const SECRET = {
  metadata: { annotations: { "kubectl.kubernetes.io/last-applied-configuration": '{"a":"SECRET••"}\n', note: "plain" } },
  data: { a: btoa("SECRET"), lines: btoa("SECRET\r\n"), marked: btoa("\xef\xbb\xbfSECRET"), binary: btoa("\xffSECRET"), dots: "4oCi4oCi", empty: "" },
};

test("masks hide every value of a Secret, and each form gives back the same Secret", () => {
  const text = new ObjectText(true);
  const [masked, shown] = [true, false].map((isMasked) => text.write(SECRET, isMasked));
  assert.doesNotMatch(masked, /SECRET|^data:/m);
  assert.match(shown, /^data:\n  binary: .*\n  dots: [^]*^stringData:\n  a: SECRET$/m);
  for (const form of [masked, shown]) assert.deepEqual(text.read(form), SECRET);
});

test("what is typed over a mask is stored as that text, or refused", () => {
  const text = new ObjectText(true);
  const masked = text.write(SECRET, true);
  const typed = (/** @type {string} */ key, /** @type {string} */ value) => text.read(masked.replace(new RegExp(`\\b${key}: •.*`), () => `${key}: ${value}`)).data[key];
  for (const value of ["Summer2027ab", "0123", "1e3", "no", "null", "a#b", "grüß", ""]) {
    for (const key of ["a", "binary"]) assert.equal(typed(key, value), Buffer.from(value).toString("base64"));
  }
  assert.equal(typed("a", "'#1 !'"), btoa("#1 !"));
  for (const value of ["#1", "a #b", "!a", "&a", "*a", "{a}", "[a]", "@a", "•••••• (77)", "••••• (2)", "•••••• (2)x"]) assert.throws(() => typed("a", value), Error, value);
  assert.throws(() => text.read(masked.replace("  a: ••••••", "  a: Summer2027ab")), /whole mask/);
  assert.equal(text.read(masked.replace("  a: •", "  007: •")).data["007"], SECRET.data.a);
  assert.equal(text.read(masked.replace(/  a: •.*\n/, "")).data.a, undefined);
});

test("a bundle is ready only when it runs and nothing is under way or wrong", () => {
  const own = { digest: "own", variables: "" };
  const other = { digest: "other", variables: "" };
  const failure = { digest: "own", message: "why" };
  for (const [state, status] of /** @type {[string, object][]} */ ([
    ["Absent", { phase: "Ready", current: other }],
    ["Absent", { current: own, next: { ...other, step: "Applying" } }],
    ["Pending", { current: other, available: own }],
    ["Pending", { current: own, available: own }],
    ["Pending", { current: own, next: { ...own, step: "Verifying" } }],
    ["Pending", { current: other, next: { ...own, step: "Restoring" }, failed: [failure] }],
    ["Failed", { current: other, failed: [failure] }],
    ["Failed", { current: other, available: own, rejected: [failure] }],
    ["Failed", { available: own, variablesError: "why" }],
    ["Failed", { current: own, next: { ...own, step: "Verifying" }, failed: [failure] }],
    ["Failed", { next: { ...own, step: "Preparing" }, rollout: { target: own, isStopped: true, message: "why" } }],
    ["Failed", { current: own, rollout: { sites: { updated: 0 } } }],
    ["Unready", { current: own, unready: "why" }],
    ["Unready", { next: { ...own, step: "Verifying", isPeerLate: true } }],
    ["Unready", { current: own, rollout: { sites: { updated: 2, notReady: 1 } } }],
    ["Ready", { current: own, rollout: { sites: { updated: 2 } } }],
    ["Ready", { current: own, failed: [{ ...failure, variables: "other" }] }],
    ["Ready", { current: own, next: { ...other, step: "Waiting" } }],
  ])) {
    assert.equal(progressOf(status, "own").state, state, JSON.stringify(status));
  }
});

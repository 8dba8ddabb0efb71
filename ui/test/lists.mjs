// Search, order and live updates of lists, also after faults.
import assert from "node:assert/strict";
import { eventually } from "./session.mjs";

/** More than a page of the API's list. */
const MANY = 520;
/** More than the browser's six connections. */
const WINDOWS = 7;

/** @param {import("./session.mjs").Session} session */
export async function lists({ page, screen, step, sees, open, link, button, api, path, namespace }) {
  const firstRow = page.locator("tbody tr a").first();
  /** @param {string} name */
  const isFirst = (name) => eventually(async () => assert.equal(await firstRow.textContent(), name));
  await step("search", async () => {
    for (let number = 0; number < MANY; number++) {
      const data = Object.fromEntries(Array.from({ length: { 7: 12, 8: 9 }[number] ?? 0 }, (_, key) => [`key${key}`, ""]));
      await api("POST", path("configmaps"), { metadata: { name: `item-${number}`, labels: { last: String(number === 99) } }, data });
    }
    await page.getByLabel("Namespace").selectOption(namespace);
    await open("ConfigMap");
    await button(`Show more (${MANY + 1 - 100} left)`).click();
    await link("item-199").waitFor();
    // The API orders by bytes, so this object is on its second page.
    await page.getByLabel("Search").fill("ITEM last=true");
    await sees(`1 of ${MANY + 1}`);
    await isFirst("item-99");
    await link("item-99").click();
    await sees("Age");
    await page.getByRole("tab", { name: "YAML" }).waitFor();
    await page.goBack();
    await sees(`1 of ${MANY + 1}`);
    await page.getByLabel("Search").fill("");
  });
  await step("sort", async () => {
    if (screen === "phone") await page.getByLabel("Sort by").selectOption("Data");
    else await button("Data").click();
    await isFirst("item-0");
    await button(screen === "phone" ? "Reverse the order" : "Data").click();
    await isFirst("item-7");
  });
  await step("live", async () => {
    let lists = 0;
    page.on("request", (request) => (lists += Number(/configmaps\?.*limit=/.test(request.url()))));
    await api("PATCH", path("configmaps/item-8"), { data: { a: "", b: "", c: "", d: "" } });
    await isFirst("item-8");
    await api("DELETE", path("configmaps/item-8"));
    await isFirst("item-7");
    await api("DELETE", `${path("configmaps")}?labelSelector=last`);
    await isFirst("kube-root-ca.crt");
    await api("POST", path("configmaps"), { metadata: { name: "young" } });
    const age = page.getByRole("row", { name: /^young/ }).locator("td[data-column=Age]");
    const before = await age.textContent();
    await eventually(async () => assert.notEqual(await age.textContent(), before));
    assert.equal(lists, 0, "changes arrive by the watch");
  });
}

/**
 * Runs in the page. It records the watches that the page requests, and answers those of Secrets with `replies` first.
 * @typedef {{ open: Map<WebSocket, Set<number>>, times: number[], replies: [code: number, body: object][] }} Tap
 */
function tapWatches() {
  const tap = (/** @type {any} */ (window).tap = /** @type {Tap} */ ({ open: new Map(), times: [], replies: [] }));
  const { send } = WebSocket.prototype;
  WebSocket.prototype.send = function (/** @type {any} */ message) {
    const { id, path } = this.url.endsWith("/ui/watches") ? JSON.parse(message) : {};
    const ids = tap.open.get(this) ?? new Set();
    tap.open.set(this, ids);
    if (path && !path.includes("/v1/namespaces?")) ids.add(id);
    else ids.delete(id);
    const reply = path?.includes("/secrets?") && tap.times.push(Date.now()) && tap.replies.shift();
    if (!reply) return send.call(this, message);
    ids.delete(id);
    const piece = new TextEncoder().encode(`1234${JSON.stringify(reply[1])}\n`).buffer;
    new DataView(piece).setUint32(0, id);
    for (const data of [JSON.stringify({ id, code: reply[0] }), piece, JSON.stringify({ id })]) setTimeout(() => this.dispatchEvent(new MessageEvent("message", { data })));
  };
}

/** @param {import("./session.mjs").Session} session */
export async function faults({ page, cluster: { relay }, step, sees, open, show, link, api, path }) {
  const warning = page.getByText("Live updates are interrupted");
  await page.evaluate(tapWatches);
  /** @param {Tap["replies"]} replies */
  const answer = (replies) => page.evaluate((replies) => Object.assign(/** @type {any} */ (window).tap, { replies, times: [] }) && undefined, replies);
  /** The number of watches on each socket that is open. */
  const watches = () => page.evaluate(() => [.../** @type {Tap} */ (/** @type {any} */ (window).tap).open].flatMap(([socket, ids]) => (socket.readyState === WebSocket.OPEN ? [ids.size] : [])));
  /** @param {string} name */
  const create = (name) => api("POST", path("secrets"), { metadata: { name } });
  let lists = 0;
  page.on("request", (request) => (lists += Number(/secrets\?.*limit=/.test(request.url()))));
  /** Ends the connections, while something changes. @param {() => Promise<unknown>} change */
  const outage = async (change) => {
    relay.interrupt();
    await warning.waitFor();
    await change();
    relay.resume();
  };
  await step("watch-resumes", async () => {
    await create("first");
    await open("Secret");
    await link("first").waitFor();
    await outage(() => create("missed"));
    await link("missed").waitFor();
    await warning.waitFor({ state: "detached" });
    assert.equal(lists, 1, "the watch resumes without a list");
  });
  await step("silent-server", async () => {
    relay.silence();
    await warning.waitFor();
    await create("unheard");
    relay.resume();
    await link("unheard").waitFor();
    await warning.waitFor({ state: "detached" });
  });
  await step("watch-expired", async () => {
    await answer([[200, { type: "ERROR", object: { kind: "Status", code: 410, message: "too old resource version" } }]]);
    await outage(() => api("DELETE", path("secrets/missed")));
    await link("missed").waitFor({ state: "detached" });
    await warning.waitFor({ state: "detached" });
    assert.equal(lists, 2);
  });
  await step("watch-throttled", async () => {
    await open("Overview");
    await sees("Nodes");
    await answer([2, 0, 0, 0].map((retryAfterSeconds) => [429, { message: "too many watches", details: { retryAfterSeconds } }]));
    await open("Secret");
    await sees("too many watches");
    await create("late");
    await link("late").waitFor();
    const times = await page.evaluate(() => /** @type {any} */ (window).tap.times);
    assert(times[1] - times[0] >= 1900, "Retry-After is respected");
    assert(times[4] - times[3] >= 2900, "the delay grows");
  });
  await step("socket-resumes", async () => {
    await show("secrets.v1.", "first");
    await sees("Secret first");
    await sees("Age");
    await outage(() => api("PATCH", path("secrets/first"), { metadata: { labels: { changed: "meanwhile" } } }));
    await sees("changed=meanwhile");
    await api("DELETE", path("secrets/first"));
    await sees("Secret first does not exist.");
  });
  await step("watches-stop", async () => {
    /** @param {boolean} value */
    const hide = (value) =>
      page.evaluate((value) => {
        Object.defineProperty(document, "hidden", { value, configurable: true });
        document.dispatchEvent(new Event("visibilitychange"));
      }, value);
    await open("Overview");
    await eventually(async () => assert((await watches())[0] > 6));
    await open("Secret");
    await link("late").waitFor();
    await eventually(async () => assert.deepEqual(await watches(), [1]));
    await hide(true);
    await eventually(async () => assert.deepEqual(await watches(), []));
    await create("unseen");
    await hide(false);
    await link("unseen").waitFor();
    await open("Apply YAML");
    await eventually(async () => assert.deepEqual(await watches(), [0]));
  });
  await step("many-windows", async () => {
    const windows = [];
    for (let count = 0; count < WINDOWS; count++) {
      // A window that the page opens inherits its token.
      const [opened] = await Promise.all([page.waitForEvent("popup"), page.evaluate(() => void window.open("#/list/secrets.v1."))]);
      await opened.getByRole("link", { name: "late", exact: true }).waitFor();
      windows.push(opened);
    }
    await create("everywhere");
    for (const opened of windows) await opened.getByRole("link", { name: "everywhere" }).waitFor();
    for (const opened of windows) await opened.close();
  });
  await step("stray-percent", async () => {
    await page.evaluate(() => (location.hash = "#/show/secrets.v1./default/100%/about"));
    await page.reload();
    await sees("Secret 100% does not exist.");
  });
}

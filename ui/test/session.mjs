// One browser tab of a test, with the API as another client uses it.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import axe from "axe-core";

const TIMEOUT = 60_000;
const SCREENS = { wide: { width: 1280, height: 800 }, phone: { width: 390, height: 780 } };

/** @typedef {Record<string, any>} Json */
/** @typedef {Awaited<ReturnType<typeof import("./relay.mjs").startRelay>>} Relay */
/** @typedef {{ server: URL, token: string, relay: Relay }} Cluster */
/** @typedef {Awaited<ReturnType<typeof openSession>>} Session */

/**
 * Waits until a check passes, and returns its result.
 * @template T
 * @param {() => T | Promise<T>} check
 * @returns {Promise<T>}
 */
export async function eventually(check) {
  for (const deadline = Date.now() + TIMEOUT; ; await sleep(250)) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
  }
}

/** @param {string} app @param {string} script @param {Json} [spec] */
export function podTemplate(app, script, spec = {}) {
  const container = { name: "main", image: "sampan/toolbox", command: ["sh", "-c", script], resources: { limits: { memory: "16Mi" } } };
  return { metadata: { labels: { app } }, spec: { terminationGracePeriodSeconds: 1, containers: [container], ...spec } };
}

/** @param {string} name @param {string} script @param {Json} [spec] */
export function workload(name, script, spec = {}) {
  return { metadata: { name }, spec: { selector: { matchLabels: { app: name } }, template: podTemplate(name, script), ...spec } };
}

/** The texts in view whose contrast is below 4.5 to 1. @param {import("playwright-core").Page} page @returns {Promise<string[]>} */
async function faintTexts(page) {
  if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(axe.source);
  return page.evaluate(async () => {
    // Colours that are fading in would count. Spinners never end.
    for (const animation of document.getAnimations()) if (animation instanceof CSSTransition) animation.finish();
    /** @type {import("axe-core").AxeResults} */
    const { violations } = await /** @type {any} */ (window).axe.run({ exclude: ["[data-logs] div:nth-child(n + 20)", "tr:nth-child(n + 10)"] }, { runOnly: ["color-contrast"], preload: false });
    return violations.flatMap(({ nodes }) => nodes.map(({ html, any }) => `${html.slice(0, 120)}: ${any[0]?.message}`));
  });
}

/** @param {import("playwright-core").Browser} browser @param {Cluster} cluster @param {keyof typeof SCREENS} screen */
export async function openSession(browser, cluster, screen) {
  const context = await browser.newContext({ viewport: SCREENS[screen], colorScheme: screen === "phone" ? "dark" : "light", ignoreHTTPSErrors: true });
  for (const name of process.env.FROM_TREE ? ["app.js", "app.css"] : []) {
    await context.route(`**/ui/${name}`, (route) => route.fulfill({ path: fileURLToPath(new URL(`../dist/${name}`, import.meta.url)) }));
  }
  const page = await context.newPage();
  page.setDefaultTimeout(TIMEOUT);
  /** @type {string[]} */
  const complaints = [];
  page.on("console", (message) => /Content Security Policy/.test(message.text()) && complaints.push(message.text()));
  page.on("pageerror", (error) => complaints.push(String(error.stack)));
  page.on("dialog", (dialog) => complaints.push(`a dialog: ${dialog.message()}`));
  page.on("request", (request) => new URL(request.url()).origin === cluster.relay.url.origin || complaints.push(`a request to ${request.url()}`));
  /** @param {string} name */
  const screenshot = async (name) => process.env.SCREENSHOTS && page.screenshot({ path: `${process.env.SCREENSHOTS}/${screen}-${name}.png` });
  /** @param {string} method @param {string} path @param {Json} [data] @returns {Promise<Json>} */
  const api = async (method, path, data) => {
    const headers = { Authorization: `Bearer ${cluster.token}`, "Content-Type": `application/${method === "PATCH" ? "merge-patch+" : ""}json` };
    const response = await context.request.fetch(new URL(path, cluster.server).href, { method, headers, data: data && JSON.stringify(data) });
    assert(response.ok(), `${method} ${path}: ${await response.text()}`);
    return response.json();
  };
  const namespace = `test-${Math.random().toString(36).slice(2, 8)}`;
  const dialog = page.getByRole("dialog");
  /** @param {string} name */
  const button = (name) => page.getByRole("button", { name, exact: true });
  return {
    ...{ browser, cluster, screen, context, page, dialog, button, api, screenshot, namespace },
    /** The URL path of a resource in the session's own namespace. @param {string} resource @param {string} [group] */
    path: (resource, group) => `${group ? `/apis/${group}` : "/api"}/v1/namespaces/${namespace}/${resource}`,
    /** @param {string | RegExp} text */
    sees: (text) => page.getByText(text).filter({ visible: true }).first().waitFor(),
    /** @param {string} name */
    link: (name) => page.getByRole("main").getByRole("link", { name, exact: true }),
    /** @param {string} name */
    tab: (name) => page.getByRole("tab", { name }),
    /** Presses a button of the open dialog. @param {string} name */
    confirm: (name) => dialog.getByRole("button", { name, exact: true }).click(),
    /** Selects an entry of the menu. @param {string} entry */
    async open(entry) {
      if (screen === "phone") await page.getByLabel("Menu", { exact: true }).click();
      await page.getByRole("navigation").getByRole("link", { name: entry, exact: true }).click();
    },
    /** Goes to an object. @param {string} kind @param {string} name */
    show: (kind, name, tab = "about", within = namespace) => page.evaluate((hash) => (location.hash = hash), `#/show/${kind}/${within}/${name}/${tab}`),
    /** @param {string} name @param {() => Promise<unknown>} act */
    async step(name, act) {
      try {
        await act();
        assert(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), "the page fits the screen");
        assert.deepEqual(complaints, []);
        assert.deepEqual(await faintTexts(page), []);
      } catch (error) {
        await screenshot("failed");
        console.error(`FAILED  ${screen}: ${name}`, ...complaints);
        throw error;
      }
      await screenshot(name);
      console.log(`ok      ${screen}: ${name}`);
    },
  };
}

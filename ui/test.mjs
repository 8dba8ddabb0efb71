// What people do with the page, in a real browser:  node test.mjs ADDRESS [TOKEN]
// The cluster has one node and examples/hello, and is drained: use one that serves nothing else. ADDRESS is what
// `sampan dashboard` prints, or the page at a server's own port, where TOKEN signs in.
// SAMPAN names the binary, with which the group "releases" makes bundles. It writes the server's key to SERVER_KEY.
// SCREENSHOTS names a directory for pictures. ONLY selects screens and groups, such as "phone drain logs".
// FROM_TREE=1 tests the script and the styles in dist/ instead of the binary's, which then needs no new build.
import assert from "node:assert/strict";
import { cronJobs, drain, rollouts, scaling } from "./test/actions.mjs";
import { launch } from "./test/browser.mjs";
import { applying, editing } from "./test/editing.mjs";
import { claims, nodes, problems } from "./test/health.mjs";
import { faults, lists } from "./test/lists.mjs";
import { logs } from "./test/logs.mjs";
import { permissions } from "./test/permissions.mjs";
import { startRelay } from "./test/relay.mjs";
import { releases } from "./test/releases.mjs";
import { secrets } from "./test/secrets.mjs";
import { eventually, openSession } from "./test/session.mjs";
import { sites } from "./test/sites.mjs";
import { views } from "./test/views.mjs";

const [address, token] = process.argv.slice(2);
const server = new URL(address);
const relay = await startRelay(server);
const cluster = { server, relay, token: token ?? server.hash.replace("#token=", "") };
const groups = { views, lists, faults, logs, editing, applying, scaling, secrets, claims, problems, rollouts, cronJobs, releases, permissions, nodes, drain, sites };
const screens = /** @type {const} */ (["wide", "phone"]);

const only = process.env.ONLY?.split(" ") ?? [];
assert.deepEqual(only.filter((name) => ![...screens, ...Object.keys(groups)].includes(name)), [], "ONLY has unknown names");
/** @param {string} name @param {readonly string[]} names */
const isSelected = (name, names) => only.includes(name) || !only.some((other) => names.includes(other));

const browser = await launch();
for (const screen of screens.filter((screen) => isSelected(screen, screens))) {
  const session = await openSession(browser, cluster, screen);
  const { page, step, sees, button, api, namespace } = session;
  await api("POST", "/api/v1/namespaces", { metadata: { name: namespace } });
  await step("sign-in", async () => {
    await page.goto(relay.url.href);
    if (!token) return;
    await page.getByLabel("Token").fill("wrong");
    await button("Sign in").click();
    await sees("The token is wrong, or has expired");
    await page.getByLabel("Token").fill(`“${token}”`);
    await button("Sign in").click();
    await sees("No token has the character “");
    await page.getByLabel("Token").fill(token);
    await button("Sign in").click();
    await sees("Sign out");
  });
  for (const [name, group] of Object.entries(groups)) {
    // `sampan dashboard` has one user.
    if (isSelected(name, Object.keys(groups)) && (token || group !== permissions)) await group(session);
  }
  await api("DELETE", `/api/v1/namespaces/${namespace}`);
  await eventually(async () => assert.deepEqual((await api("GET", `/api/v1/namespaces?fieldSelector=metadata.name=${namespace}`)).items, []));
  await session.context.close();
}
await browser.close();
console.log("all is well");

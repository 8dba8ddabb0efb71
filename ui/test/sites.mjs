// The page of sites, with nodes that exist only as objects.
import assert from "node:assert/strict";
import { eventually } from "./session.mjs";

/** @param {import("./session.mjs").Session} session */
export async function sites({ page, step, sees, open, link, button, api, namespace, screen }) {
  const monthBegins = `${new Date().toISOString().slice(0, 8)}01`;
  const lastContact = new Date(Date.now() - 3.5 * 3600_000).toISOString();
  const fleet = [
    { site: `${namespace}-a`, ready: "True", version: "0.4.0", bytes: 120e6 },
    { site: `${namespace}-b`, ready: "Unknown", version: "0.5.0", bytes: 9e6 },
    { site: `${namespace}-c`, ready: "True", version: "0.5.0", bytes: 30e6 },
  ];
  /** @param {string} expected The last letters of the listed sites. */
  const listed = (expected) =>
    eventually(async () => assert.equal((await page.locator("tbody td a").allTextContents()).map((name) => name.at(-1)).join(""), expected));
  await step("sites", async () => {
    for (const { site, ready, version, bytes } of fleet) {
      const annotations = { "sampan.dev/month-bytes": String(bytes), "sampan.dev/month-begins": monthBegins, "sampan.dev/last-contact": lastContact };
      await api("POST", "/api/v1/nodes", { metadata: { name: site, labels: { "sampan.dev/site": site }, annotations }, spec: { unschedulable: true } });
      const conditions = [{ type: "Ready", status: ready, lastTransitionTime: lastContact }];
      await api("PATCH", `/api/v1/nodes/${site}/status`, { status: { conditions, nodeInfo: { kubeletVersion: `v1.35.0+sampan.${version}` } } });
    }
    await open("Site");
    await page.getByLabel("Search").fill(namespace);
    await listed("abc");
    await page.getByRole("row", { name: /-b .*Offline.*3h.*Unknown.*0\.5\.0.*9\.0MB/ }).waitFor();
  });
  await step("sites-order-and-filters", async () => {
    await (screen === "phone" ? page.getByLabel("Sort by").selectOption("Month") : button("Month").click());
    await listed("bca");
    await page.getByLabel("Version of sampan").selectOption("0.5.0");
    await listed("bc");
    await page.getByRole("link", { name: /^Offline/ }).click();
    await listed("b");
  });
  await step("site", async () => {
    await link(fleet[1].site).click();
    await sees("3h ago");
    await page.getByRole("row", { name: /NotReady/ }).waitFor();
    assert.equal(await button("Delete").count(), 0);
  });
  for (const { site } of fleet) {
    await api("DELETE", `/api/v1/nodes/${site}`);
    const { items } = await api("GET", `/api/v1/namespaces?labelSelector=sampan.dev/site=${site}`);
    for (const { metadata } of items) await api("DELETE", `/api/v1/namespaces/${metadata.name}`);
  }
}

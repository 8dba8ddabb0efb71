// What the page tells about claims, nodes, and the problems that pods report.
import assert from "node:assert/strict";
import { eventually, podTemplate, workload } from "./session.mjs";

/** @param {import("./session.mjs").Session} session */
export async function claims({ page, step, sees, show, link, api, path }) {
  await step("claim-unused", async () => {
    const spec = { accessModes: ["ReadWriteOnce"], resources: { requests: { storage: "8Mi" } } };
    await api("POST", path("persistentvolumeclaims"), { metadata: { name: "cargo" }, spec });
    await show("persistentvolumeclaims.v1.", "cargo");
    await sees("8Mi requested");
    await sees("measured only while a pod uses the claim");
  });
  await step("claim", async () => {
    const volumes = [{ name: "hold", persistentVolumeClaim: { claimName: "cargo" } }];
    const { spec } = podTemplate("loader", "head -c 2097152 /dev/zero >/hold/crates; sleep 1000", { volumes });
    Object.assign(spec.containers[0], { volumeMounts: [{ name: "hold", mountPath: "/hold" }] });
    await api("POST", path("pods"), { metadata: { name: "bystander" }, spec: podTemplate("bystander", "sleep 1000").spec });
    await api("POST", path("pods"), { metadata: { name: "loader" }, spec });
    await sees("Pod loader Running /hold");
    assert.equal(await link("Pod bystander").count(), 0);
    // The node may have measured the claim before the file was written, and does so again after a minute.
    await page.getByText(/^2\.0 MiB of 8\.0 MiB, 6\.0 MiB free/).waitFor({ timeout: 180_000 });
  });
  for (const name of ["loader", "bystander"]) await api("DELETE", path(`pods/${name}`));
}

/** @param {import("./session.mjs").Session} session */
export async function nodes({ page, step, sees, open, show, link, button, confirm, api, path, namespace: name }) {
  const node = `/api/v1/nodes/${name}`;
  const healthy = { type: "MemoryPressure", status: "False", message: "enough memory" };
  const damaged = { type: "DataDamaged", status: "True", message: "the file <b>state</b> is damaged" };
  const problems = page.locator("section", { has: page.getByRole("heading", { name: "Problems" }) });
  /** @param {string} ready @param {object[]} others */
  const report = (ready, ...others) => api("PATCH", `${node}/status`, { status: { conditions: [{ type: "Ready", status: ready }, ...others] } });
  await step("node-online", async () => {
    // The node exists only as an object.
    await api("POST", "/api/v1/nodes", { metadata: { name, annotations: { "sampan.dev/stand-in": "true" } }, spec: { unschedulable: true } });
    await api("PATCH", `${node}/status`, { status: { nodeInfo: { kubeletVersion: (await api("GET", "/version")).gitVersion } } });
    await report("True", healthy);
    await show("nodes.v1.", name, "about", "-");
    await sees("never: only agents");
    await api("PATCH", node, { metadata: { annotations: { "sampan.dev/autonomous": "true" } } });
    await sees("is not standing in");
    assert.equal(await problems.count(), 0);
    await api("POST", path("deployments", "apps"), workload("pump", "", { template: podTemplate("pump", "sleep 1000", { nodeName: name }) }));
    await link("Deployment pump").waitFor();
  });
  await step("node-standing-in", async () => {
    await report("Unknown", healthy, damaged);
    await sees("it is standing in for its server");
    await problems.getByText(damaged.message).waitFor();
    assert.equal(await problems.getByText(healthy.type).count(), 0);
  });
  await step("drain-offline", async () => {
    await button("Drain").click();
    await sees(`Node ${name} is offline.`);
    await confirm("Cancel");
  });
  await step("node-badges", async () => {
    await open("Overview");
    await sees("Nodes");
    for (const text of [/^DataDamaged$/, /^Standing in$/]) await sees(text);
    await open("Node");
    await page.getByRole("row", { name: new RegExp(`^${name}.*DataDamaged.*Standing in`) }).waitFor();
  });
  await api("DELETE", path("deployments/pump", "apps"));
  await api("DELETE", node);
}

/** @param {import("./session.mjs").Session} session */
export async function problems({ page, step, sees, open, show, api, path }) {
  const message = "meter <b>7</b> sends no readings; check its cable";
  /** @param {string} code */
  const script = (code) => ({ data: { "main.js": `import { problems } from "sampan";\n${code}\nexport const http = () => new Response("ok");\n` } });
  const card = (/** @type {string} */ name) => page.locator("section", { has: page.getByRole("heading", { name, exact: true }) });
  await step("problem-overview", async () => {
    const code = `problems.report("MeterSilent", "${message}", { cause: "peer" });\nproblems.report("TankFull", "empty the tank");`;
    await api("POST", path("configmaps"), { metadata: { name: "rules" }, ...script(code) });
    const container = { name: "main", image: "sampan/js", volumeMounts: [{ name: "scripts", mountPath: "/etc/scripts" }] };
    const template = podTemplate("rules", "", { containers: [container], volumes: [{ name: "scripts", configMap: { name: "rules" } }] });
    await api("POST", path("deployments", "apps"), workload("rules", "", { template }));
    await open("Overview");
    // The node compiles the image first.
    await card("Problems").getByText(message).waitFor({ timeout: 600_000 });
  });
  await step("problem-list", async () => {
    await open("Pod");
    await page.getByRole("row", { name: /^rules-.*check its cable/ }).locator(".badge-warning", { hasText: "Running:TankFull" }).waitFor();
  });
  await step("problem-pod", async () => {
    await page.getByRole("link", { name: /^rules-/ }).click();
    await page.getByRole("heading", { name: "Running:TankFull" }).waitFor();
    for (const text of [message, "empty the tank"]) await page.locator("section").first().getByText(text).waitFor();
  });
  await step("problem-settings", async () => {
    await show("deployments.v1.apps", "rules");
    await page.getByRole("heading", { name: "Deployment Ready" }).waitFor();
    // The Deployment itself does not change.
    await api("PATCH", path("configmaps/rules"), script("no script at all"));
    await page.locator("section").first().getByText("InvalidConfiguration").waitFor();
  });
  await step("problem-settings-overview", async () => {
    await open("Overview");
    await card("Problems").getByText("InvalidSettings").waitFor();
    await card("Problems").getByRole("link", { name: /^Pod rules-/ }).waitFor();
  });
  await step("problem-ends-and-returns", async () => {
    await api("PATCH", path("configmaps/rules"), script(""));
    await eventually(async () => assert.equal(await card("Problems").getByText(/rules/).count(), 0));
    await sees("Nodes");
    await api("PATCH", path("configmaps/rules"), script("no script again"));
    await card("Problems").getByText("InvalidSettings").waitFor();
  });
  await api("DELETE", path("deployments/rules", "apps"));
}

// A customer updates an application by uploading bundles, which the binary in SAMPAN makes.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { mkdtempSync, readFileSync, rmSync, truncateSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { eventually, openSession, workload } from "./session.mjs";

const RELEASES = "/apis/sampan.dev/v1/releases";
const RBAC = "rbac.authorization.k8s.io";

/** @typedef {import("./session.mjs").Session} Session */

/** Makes keys and bundles in a temporary directory. @param {string} name The bundles' name, and their objects' namespace. */
function makeBundles(name) {
  const binary = process.env.SAMPAN;
  assert(binary, "SAMPAN must name the binary");
  const directory = mkdtempSync(join(tmpdir(), "sampan-ui-"));
  process.on("exit", () => rmSync(directory, { recursive: true }));
  const at = (/** @type {string} */ file) => join(directory, file);
  const run = (/** @type {string[]} */ ...words) => execFileSync(binary, ["bundle", ...words], { stdio: "pipe", encoding: "utf8" });
  for (const key of ["vendor.pem", "stranger.pem"]) run("key", at(key));
  /** @param {string} version @param {string} script */
  const make = (version, script, key = "vendor.pem", flags = ["--name", name, "--namespace", name], hasClaim = false) => {
    // The random bytes make an upload long enough to be interrupted.
    const ballast = { apiVersion: "v1", kind: "ConfigMap", metadata: { name: "ballast" }, data: { random: randomBytes(150_000).toString("base64") } };
    const shop = { apiVersion: "apps/v1", kind: "Deployment", ...workload("shop", script) };
    const claim = { apiVersion: "v1", kind: "PersistentVolumeClaim", metadata: { name: "orders" }, spec: { accessModes: ["ReadWriteOnce"], resources: { requests: { storage: "1Mi" } } } };
    if (hasClaim) {
      Object.assign(shop.spec.template.spec, { volumes: [{ name: "orders", persistentVolumeClaim: { claimName: "orders" } }] });
      Object.assign(shop.spec.template.spec.containers[0], { volumeMounts: [{ name: "orders", mountPath: "/orders" }] });
    }
    const objects = [shop, hasClaim ? claim : ballast];
    writeFileSync(at("shop.json"), JSON.stringify({ apiVersion: "v1", kind: "List", items: objects }));
    run("make", at(`${version}.bundle`), at("shop.json"), ...flags, "--version", version, "--key", at(key));
    return at(`${version}.bundle`);
  };
  // It is much larger than any socket's buffer, so the server responds while the browser is still sending.
  writeFileSync(at("film.bundle"), "this is no bundle");
  truncateSync(at("film.bundle"), 300e6);
  return {
    publicKey: readFileSync(at("vendor.pem.pub"), "utf8"),
    first: make("1.0.0", "sleep 1000"),
    broken: make("2.0.0", "echo the till is missing; exit 1"),
    mended: make("3.0.0", "sleep 3000"),
    forged: make("4.0.0", "sleep 4000", "stranger.pem"),
    fleet: make("5.0.0", "sleep 5000", "vendor.pem", ["--name", `${name}-fleet`]),
    factory: make("0.1.0", "sleep 100", "vendor.pem", ["--name", `${name}-factory`, "--namespace", name]),
    withClaim: ["6.0.0", "7.0.0"].map((version) => make(version, `echo ${version} >/orders/version; sleep 6000`, "vendor.pem", ["--name", `${name}-data`, "--namespace", name], true)),
    film: at("film.bundle"),
  };
}

/** Signs in a user who may only read Releases and upload their bundles. @param {Session} admin */
async function signInCustomer({ browser, cluster, screen, api, path, namespace }) {
  const rules = [
    { apiGroups: ["sampan.dev"], resources: ["releases", "sitereleases"], verbs: ["get", "list", "watch"] },
    { apiGroups: ["sampan.dev"], resources: ["releases/bundle"], verbs: ["create"] },
  ];
  const owner = { apiVersion: "v1", kind: "Namespace", name: namespace, uid: (await api("GET", `/api/v1/namespaces/${namespace}`)).metadata.uid };
  const metadata = { name: namespace, ownerReferences: [owner] };
  const subjects = [{ kind: "ServiceAccount", namespace, name: "customer" }];
  await api("POST", path("serviceaccounts"), { metadata: { name: "customer" } });
  await api("POST", `/apis/${RBAC}/v1/clusterroles`, { metadata, rules });
  await api("POST", `/apis/${RBAC}/v1/clusterrolebindings`, { metadata, subjects, roleRef: { apiGroup: RBAC, kind: "ClusterRole", name: namespace } });
  const { status } = await api("POST", path("serviceaccounts/customer/token"), { spec: {} });
  const customer = await openSession(browser, cluster, screen);
  await customer.step("customer-lands-on-releases", async () => {
    const { page, button } = customer;
    await page.goto(cluster.relay.url.href);
    await page.getByLabel("Token").fill(status.token);
    await button("Sign in").click();
    await customer.sees("Install an application");
    assert.deepEqual(await page.locator("nav a").allTextContents(), ["Release", "SiteRelease"]);
    assert.equal(await page.getByRole("alert").or(page.getByRole("status")).count(), 0);
  });
  return customer;
}

/** @param {Session} session @param {string} file */
async function upload({ page, button }, file) {
  await page.getByLabel("Bundle").setInputFiles(file);
  await button("Upload and install").click();
}

/** A cluster without a Release takes a bundle that the server's key has signed. @param {Session} admin @param {Session} user @param {ReturnType<typeof makeBundles>} bundles */
async function firstUpload({ api, path, namespace }, user, bundles) {
  const { SERVER_KEY } = process.env;
  assert(SERVER_KEY, "SERVER_KEY must name the file that the server sees as /etc/sampan/bundle.pub");
  const name = `${namespace}-factory`;
  await user.step("first-upload", async () => {
    await user.open("Release");
    await upload(user, bundles.factory);
    await user.sees("the server has no key");
    writeFileSync(SERVER_KEY, bundles.publicKey);
    await upload(user, bundles.forged);
    await user.page.getByRole("alert").getByText(/sign/).waitFor();
    await upload(user, bundles.factory);
    await user.page.getByRole("heading", { name: `Release ${name}` }).waitFor();
    await user.sees("Version 0.1.0 runs and is ready.");
  });
  rmSync(SERVER_KEY);
  await api("DELETE", `${RELEASES}/${name}`);
  await eventually(async () => assert.deepEqual((await api("GET", RELEASES)).items, []));
  await api("DELETE", path("deployments/shop", "apps"));
  await api("DELETE", path("configmaps/ballast"));
}

/** Uploads that the server refuses, or that do not reach it whole. @param {Session} user @param {ReturnType<typeof makeBundles>} bundles */
async function refusals(user, bundles) {
  const { page, context, cluster, step, screenshot, sees, tab, button } = user;
  await step("upload-refused", async () => {
    await upload(user, bundles.forged);
    const refusal = await page.getByRole("alert").getByText(/sign/).innerText();
    await upload(user, bundles.film);
    await page.getByRole("alert").filter({ hasNotText: refusal }).filter({ hasNotText: /try again\.$/i }).waitFor();
  });
  await step("upload-refusal-lost", async () => {
    await page.route("**/bundle", (route) => route.abort("connectionreset"), { times: 1 });
    await upload(user, bundles.forged);
    await sees(/the server responds: .*sign/);
  });
  const network = await context.newCDPSession(page);
  await network.send("Network.enable");
  const throttle = (/** @type {number} */ uploadThroughput) =>
    network.send("Network.emulateNetworkConditions", { offline: false, latency: 0, downloadThroughput: -1, uploadThroughput });
  const isUnderWay = () => sees(/Sending 1\.0\.0\.bundle: [\d.]+ KiB of/);
  await step("upload-cancelled", async () => {
    await throttle(2000);
    await upload(user, bundles.first);
    await isUnderWay();
    await tab("YAML").click();
    await page.getByLabel("YAML").waitFor();
    await tab("About").click();
    await isUnderWay();
    await screenshot("upload-sending");
    await button("Cancel").click();
    await sees("The upload was cancelled.");
  });
  await step("upload-interrupted", async () => {
    await upload(user, bundles.first);
    await isUnderWay();
    cluster.relay.interrupt();
    await throttle(-1);
    await sees(/The connection ended .*ry again/);
    cluster.relay.resume();
    await page.getByText("Live updates are interrupted").waitFor({ state: "detached" });
    await sees("nothing yet");
  });
}

/** `sampan dashboard` has one user, who then also plays the customer. @param {Session} admin */
export async function releases(admin) {
  const { api, path, namespace: name } = admin;
  const bundles = makeBundles(name);
  const status = async () => (await api("GET", `${RELEASES}/${name}`)).status;
  await api("POST", path("secrets"), { metadata: { name: "vendor" }, stringData: { "vendor.pub": bundles.publicKey } });
  const spec = { verify: { secretRef: { name: "vendor", namespace: name } }, readyTimeout: "30s", minReady: "5s" };
  const user = admin.cluster.server.protocol === "https:" ? await signInCustomer(admin) : admin;
  await firstUpload(admin, user, bundles);
  await api("POST", RELEASES, { metadata: { name }, spec });
  const { page, step, screenshot, sees } = user;
  const installation = page.locator("[data-installation]");
  /** @param {Session} session @param {string} version */
  const succeeds = async (session, version) => {
    await session.sees(`Version ${version} runs and is ready.`);
    const { current, next, phase } = await status();
    assert.deepEqual([current.version, next, phase], [version, undefined, "Ready"]);
  };
  await step("release", async () => {
    await user.open("Release");
    await user.link(name).click();
    await sees("there is no bundle yet");
    await page.getByLabel("Bundle").waitFor();
    assert.equal(await page.getByRole("alert").count(), 0);
  });
  await refusals(user, bundles);
  await step("upload-installed", async () => {
    await upload(user, bundles.first);
    await installation.getByText("Verifying").waitFor();
    await screenshot("upload-verifying");
    await succeeds(user, "1.0.0");
    assert.equal(await page.getByRole("checkbox", { name: "Allow" }).count(), user === admin ? 2 : 0);
  });
  await step("upload-rolled-back", async () => {
    await upload(user, bundles.broken);
    await installation.getByText("Verifying").waitFor();
    await page.reload();
    await installation.getByRole("alert").getByText(/Version 2\.0\.0 has failed: .*shop/).waitFor({ timeout: 180_000 });
    assert.equal((await status()).phase, "RolledBack");
    await page.locator("section", { hasText: "Failures" }).getByText("Version 2.0.0 failed").waitFor();
    await page.locator("pre", { hasText: "the till is missing" }).waitFor();
    assert.equal(await page.locator("section", { hasNotText: "Events" }).getByText("exited with code 1").count(), 2);
  });
  await step("upload-again", async () => {
    await upload(user, bundles.broken);
    await page.getByRole("alert").getByText("not tried again").waitFor();
    await upload(user, bundles.mended);
    await succeeds(user, "3.0.0");
  });
  await step("upload-not-taken", async () => {
    // The Release is ready, but with another bundle than the one that this response names.
    await page.route("**/bundle", (route) => route.fulfill({ status: 202, json: { name, version: null, digest: "sha256:0" } }), { times: 1 });
    await upload(user, bundles.mended);
    await sees("Waiting for the server");
    await sees("The bundle does not run");
  });
  await admin.step("upload-downgrade", async () => {
    await admin.show("releases.v1.sampan.dev", name, "about", "-");
    await admin.page.locator("section", { hasText: "Events" }).getByText("Preparing").first().waitFor();
    await upload(admin, bundles.first);
    await admin.page.getByRole("alert").getByText("older than").waitFor();
    await admin.page.getByLabel("Allow a version that is not newer").check();
    await upload(admin, bundles.first);
    await succeeds(admin, "1.0.0");
  });
  await admin.step("release-deletion-says-what-stays", async () => {
    await admin.button("Delete").click();
    await admin.sees("Its objects stay and keep running");
    await admin.confirm("Cancel");
  });
  await keptDataAndSites(admin, user, bundles.fleet);
  if (user !== admin) await user.context.close();
  await keptByNode(admin, spec, bundles.withClaim);
}

/** @param {Session} admin @param {Session} user @param {string} fleetBundle */
async function keptDataAndSites({ api, namespace: name }, user, fleetBundle) {
  const { page, step, sees, open, show, link } = user;
  await step("release-kept-data", async () => {
    const entry = { claim: "shop/orders", node: "gateway", path: "/var/lib/sampan/kept/orders", version: "2.0.0" };
    // Only the server can write this status, and only after a rollback with claims.
    await page.route(`**${RELEASES}?fieldSelector=*&limit=*`, async (route) => {
      const json = await (await route.fetch()).json();
      json.items[0].status.keptData = [entry];
      await route.fulfill({ json });
    });
    await page.reload();
    for (const text of Object.values(entry)) await page.locator("section", { hasText: "Kept data" }).getByText(text).waitFor();
    await page.unrouteAll({ behavior: "wait" });
  });
  const fleet = `${name}-fleet`;
  await step("release-sites", async () => {
    await api("POST", "/api/v1/nodes", { metadata: { name: fleet, labels: { "sampan.dev/site": fleet } }, spec: { unschedulable: true } });
    // The node exists only as an object, so the site never gets beyond its first step.
    const status = { conditions: [{ type: "Ready", status: "True" }], nodeInfo: { kubeletVersion: (await api("GET", "/version")).gitVersion } };
    await api("PATCH", `/api/v1/nodes/${fleet}/status`, { status });
    const verify = { secretRef: { name: "vendor", namespace: name } };
    await api("POST", RELEASES, { metadata: { name: fleet }, spec: { verify, siteSelector: { matchLabels: { "sampan.dev/site": fleet } } } });
    await open("Release");
    await page.getByRole("row", { name: new RegExp(`^${name} .*Ready (Running )?1\\.0\\.0`) }).waitFor();
    await show("releases.v1.sampan.dev", fleet, "about", "-");
    await page.getByRole("heading", { name: "Sites 1" }).waitFor();
    await upload(user, fleetBundle);
    await link(fleet).waitFor();
    await sees("The update is not complete yet");
    assert.equal(await page.getByRole("alert").or(page.getByRole("status")).count(), 0);
  });
  await step("site-release", async () => {
    await link(fleet).click();
    await sees("nothing yet");
    await page.getByRole("heading", { name: `SiteRelease ${fleet}` }).waitFor();
    assert.equal(await page.getByLabel("Bundle").count(), 0);
  });
  for (const url of [`${RELEASES}/${name}`, `${RELEASES}/${fleet}`, `/api/v1/nodes/${fleet}`, `/api/v1/namespaces/site-${fleet}`]) await api("DELETE", url);
  await eventually(async () => assert.deepEqual((await api("GET", `${RELEASES}?fieldSelector=metadata.name=${name}`)).items, []));
  // A Release's objects outlive it, and the drain expects an empty namespace.
  await api("DELETE", `/apis/apps/v1/namespaces/${name}/deployments/shop`);
  await open("Release");
}

/** A node's page follows the copies that an update and its rollback leave. @param {Session} admin @param {object} spec @param {string[]} bundles */
async function keptByNode({ page, cluster, context, step, sees, show, api, path, namespace }, spec, bundles) {
  const name = `${namespace}-data`;
  const [node] = (await api("GET", "/api/v1/nodes")).items;
  await step("node-kept-data", async () => {
    await api("POST", RELEASES, { metadata: { name }, spec: { ...spec, copyClaims: true } });
    await show("nodes.v1.", node.metadata.name, "about", "-");
    for (const bundle of bundles) {
      const headers = { Authorization: `Bearer ${cluster.token}` };
      const { version } = await (await context.request.post(new URL(`${RELEASES}/${name}/bundle`, cluster.server).href, { headers, data: readFileSync(bundle) })).json();
      await eventually(async () => assert.deepEqual(await api("GET", `${RELEASES}/${name}`).then(({ status }) => [status?.current?.version, status?.next]), [version, undefined]));
    }
    await sees(`Release ${name}, from before version 7.0.0`);
    const { status } = await api("GET", `${RELEASES}/${name}`);
    await api("PATCH", `${RELEASES}/${name}/status`, { status: { rollbackRequest: status.current.digest } });
    await sees(`Release ${name}, written by version 7.0.0`);
    await page.getByText("from before version 7.0.0").waitFor({ state: "detached" });
  });
  await api("DELETE", `${RELEASES}/${name}`);
  await eventually(async () => assert.deepEqual((await api("GET", RELEASES)).items, []));
  await api("DELETE", path("deployments/shop", "apps"));
}

// Applying, editing and deleting objects.
import assert from "node:assert/strict";
import { eventually, workload } from "./session.mjs";

/** @param {import("./session.mjs").Session} session */
export async function editing({ page, dialog, step, screenshot, sees, open, show, link, tab, button, confirm, api, path, namespace }) {
  const field = page.getByLabel("YAML");
  const deployment = path("deployments/edited", "apps");
  /** @param {string} from @param {string} to */
  const edit = async (from, to) => {
    await eventually(async () => assert((await field.inputValue()).includes(from)));
    await field.fill((await field.inputValue()).replace(from, to));
  };
  /** @param {string} from @param {string} to */
  const review = async (from, to) => {
    await edit(from, to);
    await button("Review changes").click();
  };
  /** @param {string} yaml */
  const apply = async (yaml) => {
    await open("Apply YAML");
    await field.fill(yaml);
    await button("Apply").click();
  };
  await step("diff", async () => {
    await api("POST", path("deployments", "apps"), workload("edited", "sleep 1000", { replicas: 0 }));
    await show("deployments.v1.apps", "edited", "yaml");
    await review("replicas: 0", "replicas: -1");
    await sees(/must be greater than or equal to 0/);
    assert(!(await field.inputValue()).includes("managedFields"));
    await review("replicas: -1", "replicas: 1");
    await dialog.waitFor();
    assert.deepEqual(await dialog.locator("del, ins").allTextContents(), ["-   replicas: 0", "+   replicas: 1"]);
    assert.equal((await api("GET", deployment)).spec.replicas, 0);
  });
  await step("saved", async () => {
    await confirm("Save");
    await sees("Saved.");
    await eventually(async () => assert.equal((await api("GET", deployment)).status.readyReplicas, 1));
  });
  await step("merged", async () => {
    // The status has changed since the text was loaded, which is no conflict.
    await review("replicas: 1", "replicas: 2");
    await dialog.waitFor();
    assert.equal(await dialog.getByText("Someone else").count(), 0);
    await api("PATCH", deployment, { metadata: { labels: { theirs: "kept" } } });
    await confirm("Save");
    await sees("Someone else has changed the object meanwhile");
    await screenshot("merge-notice");
    assert.equal((await api("GET", deployment)).spec.replicas, 1);
    await confirm("Save");
    await sees("Saved.");
    const { metadata, spec } = await api("GET", deployment);
    assert.deepEqual([metadata.labels.theirs, spec.replicas], ["kept", 2]);
  });
  await step("conflict", async () => {
    await edit("replicas: 2", "replicas: 0");
    await edit("progressDeadlineSeconds: 600", "progressDeadlineSeconds: 601");
    await api("PATCH", deployment, { spec: { replicas: 1, progressDeadlineSeconds: 602, revisionHistoryLimit: 9 } });
    await sees("has changed since you began");
    await button("Review changes").click();
    await sees("Someone else has changed the same fields");
    assert.deepEqual(await dialog.locator("label").allTextContents(), ["Keep their spec.progressDeadlineSeconds", "Keep their spec.replicas"]);
    await dialog.getByLabel("progressDeadlineSeconds").check();
    await screenshot("conflict-notice");
    await confirm("Review my version");
    await dialog.getByText("Save Deployment edited?").waitFor();
    assert.equal((await api("GET", deployment)).spec.replicas, 1);
    await confirm("Save");
    await sees("Saved.");
    const { spec } = await api("GET", deployment);
    assert.deepEqual([spec.replicas, spec.progressDeadlineSeconds, spec.revisionHistoryLimit], [0, 602, 9]);
  });
  await step("text-follows", async () => {
    await button("One replica more").click();
    await eventually(async () => assert.match(await field.inputValue(), /^spec:\n(  .*\n)*  replicas: 1$/m));
  });
  await step("other-tab", async () => {
    const leaveAndReturn = async () => {
      await tab("Events").click();
      await field.waitFor({ state: "detached" });
      await tab("YAML").click();
    };
    await api("PATCH", deployment, { spec: { revisionHistoryLimit: 7 } });
    await leaveAndReturn();
    await eventually(async () => assert((await field.inputValue()).includes("revisionHistoryLimit: 7")));
    const edited = (await field.inputValue()).replace("revisionHistoryLimit: 7", "revisionHistoryLimit: 3");
    await field.fill(edited);
    await leaveAndReturn();
    assert.equal(await field.inputValue(), edited);
    await button("Review changes").click();
    await confirm("Save");
    await sees("Saved.");
    assert.equal((await api("GET", deployment)).spec.revisionHistoryLimit, 3);
  });
  // Its pod would be among those that the drain expects on the node.
  await api("DELETE", deployment);
  await step("edit-outlives-replacement", async () => {
    await api("POST", path("configmaps"), { metadata: { name: "replaced" }, data: { mine: "old", theirs: "old" } });
    await show("configmaps.v1.", "replaced", "yaml");
    await eventually(async () => assert((await field.inputValue()).includes("mine: old")));
    const edited = (await field.inputValue()).replace("mine: old", "mine: new");
    await field.fill(edited);
    await api("DELETE", path("configmaps/replaced"));
    await sees("ConfigMap replaced does not exist");
    assert.equal(await field.inputValue(), edited);
    await api("POST", path("configmaps"), { metadata: { name: "replaced" }, data: { mine: "old", theirs: "new" } });
    await sees("The object has changed since you began");
    await button("Review changes").click();
    await confirm("Save");
    await sees("Saved.");
    assert.deepEqual((await api("GET", path("configmaps/replaced"))).data, { mine: "new", theirs: "new" });
  });
  await step("markup", async () => {
    const markup = "<img src=x onerror=alert(1)><b>bold</b>";
    const head = `apiVersion: v1\nkind: ConfigMap\nmetadata:\n  labels:\n    name: other\n  name: markup\n  namespace: ${namespace}\n`;
    await apply(`${head}data: {k: plain}\n`);
    await sees("ConfigMap markup created");
    await apply(`${head}data: {k: "${markup}"}\n`);
    await dialog.locator("ins", { hasText: markup }).waitFor();
    await confirm("Apply");
    await sees("ConfigMap markup configured");
    await open("ConfigMap");
    await link("markup").click();
    await page.getByText("k", { exact: true }).click();
    await sees(markup);
  });
  await step("deleted", async () => {
    await button("Delete").click();
    await confirm("Cancel");
    await api("GET", path("configmaps/markup"));
    await button("Delete").click();
    await confirm("Delete");
    await link("kube-root-ca.crt").first().waitFor();
    await link("markup").waitFor({ state: "detached" });
  });
  await step("not-ready", async () => {
    const container = "{name: c, image: 'none:1', imagePullPolicy: Never}";
    const spec = `{selector: {matchLabels: {app: typo}}, template: {metadata: {labels: {app: typo}}, spec: {containers: [${container}]}}}`;
    await apply(`apiVersion: apps/v1\nkind: Deployment\nmetadata: {name: typo, namespace: ${namespace}}\nspec: ${spec}\n`);
    await sees("Deployment typo created");
    await open("Deployment");
    await page.getByRole("row", { name: /typo Failed .*ErrImageNeverPull/ }).waitFor();
  });
  await step("kept", async () => {
    const reason = "No manifest names this claim any more.";
    const metadata = { name: "old", labels: { "sampan.dev/kept": "true" }, annotations: { "sampan.dev/kept-reason": reason } };
    await api("POST", path("persistentvolumeclaims"), { metadata, spec: { accessModes: ["ReadWriteOnce"], resources: { requests: { storage: "1Mi" } } } });
    await open("PersistentVolumeClaim");
    await sees(`Kept ${reason}`);
    await link("old").click();
    await tab("About").waitFor();
    await sees(`Kept ${reason}`);
    await open("Overview");
    await link("PersistentVolumeClaim old").first().waitFor();
    await sees(/^Pod typo-/);
    await api("DELETE", path("deployments/typo", "apps"));
  });
}

/** @param {import("./session.mjs").Session} session */
export async function applying({ page, dialog, step, sees, open, show, button, confirm, api, path, namespace }) {
  /** @param {string} text */
  const apply = async (text) => {
    await open("Apply YAML");
    await button("Apply").waitFor();
    await page.getByLabel("YAML").fill(text);
    await button("Apply").click();
  };
  const configMap = (/** @type {string} */ name) => ({ apiVersion: "v1", kind: "ConfigMap", metadata: { name, namespace } });
  const manifest = { apiVersion: "apps/v1", kind: "Deployment", ...workload("applied", "sleep 1000", { replicas: 0 }), metadata: { name: "applied", namespace } };
  await step("apply-json-list", async () => {
    await apply(JSON.stringify({ apiVersion: "v1", kind: "List", items: [configMap("one"), manifest] }, null, "\t"));
    await sees(/ConfigMap one created\s+Deployment applied created/);
  });
  await step("apply-after-scaling", async () => {
    await show("deployments.v1.apps", "applied");
    await button("One replica more").click();
    await eventually(async () => assert.equal((await api("GET", path("deployments/applied", "apps"))).spec.replicas, 1));
    await apply(JSON.stringify(manifest));
    await dialog.locator("ins", { hasText: "replicas: 0" }).waitFor();
    assert.equal(await dialog.getByText("Another program").count(), 0);
    await confirm("Apply");
    await sees("Deployment applied configured");
  });
  await step("apply-over-another-program", async () => {
    await api("PATCH", path("deployments/applied", "apps"), { spec: { replicas: 1 } });
    await apply(JSON.stringify(manifest));
    await dialog.getByText(/Another program has set[^]*\.spec\.replicas/).waitFor();
    await confirm("Cancel");
    assert.equal((await api("GET", path("deployments/applied", "apps"))).spec.replicas, 1);
    await api("DELETE", path("deployments/applied", "apps"));
  });
  await step("apply-beyond-bad-documents", async () => {
    await apply([JSON.stringify({ ...configMap("wrong"), dat: {} }), "a: b: c", "# nothing", "kind: Pod", JSON.stringify(configMap("last"))].join("\n---\n"));
    await sees("ConfigMap last created");
    await page.getByRole("alert").getByText(/ConfigMap wrong was not applied.*\nDocument 2 was not applied.*\nDocument 4 was not applied/).waitFor();
  });
  const group = `${namespace}.example.com`;
  await step("apply-definition", async () => {
    const schema = { openAPIV3Schema: { type: "object", "x-kubernetes-preserve-unknown-fields": true } };
    const spec = { group, scope: "Namespaced", names: { kind: "Meter", plural: "meters" }, versions: [{ name: "v1", served: true, storage: true, schema }] };
    const definition = { apiVersion: "apiextensions.k8s.io/v1", kind: "CustomResourceDefinition", metadata: { name: `meters.${group}` }, spec };
    await apply(`${JSON.stringify(definition)}\n---\napiVersion: ${group}/v1\nkind: Meter\nmetadata: {name: main, namespace: ${namespace}}\nserial: 9007199254740993\nunit: kWh\n`);
    await sees("Meter main created");
  });
  await step("edit-keeps-large-integers", async () => {
    await show(`meters.v1.${group}`, "main", "yaml");
    const field = page.getByLabel("YAML");
    await eventually(async () => assert.match(await field.inputValue(), /^unit: kWh/m));
    await field.fill((await field.inputValue()).replace("kWh", "Wh"));
    await button("Review changes").click();
    await confirm("Save");
    await sees("Saved.");
    assert.match(await field.inputValue(), /serial: 9007199254740993\nunit: Wh/);
    await api("DELETE", `/apis/apiextensions.k8s.io/v1/customresourcedefinitions/meters.${group}`);
  });
}

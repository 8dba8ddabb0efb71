// Restart, rollback, CronJobs, cordon and drain.
import assert from "node:assert/strict";
import { eventually, podTemplate, workload } from "./session.mjs";

const CAUSE = "kubernetes.io/change-cause";

/** @param {import("./session.mjs").Session} session */
export async function rollouts({ dialog, step, screenshot, sees, show, button, confirm, api, path }) {
  for (const plural of ["deployments", "statefulsets", "daemonsets"]) {
    await step(`rollback-${plural}`, async () => {
      const url = path(`${plural}/${plural}`, "apps");
      const settled = () =>
        eventually(async () => {
          const object = await api("GET", url);
          assert.equal(object.status.observedGeneration, object.metadata.generation);
          return object;
        });
      const first = await api("POST", path(plural, "apps"), { ...workload(plural, "sleep 1001"), metadata: { name: plural, annotations: { [CAUSE]: "first" } } });
      await settled();
      await show(`${plural}.v1.apps`, plural);
      await button("Roll back").click();
      await sees("There is no earlier revision.");
      await confirm("Cancel");
      await button("Restart").click();
      await confirm("Restart");
      await sees("The restart was requested.");
      assert((await settled()).spec.template.metadata.annotations["kubectl.kubernetes.io/restartedAt"]);
      await api("PATCH", url, { metadata: { annotations: { [CAUSE]: "third" } }, spec: { template: podTemplate(plural, "sleep 1003") } });
      await settled();

      await button("Roll back").click();
      await dialog.locator("del", { hasText: "sleep 1003" }).waitFor();
      assert(await dialog.getByLabel("Revision 2").isChecked());
      await api("PATCH", url, { spec: { minReadySeconds: 1 } });
      await confirm("Roll back");
      await sees("has changed meanwhile");
      await confirm("Cancel");
      await settled();

      await button("Roll back").click();
      await dialog.getByLabel("Revision 1").check();
      await dialog.locator("del", { hasText: "restartedAt" }).waitFor();
      await screenshot(`revisions-${plural}`);
      await confirm("Roll back");
      await sees("that of revision 1 again");
      const { metadata, spec } = await settled();
      assert.deepEqual(spec.template, first.spec.template);
      if (plural === "deployments") assert.deepEqual(metadata.annotations, { [CAUSE]: "first", "deployment.kubernetes.io/revision": "4" });
      await api("DELETE", url);
    });
  }
}

/** @param {import("./session.mjs").Session} session */
export async function scaling({ page, step, sees, show, button, confirm, api, path }) {
  const url = path("deployments/scaled", "apps");
  const spec = async () => (await api("GET", url)).spec;
  await step("quick-clicks", async () => {
    await api("POST", path("deployments", "apps"), workload("scaled", "sleep 1000", { replicas: 0, paused: true }));
    await show("deployments.v1.apps", "scaled");
    await button("One replica more").click({ clickCount: 5 });
    await button("One replica fewer").click();
    await eventually(async () => assert.equal((await spec()).replicas, 4));
  });
  await step("resume", async () => {
    await sees("Paused: changes");
    await button("Resume").click();
    await button("Resume").waitFor({ state: "detached" });
    assert.deepEqual([(await spec()).paused, (await spec()).replicas], [undefined, 4]);
  });
  await step("success-after-error", async () => {
    await page.route("**/scale?*", (route) => route.fulfill({ status: 500, json: { message: "the disk is on fire" } }), { times: 1 });
    await button("One replica more").click();
    await sees("the disk is on fire");
    await button("Restart").click();
    await confirm("Restart");
    await sees("The restart was requested.");
    assert.equal(await page.getByText("the disk is on fire").count(), 0);
  });
  await api("DELETE", url);
}

/** @param {import("./session.mjs").Session} session */
export async function cronJobs({ page, step, sees, show, tab, button, confirm, api, path }) {
  await step("cronjob", async () => {
    const jobTemplate = { spec: { template: podTemplate("report", "echo the report is done", { restartPolicy: "Never" }) } };
    const { metadata } = await api("POST", path("cronjobs", "batch"), { metadata: { name: "report" }, spec: { schedule: "0 0 29 2 *", jobTemplate } });
    await show("cronjobs.v1.batch", "report");
    for (const [name, next] of [["Suspend", "Resume"], ["Resume", "Suspend"]]) {
      await button(name).click();
      await button(next).waitFor();
      assert.equal((await api("GET", path("cronjobs/report", "batch"))).spec.suspend, name === "Suspend");
    }
    await button("Run now").click();
    await confirm("Run");
    await sees("Job report-manual-");
    const { items } = await api("GET", path("jobs", "batch"));
    assert.deepEqual(items.map((/** @type {any} */ job) => job.metadata.ownerReferences[0].uid), [metadata.uid]);
    await page.getByRole("link", { name: "CronJob report" }).click();
    await page.getByRole("row", { name: /report-manual-.* Complete/ }).waitFor();
    await tab("Logs").click();
    await sees("the report is done");
  });
}

/** @param {import("./session.mjs").Session} session */
export async function drain({ page, dialog, step, sees, open, show, button, confirm, api, path, namespace }) {
  const [{ metadata: { name: node } }] = (await api("GET", "/api/v1/nodes")).items;
  const isCordoned = async () => Boolean((await api("GET", `/api/v1/nodes/${node}`)).spec.unschedulable);
  /** @param {string} state @param {string} name */
  const listed = (state, name) => dialog.getByText(`${state} ${namespace}/${name}`).waitFor();
  /** @returns {Promise<string[]>} */
  const appsOnNode = async () =>
    (await api("GET", `${path("pods")}?fieldSelector=spec.nodeName=${node}`)).items.map((/** @type {any} */ pod) => pod.metadata.labels.app).sort();
  const examples = (await api("GET", "/api/v1/namespaces/default/pods?labelSelector=app=hello")).items;
  await step("cordon", async () => {
    await api("POST", path("daemonsets", "apps"), workload("agent", "sleep 1000"));
    await api("POST", path("deployments", "apps"), workload("guarded", "sleep 1000"));
    await api("POST", path("deployments", "apps"), workload("cache", "", { template: podTemplate("cache", "sleep 1000", { volumes: [{ name: "data", emptyDir: {} }] }) }));
    await api("POST", path("poddisruptionbudgets", "policy"), { metadata: { name: "budget" }, spec: { minAvailable: 1, selector: { matchLabels: { app: "guarded" } } } });
    await eventually(async () => assert.equal((await api("GET", path("poddisruptionbudgets/budget", "policy"))).status.currentHealthy, 1));
    await eventually(async () => assert.deepEqual((await appsOnNode()).filter((app) => app !== "report"), ["agent", "cache", "guarded"]));
    await show("nodes.v1.", node, "about", "-");
    await button("Cordon").click();
    await sees("Cordoned: no new pods");
    assert(await isCordoned());
    // The second half of a double click comes when the button already says "Cordon".
    await button("Uncordon").click();
    await button("Cordon").waitFor();
    await button("Cordon").click({ force: true, clickCount: 2 });
    await button("Cordon").click({ trial: true });
    assert(!(await isCordoned()));
  });
  await step("drain-blocked", async () => {
    await button("Drain").click();
    await listed("To evict", "guarded");
    assert(!(await isCordoned()));
    await confirm("Drain");
    await listed("Blocked", "guarded");
    await sees("disruption budget");
    await listed("Skipped", "agent");
    await listed("Stays", "cache");
    await dialog.getByText("Gone default/page").first().waitFor();
    assert.deepEqual(await appsOnNode(), ["agent", "cache", "guarded"]);
  });
  await step("drain-incomplete", async () => {
    await page.keyboard.press("Escape");
    await confirm("Stop");
    await sees("The drain was stopped");
    await confirm("Close");
    await button("Drain").click();
    await confirm("Drain");
    await listed("Blocked", "guarded");
    await api("DELETE", path("poddisruptionbudgets/budget", "policy"));
    await sees("is cordoned, but not drained: 2 pods remain.");
    await sees("Stays default/hello-http No controller would replace it.");
    assert.deepEqual(await appsOnNode(), ["agent", "cache"]);
  });
  await step("drained", async () => {
    await confirm("Close");
    await button("Drain").click();
    for (const option of ["no controller", "emptyDir"]) await dialog.getByLabel(option).check();
    await confirm("Drain");
    await sees(`Node ${node} is drained.`);
    assert.deepEqual(await appsOnNode(), ["agent"]);
    assert(await isCordoned());
  });
  await step("uncordon", async () => {
    await confirm("Close");
    await open("Overview");
    await sees(`kubectl uncordon ${node}`);
    await page.goBack();
    await button("Uncordon").click();
    await sees("Accepts new pods");
    // The next session needs the example again.
    for (const { metadata: { name, labels }, spec } of examples) await api("POST", "/api/v1/namespaces/default/pods", { metadata: { name, labels }, spec });
    await eventually(async () => assert.equal((await api("GET", "/apis/apps/v1/namespaces/default/deployments/page")).status.readyReplicas, 2));
  });
}

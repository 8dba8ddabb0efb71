// What a user with few permissions is offered. This needs a server that checks the tokens of service accounts.
import assert from "node:assert/strict";
import { eventually, openSession, workload } from "./session.mjs";

/** @param {import("./session.mjs").Session} admin */
export async function permissions({ browser, cluster, screen, api, path, namespace }) {
  const rules = [
    { apiGroups: ["apps"], resources: ["deployments"], verbs: ["get", "list", "watch"] },
    { apiGroups: ["apps"], resources: ["deployments/scale"], resourceNames: ["viewed"], verbs: ["patch"] },
    { apiGroups: [""], resources: ["pods"], verbs: ["get", "list", "watch"] },
    { apiGroups: [""], resources: ["configmaps"], verbs: ["get"] },
  ];
  const rbac = "rbac.authorization.k8s.io";
  const metadata = { name: "viewer" };
  await api("POST", path("serviceaccounts"), { metadata });
  await api("POST", path("roles", rbac), { metadata, rules });
  const subjects = [{ kind: "ServiceAccount", namespace, ...metadata }];
  await api("POST", path("rolebindings", rbac), { metadata, subjects, roleRef: { apiGroup: rbac, kind: "Role", ...metadata } });
  await api("POST", path("deployments", "apps"), workload("viewed", "sleep 1000"));
  const { status } = await api("POST", path("serviceaccounts/viewer/token"), { spec: {} });

  const { context, page, step, sees, open, show, link, tab, button, confirm } = await openSession(browser, cluster, screen);
  let reviews = 0;
  const isReview = (/** @type {import("playwright-core").Request} */ request) => Number(request.url().endsWith("/selfsubjectaccessreviews"));
  page.on("request", (request) => (reviews += isReview(request)));
  for (const event of /** @type {const} */ (["requestfinished", "requestfailed"])) page.on(/** @type {"requestfailed"} */ (event), (request) => (reviews -= isReview(request)));
  /** @param {string[]} buttons @param {string[]} tabs */
  const offers = async (buttons, tabs) => {
    await eventually(() => assert.equal(reviews, 0));
    await page.evaluate(() => new Promise((resolve) => requestAnimationFrame(() => requestAnimationFrame(resolve))));
    assert.deepEqual(await page.locator("main button:not(section *)").allTextContents(), buttons);
    assert.deepEqual(await page.getByRole("tab").allTextContents(), tabs);
  };
  await step("viewer-deployment", async () => {
    await page.goto(`${cluster.relay.url.href}#token=${status.token}`);
    await sees(/pods is forbidden/);
    await page.getByLabel("Namespace").fill(namespace);
    await page.keyboard.press("Enter");
    await open("Deployment");
    await link("viewed").click();
    await button("One replica more").waitFor();
    await page.getByRole("row", { name: /viewed-/ }).waitFor();
    await offers(["−", "+"], ["About", "YAML"]);
    assert.deepEqual(await page.locator("nav a").allTextContents(), ["Overview", "Pod", "Deployment"]);
  });
  await step("viewer-pod", async () => {
    await page.getByRole("link", { name: /^viewed-/ }).click();
    await sees("sampan/toolbox");
    await offers([], ["About", "YAML"]);
    await tab("YAML").click();
    await page.getByLabel("YAML").waitFor();
    await offers([], ["About", "YAML"]);
    assert(!(await page.getByLabel("YAML").isEditable()));
  });
  await step("viewer-without-watch", async () => {
    await show("configmaps.v1.", "kube-root-ca.crt", "about", namespace);
    await sees("Data");
    await sees(/Live updates are interrupted.*cannot watch/);
  });
  await step("viewer-scales", async () => {
    await show("deployments.v1.apps", "viewed", "about", namespace);
    await button("One replica fewer").click();
    await confirm("Scale to 0");
    await eventually(async () => assert.equal((await api("GET", path("deployments/viewed", "apps"))).spec.replicas, 0));
  });
  await step("token-ends", async () => {
    await api("DELETE", path("serviceaccounts/viewer"));
    await eventually(async () => {
      await page.reload();
      await page.getByText("The token is wrong, or has expired").waitFor({ timeout: 5000 });
    });
    await button("Sign in").waitFor();
  });
  await context.close();
}

// Looking at the cluster: the overview, pods, charts, links and a shell.
import assert from "node:assert/strict";
import { eventually } from "./session.mjs";

/** @param {import("./session.mjs").Session} session */
export async function views({ page, step, sees, open, show, link, tab, api, path }) {
  await step("overview", async () => {
    await sees("Nodes");
    await sees(/CPU .* of /);
    assert(!page.url().includes("token"), "the token stays in no address");
  });
  await step("cluster-name", async () => {
    const { name } = await api("GET", "/ui/cluster");
    const shown = page.locator("[data-cluster]");
    assert.equal(await shown.textContent(), name);
    assert.equal(await page.title(), `${name} · sampan`);
    await page.evaluate(() => scrollTo(0, document.body.scrollHeight));
    const { y = -1, width = 0 } = (await shown.boundingBox()) ?? {};
    assert(y >= 0 && width > 80, "the name stays in view");
  });
  await step("pods", async () => {
    await open("Pod");
    await sees("hello-http");
    await sees("Completed");
  });
  await step("pod", async () => {
    await link("hello-http").click();
    for (const text of ["sampan/hello-http", "8080/TCP, http", "cpu 50m, memory 8Mi", "cpu 500m, memory 64Mi", "POD_NAME from metadata.name"]) await sees(text);
    await sees("GREETING from ConfigMap hello, key greeting");
    await sees("/etc/config from config, read-only");
    await page.locator("section", { hasText: "Volumes" }).getByRole("link", { name: "ConfigMap hello" }).waitFor();
  });
  await step("shell", async () => {
    await tab("Shell").click();
    const shell = page.locator("[data-shell] .xterm-rows");
    await shell.getByText("#").first().waitFor();
    await page.keyboard.type("echo 6x7 | sed s/6x7/forty-two/\n");
    await shell.getByText(/^forty-two/).first().waitFor();
  });
  await step("shell-interrupted", async () => {
    const shell = page.locator("[data-shell] .xterm-rows");
    await page.keyboard.type("cd /tmp; f() { local kept=local; echo be''gun >&2; while :; do sleep 1000; done; }; kept=global; once=1 f >/dev/null\nkept=pasted\n");
    await shell.getByText("begun").first().waitFor();
    await page.keyboard.press("Control+C");
    await shell.getByText("/tmp #").first().waitFor();
    await page.keyboard.type('echo "$? $kept [$once]"\n');
    await shell.getByText("130 global []").first().waitFor();
  });
  await step("shell-outlives-other-tabs", async () => {
    await tab("Logs").click();
    await page.locator("[data-shell]").waitFor({ state: "hidden" });
    await tab("Shell").click();
    await eventually(async () => assert(await page.evaluate(() => document.activeElement?.closest("[data-shell]") !== null)));
    await page.keyboard.type('echo "still $kept"\n');
    await page.locator("[data-shell] .xterm-rows").getByText("still global").first().waitFor();
  });
  await step("charts", async () => {
    await open("Overview");
    for (const name of ["CPU usage", "Memory usage"]) {
      const line = page.getByRole("img", { name }).locator("polyline").last();
      await eventually(async () => assert.match((await line.getAttribute("points")) ?? "", /^[\d.]+,[\d.]+( [\d.]+,[\d.]+)+$/));
    }
    await sees(/Memory [\d.]+ [KMG]iB\s*peak/);
    await show("deployments.v1.apps", "page", "about", "default");
    await page.getByRole("img", { name: "Memory usage" }).waitFor();
    await page.getByRole("row", { name: /^page-/ }).first().waitFor();
    const service = page.locator("section", { has: page.getByRole("link", { name: "Service page" }) });
    await service.getByRole("link", { name: /^http:.*:8080/ }).waitFor();
  });
  await step("secret-reference", async () => {
    await show("pods.v1.", "hello", "about", "default");
    await sees("PASSWORD from Secret hello, key password");
    assert(!(await page.content()).includes("under-the-deck"));
  });
  await step("service-link", async () => {
    const { spec } = await api("GET", "/api/v1/namespaces/default/services/page");
    await open("Service");
    const [application] = await Promise.all([page.context().waitForEvent("page"), link(`http://${spec.clusterIP}:8080/`).click()]);
    await application.getByText("Hello from behind a Service").waitFor();
    assert.equal(await application.evaluate(() => opener), null);
    await application.close();
  });
  await step("ingress-port", async () => {
    // The node has other ports than 80 and 443, and the link must lead to the one that it serves.
    const ingresses = "/apis/networking.k8s.io/v1/namespaces/default/ingresses";
    const backend = { service: { name: "page", port: { number: 8080 } } };
    await api("POST", ingresses, { metadata: { name: "door" }, spec: { rules: [{ http: { paths: [{ path: "/door", pathType: "Prefix", backend }] } }] } });
    await show("ingresses.v1.networking.k8s.io", "door", "about", "default");
    const door = page.getByRole("link", { name: /:\d+\/door$/ });
    await eventually(async () => assert((await page.request.get((await door.getAttribute("href")) ?? "")).ok()));
    const [application] = await Promise.all([page.context().waitForEvent("page"), door.click()]);
    await application.getByText("Hello from behind a Service").waitFor();
    await application.close();
    await api("DELETE", `${ingresses}/door`);
  });
  await step("ingress-link", async () => {
    const http = { paths: [{ path: "/cart", pathType: "Prefix", backend: { service: { name: "cart", port: { number: 80 } } } }] };
    const rules = ["shop.example", "plain.example", "*.wild.example"].map((host) => ({ host, http }));
    // No node opens a port for another controller's class.
    const spec = { ingressClassName: "other", rules, tls: [{ hosts: ["shop.example"] }] };
    await api("POST", path("ingresses", "networking.k8s.io"), { metadata: { name: "shop" }, spec });
    await open("Ingress");
    await link("shop").click();
    await tab("About").waitFor();
    for (const url of ["https://shop.example/cart", "http://plain.example/cart"]) assert.equal(await link(url).getAttribute("href"), url);
    await sees("*.wild.example/cart");
    assert.equal(await page.getByRole("link", { name: "wild.example" }).count(), 0);
  });
}

// What people do with the page, in a real browser:  node test.mjs ADDRESS [TOKEN]
// The cluster has examples/hello. ADDRESS is what `sampan dashboard` prints, or the page at a server's own port, where
// TOKEN signs in. SCREENSHOTS names a folder for pictures, CHROMIUM the browser.
import assert from "node:assert/strict";
import { chromium } from "playwright-core";

const [address, token] = process.argv.slice(2);
const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium",
  args: [
    "--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
    "--disable-component-update", "--disable-sync", ...(process.getuid() === 0 ? ["--no-sandbox"] : []),
  ],
});
const screens = { wide: { width: 1280, height: 800 }, phone: { width: 390, height: 780 } };

for (const [screen, viewport] of Object.entries(screens)) {
  const context = await browser.newContext({ viewport, ignoreHTTPSErrors: true });
  const page = await context.newPage();
  page.setDefaultTimeout(60_000);
  const complaints = [];
  page.on("console", (message) => /Content Security Policy/.test(message.text()) && complaints.push(message.text()));
  page.on("pageerror", (error) => complaints.push(String(error)));
  page.on("dialog", (dialog) => complaints.push(`a dialog: ${dialog.message()}`));
  const step = async (name, act) => {
    try {
      await act();
    } catch (error) {
      if (process.env.SCREENSHOTS) await page.screenshot({ path: `${process.env.SCREENSHOTS}/${screen}-failed.png` });
      console.error(`FAILED  ${screen}: ${name}`);
      throw error;
    }
    if (process.env.SCREENSHOTS) await page.screenshot({ path: `${process.env.SCREENSHOTS}/${screen}-${name}.png` });
    console.log(`ok      ${screen}: ${name}`);
  };
  const sees = (text) => page.getByText(text).first().waitFor();
  const open = async (kind) => {
    if (screen === "phone") await page.getByLabel("Menu", { exact: true }).click();
    await page.getByRole("navigation").getByRole("link", { name: kind, exact: true }).click();
  };

  await step("sign-in", async () => {
    await page.goto(address);
    if (!token) return;
    await page.getByLabel("Token").fill("wrong");
    await page.getByRole("button", { name: "Sign in" }).click();
    await sees("Unauthorized");
    await page.getByLabel("Token").fill(token);
    await page.getByRole("button", { name: "Sign in" }).click();
  });
  await step("overview", async () => {
    await sees("Nodes");
    await sees(/CPU .* of /);
    assert(!page.url().includes("token"), "the token stays in no address");
  });
  await step("pods", async () => {
    await open("Pod");
    await sees("hello-http");
    await sees("Completed");
    const wider = await page.evaluate(() => document.documentElement.scrollWidth > innerWidth);
    assert(!wider, "the page fits the screen");
  });
  await step("pod", async () => {
    await page.getByRole("link", { name: "hello-http", exact: true }).click();
    await sees("sampan/hello-http");
  });
  await step("shell", async () => {
    await page.getByRole("tab", { name: "Shell" }).click();
    const shell = page.locator("[data-shell] .xterm-rows");
    await shell.getByText("#").first().waitFor();
    await page.keyboard.type("echo 6x7 | sed s/6x7/forty-two/\n");
    await shell.getByText(/^forty-two/).first().waitFor();
  });
  await step("logs", async () => {
    await open("Pod");
    await page.getByRole("link", { name: "hello", exact: true }).click();
    await page.getByRole("tab", { name: "Logs" }).click();
    await page.locator("[data-logs]").getByText("Ahoy").waitFor();
  });
  await step("yaml", async () => {
    await open("Deployment");
    await page.getByRole("link", { name: "page", exact: true }).click();
    await page.getByRole("tab", { name: "YAML" }).click();
    const text = page.getByLabel("YAML");
    await page.waitForFunction(() => document.querySelector("textarea")?.value.includes("kind: Deployment"));
    const before = await text.inputValue();
    assert(!before.includes("managedFields"));
    await text.fill(before.replace(/replicas: \d+/, "replicas: -1"));
    await page.getByRole("button", { name: "Save" }).click();
    await sees(/must be greater than or equal to 0/);
    await text.fill(before.replace(/replicas: \d+/, "replicas: 3"));
    await page.getByRole("button", { name: "Save" }).click();
    await sees("Saved.");
  });
  await step("markup", async () => {
    if (screen === "phone") await page.getByLabel("Menu", { exact: true }).click();
    await page.getByRole("navigation").getByRole("link", { name: "Apply YAML" }).click();
    const markup = "<img src=x onerror=alert(1)><b>bold</b>";
    await page.getByLabel("YAML").fill(
      `apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: markup\n  namespace: default\n  annotations: {a: b}\ndata:\n  "k": "${markup}"\n`,
    );
    await page.getByRole("button", { name: "Apply" }).click();
    await sees(/ConfigMap markup (created|configured)/);
    await open("ConfigMap");
    await page.getByRole("link", { name: "markup", exact: true }).click();
    await page.getByText("k", { exact: true }).click();
    await sees(markup);
  });
  await step("deleted", async () => {
    await page.getByRole("button", { name: "Delete" }).click();
    await page.getByRole("dialog").getByRole("button", { name: "Delete" }).click();
    await page.getByRole("link", { name: "markup", exact: true }).waitFor({ state: "detached" });
  });
  const apply = async (yaml, outcome) => {
    await open("Apply YAML");
    await page.getByLabel("YAML").fill(yaml);
    await page.getByRole("button", { name: "Apply" }).click();
    await sees(outcome);
  };
  await step("failed", async () => {
    const container = "{name: c, image: 'none:1', imagePullPolicy: Never}";
    const spec = `{selector: {matchLabels: {app: typo}}, template: {metadata: {labels: {app: typo}}, spec: {containers: [${container}]}}}`;
    await apply(`apiVersion: apps/v1\nkind: Deployment\nmetadata:\n  name: typo\n  namespace: default\nspec: ${spec}\n`, /Deployment typo (created|configured)/);
    await open("Deployment");
    await page.getByRole("row", { name: /typo Failed .*ErrImageNeverPull/ }).waitFor();
  });
  await step("kept", async () => {
    const reason = "No manifest names this claim any more.";
    const marks = `  labels: {sampan.dev/kept: "true"}\n  annotations: {sampan.dev/kept-reason: ${reason}}`;
    const spec = "{accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}";
    await apply(`apiVersion: v1\nkind: PersistentVolumeClaim\nmetadata:\n  name: old\n  namespace: default\n${marks}\nspec: ${spec}\n`, /Claim old (created|configured)/);
    await open("PersistentVolumeClaim");
    await sees(`Kept ${reason}`);
    await page.getByRole("link", { name: "old", exact: true }).click();
    await page.getByRole("tab", { name: "About" }).waitFor();
    await sees(`Kept ${reason}`);
    await open("Overview");
    await page.getByRole("link", { name: "PersistentVolumeClaim old", exact: true }).first().waitFor();
    await sees("Deployment typo");
  });
  assert.deepEqual(complaints, []);
  await context.close();
}
await browser.close();
console.log("all is well");

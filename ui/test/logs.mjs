// The logs of a pod and of a workload.
import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { eventually, podTemplate, workload } from "./session.mjs";

/** More than the browser's six connections. */
const REPLICAS = 7;

/** @param {import("./session.mjs").Session} session */
export async function logs({ page, cluster: { relay }, step, sees, show, button, api, path }) {
  const box = page.locator("[data-logs]");
  const lines = () => box.locator("div").allTextContents();
  /** The numbers that each pod has printed. */
  const ticks = async () => {
    /** @type {Record<string, number[]>} */
    const byPod = {};
    for (const [, pod, number] of (await lines()).join("\n").matchAll(/^(\S+) <b>tick<\/b> (\d+)$/gm)) (byPod[pod] ??= []).push(Number(number));
    return byPod;
  };
  await step("pod-logs", async () => {
    await show("pods.v1.", "hello", "logs", "default");
    await box.getByText("Ahoy from hello").waitFor();
    await sees("(end)");
  });
  await step("log-colours", async () => {
    const script = String.raw`printf '\033[1;31merror\033[0m: \033[2K\033]0;title\007<i>plain</i> \033[38;5;46mgreen\n\033[44mstill\033[m\n'`;
    await api("POST", path("pods"), { metadata: { name: "painter" }, spec: podTemplate("painter", script, { restartPolicy: "Never" }).spec });
    await show("pods.v1.", "painter", "logs");
    await eventually(async () => assert.deepEqual(await lines(), ["error: <i>plain</i> green", "still"]));
    const colourOf = (/** @type {string} */ text) => box.getByText(text, { exact: true }).evaluate((span) => getComputedStyle(span).color);
    assert.deepEqual([await colourOf("error"), await colourOf("green")], ["rgb(248, 113, 113)", "rgb(0, 255, 0)"]);
  });
  await step("log-times", async () => {
    await page.getByLabel("Times").check();
    await page.getByLabel("Search").fill("error: <i>");
    await eventually(async () => assert.match((await lines()).join("\n"), /^\d{4}-\d\d-\d\d [\d:]{8}\.\d{3} error: <i>plain<\/i> green$/));
    const printed = Date.parse((await lines())[0].slice(0, 23));
    assert(Math.abs(Date.now() - printed) < 300_000, "the time is local, and that of the line");
    await api("DELETE", path("pods/painter"));
  });
  await step("long-log", async () => {
    await api("POST", path("pods"), { metadata: { name: "counter" }, spec: podTemplate("counter", "seq 6000", { restartPolicy: "Never" }).spec });
    await show("pods.v1.", "counter", "logs");
    await sees("These are the last 5,000 lines");
    await eventually(async () => assert.deepEqual(await lines().then((all) => [all.length, all[0], all.at(-1)]), [5000, "1001", "6000"]));
    await api("DELETE", path("pods/counter"));
  });
  await step("newest-crash", async () => {
    const { spec } = podTemplate("crasher", "echo x >>/runs/count; echo run $(wc -l </runs/count); sleep 3; exit 1", { volumes: [{ name: "runs", emptyDir: {} }] });
    Object.assign(spec.containers[0], { volumeMounts: [{ name: "runs", mountPath: "/runs" }] });
    await api("POST", path("pods"), { metadata: { name: "crasher" }, spec });
    await show("pods.v1.", "crasher", "logs");
    await page.getByLabel("Before the last restart").check();
    // The pause before the fourth run is long enough to see the third crash.
    await eventually(async () => {
      const [{ restartCount, state }] = (await api("GET", path("pods/crasher"))).status.containerStatuses;
      assert(restartCount >= 2 && state.waiting);
      assert.equal((await lines()).at(-1), `run ${restartCount + 1}`);
    });
  });
  await step("shell-in-crashed-pod", async () => {
    await page.getByRole("tab", { name: "Shell" }).click();
    await sees("main does not run");
    await api("DELETE", path("pods/crasher"));
  });
  await step("workload-logs", async () => {
    const script = 'i=0; while true; do echo "<b>tick</b> $i"; i=$((i+1)); sleep 1; done';
    await api("POST", path("deployments", "apps"), workload("ticker", script, { replicas: REPLICAS - 1 }));
    await show("deployments.v1.apps", "ticker", "logs");
    await eventually(async () => assert.equal(Object.keys(await ticks()).length, REPLICAS - 1));
    await button("One replica more").click();
    await eventually(async () => assert.equal(Object.keys(await ticks()).length, REPLICAS));
  });
  await step("logs-resume", async () => {
    const before = await ticks();
    relay.interrupt();
    await page.getByRole("alert").waitFor();
    relay.resume();
    await eventually(async () => Object.entries(await ticks()).forEach(([pod, numbers]) => assert(numbers.length > before[pod].length + 4)));
    for (const numbers of Object.values(await ticks())) assert.deepEqual(numbers, [...numbers.keys()], "no line is lost or repeated");
    await page.getByRole("alert").waitFor({ state: "detached" });
  });
  await step("logs-download", async () => {
    const [download] = await Promise.all([page.waitForEvent("download"), button("Download").click()]);
    assert.equal(download.suggestedFilename(), "ticker.log");
    const text = await readFile(await download.path(), "utf8");
    assert.equal(text.match(/^==> ticker-\S+\/main <==\n\S+Z <b>tick<\/b> 0$/gm)?.length, REPLICAS);
    await page.getByLabel("Pod").selectOption({ index: 1 });
    await page.getByLabel("Search").fill("</B> 0");
    await eventually(async () => assert.deepEqual(await lines(), ["<b>tick</b> 0"]));
    await api("DELETE", path("deployments/ticker", "apps"));
  });
}

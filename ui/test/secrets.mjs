// A Secret's values stay out of the page until they are asked for, and no mask is ever stored.
import assert from "node:assert/strict";
import { eventually } from "./session.mjs";

const LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration";
const PLAIN = { password: "under-the-deck", long: "barnacle".repeat(30), theirs: "rigging", mine: "halyard" };

/** @param {import("./session.mjs").Session} session */
export async function secrets({ page, dialog, step, screenshot, sees, open, show, tab, button, confirm, api, path, namespace }) {
  const field = page.getByLabel("YAML");
  const stored = () => api("GET", path("secrets/login"));
  /** @param {string} text */
  const isHidden = async (text = "") => {
    const shown = (await page.content()) + text;
    for (const value of Object.values(PLAIN)) assert(!shown.includes(value) && !shown.includes(btoa(value)), `${value} is in the page`);
  };
  /** @param {string | RegExp} from @param {string} to */
  const review = async (from, to) => {
    await field.fill((await field.inputValue()).replace(from, to));
    await button("Review changes").click();
  };
  const stringData = { password: PLAIN.password, long: PLAIN.long };
  const before = await api("POST", path("secrets"), { metadata: { name: "login", annotations: { [LAST_APPLIED]: `${JSON.stringify({ stringData })}\n` } }, stringData });
  let masked = "";
  await step("secret-masked", async () => {
    await show("secrets.v1.", "login", "yaml");
    await eventually(async () => assert.match((masked = await field.inputValue()), /password: •+/));
    await isHidden(masked);
    await page.getByLabel("Show values").check();
    await eventually(async () => assert((await field.inputValue()).includes(`password: ${PLAIN.password}`)));
    await tab("About").click();
    await field.waitFor({ state: "detached" });
    await tab("YAML").click();
    await eventually(async () => assert.equal(await field.inputValue(), masked));
  });
  await step("secret-edited-behind-masks", async () => {
    await field.fill(masked.replace("\nstringData:", `\nstringData:\n  mine: ${PLAIN.mine}`));
    await api("PATCH", path("secrets/login"), { stringData: { theirs: PLAIN.theirs } });
    await button("Review changes").click();
    await dialog.locator("ins", { hasText: /mine: •/ }).waitFor();
    await dialog.locator("ins", { hasText: /theirs: •/ }).waitFor();
    await isHidden();
    await screenshot("secret-diff");
    await confirm("Save");
    await sees("Saved.");
    await isHidden(await field.inputValue());
    const { data, metadata } = await stored();
    assert.deepEqual(data, { ...before.data, theirs: btoa(PLAIN.theirs), mine: btoa(PLAIN.mine) });
    assert.deepEqual(metadata.annotations, before.metadata.annotations);
  });
  await step("password-typed-over-its-mask", async () => {
    for (const password of ["Summer2027ab", "0123", PLAIN.password]) {
      await review(/password: •.*/, `password: ${password}`);
      await confirm("Save");
      await dialog.waitFor({ state: "detached" });
      assert.equal(atob((await stored()).data.password), password);
    }
  });
  await step("secret-mask-refused", async () => {
    await review("password: •", "password: x•");
    await sees("has a mask");
    await open("Apply YAML");
    await button("Apply").waitFor();
    await field.fill(masked);
    await button("Apply").click();
    await sees("has a mask");
    assert.equal((await stored()).data.password, before.data.password);
  });
  await step("secret-applied", async () => {
    await field.fill(`apiVersion: v1\nkind: Secret\nmetadata: {name: login, namespace: ${namespace}}\nstringData: {added: new}\n`);
    await button("Apply").click();
    await dialog.locator("ins", { hasText: /added: •/ }).waitFor();
    await isHidden();
    await dialog.getByLabel("Show values").check();
    await dialog.locator("ins", { hasText: "added: new" }).waitFor();
    await confirm("Apply");
    await sees("Secret login configured");
  });
}

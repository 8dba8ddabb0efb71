// The module's entry point.
import { loadApplication } from "./application.js";
import { guarded } from "./errors.js";

async function runJob() {
  const application = await loadApplication();
  if (!application.run?.run) throw new TypeError("the main file must export `run`, an object with the function `run`");
  await application.run.run();
  if (process.exitCode) process.exit();
}

export const run = {
  // The bindings take an error with a payload for the function's failure, and trap on any other.
  run: guarded(runJob, () => Promise.reject({ payload: undefined })),
};

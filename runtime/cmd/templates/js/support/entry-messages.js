// The module's entry point.
import { loadApplication } from "./application.js";
import { guarded } from "./errors.js";

async function handleMessage(message) {
  const { handler } = await loadApplication();
  if (!handler?.handleMessage) throw new TypeError("the main file must export `handler`, an object with the function `handleMessage`");
  // The bindings have classes of their own, and `instanceof Uint8Array` holds only for a copy.
  await handler.handleMessage({ ...message, body: new Uint8Array(message.body) });
}

export const handler = {
  // The bindings take a string for the function's failure, and trap on an Error.
  handleMessage: guarded(handleMessage, (error) => Promise.reject(String(error))),
};

import { publish } from "wasmcloud:messaging/consumer@0.2.0";
import * as notes from "./notes.js";

export const handler = {
  async handleMessage({ body }) {
    if (!(body instanceof Uint8Array)) throw new TypeError("the body is no Uint8Array");
    if (new TextDecoder().decode(body) === "fail") notes.fail();
    publish({ subject: "my-app/greetings", body: await notes.process(body) });
  },
};

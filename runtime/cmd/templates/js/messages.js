import { publish } from "wasmcloud:messaging/consumer@0.2.0";

export const handler = {
  // Handles each message, in a new instance. After an exception, the message is delivered again.
  async handleMessage({ subject, body }) {
    console.log(`received ${body.length} bytes on ${subject}`);
    const text = `${process.env.GREETING ?? "Hi"} from JavaScript, ${new TextDecoder().decode(body)}`;
    publish({ subject: "{name}/greetings", body: new TextEncoder().encode(text) });
  },
};

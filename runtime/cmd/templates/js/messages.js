import { publish } from "sampan";

/** @type {import("sampan").Messages} */
export const messages = {
  // Handles each message of this topic filter. After an exception, the message is tried again.
  "{name}/names": async (message) => {
    console.log(`received ${message.payload.length} bytes on ${message.topic}`);
    await publish("{name}/greetings", `${process.env.GREETING ?? "Hi"} from JavaScript, ${message.text()}`);
  },
};

// This has the form of a script for sampan/js.
import { publish } from "sampan";
import * as notes from "./notes.js";
import page from "./page.html";
import topics from "./topics.json";

if (page !== "<h1>Zwölf</h1>\n") throw new Error(`the page is ${page}`);

export const messages = {
  [topics.names]: async (message) => {
    if (message.text() === "fail") notes.fail();
    await publish(topics.greetings, await notes.process(message.payload));
  },
};

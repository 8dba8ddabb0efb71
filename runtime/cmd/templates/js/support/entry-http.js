// The module's entry point.
import { handle } from "./server.js";

export const incomingHandler = { handle };

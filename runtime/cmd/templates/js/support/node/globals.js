// The globals of Node.js that the engine lacks. The bundle has Buffer only if a file uses that name.
import "node:process";

export { Buffer } from "node:buffer";

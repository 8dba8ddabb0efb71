// The build evaluates the files of this directory, and saves the engine's memory as the module. The application's files
// are evaluated only when an instance starts, so that their top level sees the pod's variables, the time and random numbers.
import "./errors.js";
import "./web/globals.js";
import { readContainer } from "./process.js";

let application;

// Returns the exports of the project's main file.
export function loadApplication() {
  if (!application) {
    readContainer();
    application = import("project:main");
  }
  return application;
}

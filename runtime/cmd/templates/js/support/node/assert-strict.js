// node:assert/strict.
export * from "node:assert";
export { strict as default, strictEqual as equal, notStrictEqual as notEqual } from "node:assert";
export { deepStrictEqual as deepEqual, notDeepStrictEqual as notDeepEqual } from "node:assert";

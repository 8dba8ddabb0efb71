const LETTERS = /\p{L}+/u;

export function fail() {
  throw new Error(`on ${"purpose".match(LETTERS)}`); // THE ERROR
}

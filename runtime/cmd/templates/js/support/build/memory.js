// jco's tools are WebAssembly modules, whose memory grows by 64 KiB at a time. Node.js collects garbage at almost each
// step, which would take most of a build's time. So this lets the memory grow once. Pages that stay unused cost nothing.
const RESERVE = 512 * 1024 * 1024;

const instantiate = WebAssembly.instantiate;

WebAssembly.instantiate = async (...args) => {
  const instance = await instantiate(...args);
  const exports = instance.exports ?? {};
  const isTool = Object.keys(exports).some((key) => /^local:(wasm-tools|spidermonkey-embedding-splicer)\//.test(key));
  if (isTool && exports.cabi_realloc) {
    const block = exports.cabi_realloc(0, 0, 1, RESERVE);
    // The tool's allocator keeps what this frees.
    exports.cabi_realloc(block, RESERVE, 1, 1);
  }
  return instance;
};

// node:path and node:path/posix.
import { createPath } from "@bytecodealliance/jco-std/wasi/0.2.x/node/24.x.x/path";

const path = createPath({ initialCwd: process.cwd, getEnvironment: () => Object.entries(process.env) });

export const { basename, delimiter, dirname, extname, format, isAbsolute, join, matchesGlob } = path;
export const { normalize, parse, posix, relative, resolve, sep, toNamespacedPath, win32 } = path;

export default path;

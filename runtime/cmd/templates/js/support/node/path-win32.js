// node:path/win32.
import { win32 as path } from "node:path";

export const { basename, delimiter, dirname, extname, format, isAbsolute, join, matchesGlob } = path;
export const { normalize, parse, posix, relative, resolve, sep, toNamespacedPath, win32 } = path;

export default path;

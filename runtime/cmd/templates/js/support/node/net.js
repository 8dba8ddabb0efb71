// node:net, for clients.
import { Socket, readArguments } from "./socket.js";

export { Socket };

export function connect(...values) {
  const [options, listener] = readArguments(values);
  return new Socket(options).connect(options, listener);
}

export const createConnection = connect;

export function createServer() {
  throw new Error("a project cannot listen for TCP connections: serve HTTP and WebSocket with `export default app`");
}

export const isIPv4 = (text) => /^((25[0-5]|(2[0-4]|1\d|[1-9])?\d)(\.(?!$)|$)){4}$/.test(text);
export const isIPv6 = (text) => /^[\da-f:.]+(%[\w.:-]+)?$/i.test(text) && URL.canParse(`http://[${String(text).split("%")[0]}]`);

export function isIP(text) {
  if (isIPv4(text)) return 4;
  return isIPv6(text) ? 6 : 0;
}

export default { Socket, connect, createConnection, createServer, isIP, isIPv4, isIPv6 };

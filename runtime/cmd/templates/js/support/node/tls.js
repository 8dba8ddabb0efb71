// node:tls, for clients.
import { createServer } from "./net.js";
import { SECURE, Socket, readArguments } from "./socket.js";

/** The engine cannot honour these options. To ignore one could accept a server that the program would refuse. */
const UNSUPPORTED = ["checkServerIdentity", "crl", "passphrase", "pfx", "pskCallback"];

const toPem = (value) => (value ? [value].flat().map((part) => Buffer.from(part.pem ?? part)).join("\n") : undefined);

export class TLSSocket extends Socket {
  encrypted = true;
  authorized = false;

  constructor(socket, options = {}) {
    super(options);
    const all = { ...options, ...options.secureContext };
    const unsupported = UNSUPPORTED.find((name) => all[name]) ?? (all.minVersion === "TLSv1.3" && "minVersion");
    if (unsupported) throw new TypeError(`the TLS option ${unsupported} is not supported`);
    const rejectUnauthorized = all.rejectUnauthorized !== false;
    this.servername = all.servername || all.host;
    this[SECURE]({
      servername: this.servername,
      ca: toPem(all.ca),
      cert: toPem(all.cert),
      key: toPem(all.key),
      alpn: all.ALPNProtocols?.[0],
      rejectUnauthorized,
    });
    this.once("secureConnect", () => (this.authorized = rejectUnauthorized));
    if (socket) this.connect({ ...options, socket });
  }
}

export function connect(...values) {
  const [options, listener] = readArguments(values);
  return new TLSSocket(undefined, options).connect(options, listener);
}

/** A connection reads the certificates anew. */
export const createSecureContext = (options) => ({ ...options });

export { createServer };

export default { TLSSocket, connect, createSecureContext, createServer };

// A TCP relay between the browser and the server, which a test interrupts as a restart of the server would.
import { once } from "node:events";
import { connect, createServer } from "node:net";

/** @param {URL} server */
export async function startRelay(server) {
  /** @type {Set<import("node:net").Socket>} */
  const clients = new Set();
  let isDown = false;
  let isSilent = false;
  const listener = createServer((client) => {
    if (isDown) return client.destroy();
    if (isSilent) return clients.add(client.on("error", () => {}));
    const upstream = connect(Number(server.port), server.hostname);
    clients.add(client);
    client.on("close", () => (clients.delete(client), upstream.destroy())).on("error", () => {});
    upstream.on("error", () => client.destroy());
    // A client that is still sending would otherwise wait for ever.
    upstream.on("close", () => client.destroySoon());
    client.pipe(upstream).pipe(client);
  });
  await once(listener.listen(0, "127.0.0.1").unref(), "listening");
  const url = new URL(server);
  url.host = `127.0.0.1:${/** @type {import("node:net").AddressInfo} */ (listener.address()).port}`;
  return {
    url,
    interrupt() {
      isDown = true;
      for (const client of clients) client.destroy();
    },
    /** Passes nothing on and closes nothing, as a machine without power. */
    silence() {
      isSilent = true;
      for (const client of clients) client.unpipe();
    },
    resume() {
      if (isSilent) for (const client of clients) client.destroy();
      isDown = isSilent = false;
    },
  };
}

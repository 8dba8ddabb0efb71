// WebSocket and node:net. native.ts has the server of /echo for Node.js, which lacks WebSocketPair.
import { AsyncLocalStorage } from "node:async_hooks";
import { once } from "node:events";
import net from "node:net";
import { text } from "node:stream/consumers";
import { Hono } from "hono";
import { talk } from "../talk";

const port = Number(process.env.PORT);
const REQUEST = "GET / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";

export default new Hono()
  .get("/echo", () => {
    const { 0: client, 1: server } = new WebSocketPair();
    server.addEventListener("message", ({ data }) => (data === "leave" ? server.close(4000, "as you wish") : server.send(data)));
    return new Response(null, { status: 101, webSocket: client });
  })
  .get("/client", async (c) => c.json(await talk(`ws://127.0.0.1:${c.req.query("port") ?? port}/sockets/echo`)))
  .get("/tcp", async (c) => {
    const events: unknown[] = [];
    const socket = net.connect(port, "127.0.0.1");
    for (const event of ["connect", "ready", "end", "close"]) socket.on(event, (...values) => events.push([event, ...values]));
    socket.write(REQUEST);
    let response = "";
    socket.setEncoding("utf8").on("data", (piece) => (response += piece));
    await once(socket, "close");
    return c.json([events, response.includes("Hello Hono!"), socket.bytesWritten, ["1.2.3.4", "::1", "1.2.3", "a"].map(net.isIP)]);
  })
  .get("/silence", async (c) => {
    const socket = net.connect({ port, host: "127.0.0.1", timeout: 50 });
    await once(socket, "timeout");
    socket.write(REQUEST);
    return c.text((await text(socket)).split("\r\n")[0]);
  })
  .get("/context", async (c) => {
    // Node.js gives these events the value of the request that has opened the socket, even while another one uses it.
    const storage = new AsyncLocalStorage();
    const socket = storage.run("opener", () => net.connect(port, "127.0.0.1"));
    const value = new Promise((resolve) => socket.once("data", () => resolve(storage.getStore() ?? "none")));
    storage.run("writer", () => socket.write(REQUEST));
    return c.text(String(await value));
  });

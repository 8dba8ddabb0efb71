// Runs the application in Node.js, as Hono's guide for that runtime does.
import { serve, upgradeWebSocket } from "@hono/node-server";
import { serveStatic } from "@hono/node-server/serve-static";
import { Hono } from "hono";
import { WebSocketServer } from "ws";
import app from "./app";

const server = new Hono();
server.use(serveStatic({ root: "./public" }));
server.get(
  "/sockets/echo",
  upgradeWebSocket(() => ({
    onMessage: ({ data }, socket) => (data === "leave" ? socket.close(4000, "as you wish") : socket.send(data as string)),
  })),
);
server.all("*", (c) => {
  // The adapter's own kind of request cannot be an argument of Node.js's `new Request`, as it is in some middleware.
  const { url, method, headers, body, signal } = c.req.raw;
  const init = { method, headers, body, signal, duplex: "half" };
  return app.fetch(new Request(url, init), process.env);
});

// The application is to use the Request and Response of Node.js.
serve({
  fetch: server.fetch,
  hostname: "127.0.0.1",
  port: Number(process.env.PORT),
  overrideGlobalObjects: false,
  websocket: { server: new WebSocketServer({ noServer: true }) },
});

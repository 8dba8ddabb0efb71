// One application for Node.js and for a pod, with what Hono's guides use. hono-scenario compares the responses.
import { env } from "hono/adapter";
import { Hono } from "hono";
import { logger } from "hono/logger";
import type { FC } from "hono/jsx";
import bodies from "./routes/bodies";
import client from "./routes/client";
import databases from "./routes/databases";
import middleware from "./routes/middleware";
import platform from "./routes/platform";
import sockets from "./routes/sockets";
import { placeOrder } from "./routes/orders";

type Bindings = { GREETING: string };

const greeting = process.env.GREETING ?? "the default";
const awaited = await new Promise<string>((resolve) => setTimeout(resolve, 1, "awaited"));

let visits = 0;
let ticks = 0;
setInterval(() => ticks++, 100);

const Page: FC<{ items: string[] }> = ({ items }) => (
  <ul>
    {items.map((item) => (
      <li>{item}</li>
    ))}
  </ul>
);

const app = new Hono<{ Bindings: Bindings }>();
app.use(logger());
app.get("/", (c) => c.text("Hello Hono!"));
app.get("/posts/:id", (c) => c.json({ id: c.req.param("id"), page: c.req.query("page"), tags: c.req.queries("tag") }));
app.delete("/posts/:id", (c) => c.body(null, 204));
app.get("/page", (c) => c.html(<Page items={["<one>", "zwölf"]} />));
app.get("/variables", (c) => c.json([greeting, process.env.GREETING, env<Bindings>(c).GREETING, c.env.GREETING, awaited]));
app.get("/visits", (c) => c.json(++visits));
app.get("/ticking", (c) => c.json(ticks > 0));
app.get("/broken", () => placeOrder(0));
app.route("/bodies", bodies);
app.route("/client", client);
app.route("/databases", databases);
app.route("/middleware", middleware);
app.route("/platform", platform);
app.route("/sockets", sockets);

export default app;

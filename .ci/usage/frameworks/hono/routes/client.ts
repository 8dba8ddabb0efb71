// Requests with `fetch`, which the application sends to itself.
import { Hono } from "hono";
import { proxy } from "hono/proxy";

// The same server under two origins.
const origin = `http://127.0.0.1:${process.env.PORT}`;
const otherOrigin = `http://localhost:${process.env.PORT}`;

async function outcome(path: string, init?: RequestInit) {
  try {
    const response = await fetch(origin + path, init);
    const { status, redirected, url } = response;
    return { status, redirected, path: new URL(url).pathname, body: await response.text() };
  } catch (error) {
    return { error: (error as Error).name };
  }
}

export default new Hono()
  .all("/target", async (c) => {
    const headers = ["authorization", "content-type", "x-note"].map((key) => c.req.header(key) ?? "none");
    return c.text([c.req.method, ...headers, await c.req.text()].join(" "));
  })
  .all("/length", (c) => c.json([c.req.header("content-length"), c.req.header("transfer-encoding")]))
  .all("/moved/:status", (c) => c.redirect("../target", Number(c.req.param("status")) as 301))
  .all("/away", (c) => c.redirect(`${otherOrigin}/client/target`))
  .all("/loop", (c) => c.redirect("loop"))
  .get("/slow", async (c) => c.json(await new Promise((resolve) => setTimeout(resolve, 3000, "late"))))
  .get("/call/*", async (c) => {
    const { method, body, redirect } = c.req.query();
    const headers = { authorization: "secret", "x-note": "kept" };
    const path = c.req.path.replace("/client/call", "");
    return c.json(await outcome(path, { method, body, headers, redirect: redirect as RequestRedirect }));
  })
  .get("/timeout", async (c) => c.json(await outcome("/client/slow", { signal: AbortSignal.timeout(100) })))
  .get("/aborted", async (c) => c.json(await outcome("/", { signal: AbortSignal.abort() })))
  .get("/clone", async (c) => {
    const response = await fetch(`${origin}/middleware/login`);
    const clone = response.clone();
    return c.json([await clone.text(), await response.text(), clone.headers.getSetCookie()]);
  })
  .get("/gzip", async (c) => {
    const response = await fetch(`${origin}/middleware/compress`, { headers: { "accept-encoding": "gzip" } });
    return c.json([(await response.text()).length]);
  })
  .get("/passed-on", () => fetch(`${origin}/middleware/compress`, { headers: { "accept-encoding": "gzip" } }))
  .get("/upload", async (c) => {
    const form = new FormData();
    form.append('say "hi"', "zwölf");
    form.append("file", new File([Uint8Array.from({ length: 70_000 }, (_, at) => at)], "größe.bin"));
    return c.json(await outcome("/bodies/form", { method: "POST", body: form }));
  })
  .all("/proxy/*", (c) => proxy(origin + c.req.path.replace("/client/proxy", ""), { raw: c.req.raw }));

// Hono's own middleware and helpers.
import { Hono } from "hono";
import { basicAuth } from "hono/basic-auth";
import { bearerAuth } from "hono/bearer-auth";
import { bodyLimit } from "hono/body-limit";
import { compress } from "hono/compress";
import { contextStorage, getContext, tryGetContext } from "hono/context-storage";
import { deleteCookie, getCookie, getSignedCookie, setCookie, setSignedCookie } from "hono/cookie";
import { cors } from "hono/cors";
import { csrf } from "hono/csrf";
import { etag } from "hono/etag";
import { HTTPException } from "hono/http-exception";
import { jwt, sign } from "hono/jwt";
import { prettyJSON } from "hono/pretty-json";
import { requestId } from "hono/request-id";
import { secureHeaders } from "hono/secure-headers";
import { timeout } from "hono/timeout";

const secret = process.env.SECRET ?? "the default";

const sleep = (milliseconds: number) => new Promise((resolve) => setTimeout(resolve, milliseconds));

export default new Hono()
  .get("/login", async (c) => {
    setCookie(c, "theme", "dark blue", { expires: new Date(Date.UTC(2000, 0, 1)), httpOnly: true });
    await setSignedCookie(c, "user", "ada", secret);
    deleteCookie(c, "old");
    // A header that is set afterwards makes Hono copy the response.
    c.res = c.text("Welcome");
    c.header("X-Late", "yes");
    return c.res;
  })
  .get("/cookies", async (c) => c.json([getCookie(c, "theme"), await getSignedCookie(c, secret, "user")]))
  .get("/token", async (c) => c.text(await sign({ sub: "ada" }, secret)))
  .get("/jwt", jwt({ secret, alg: "HS256" }), (c) => c.json(c.get("jwtPayload")))
  .get("/basic", basicAuth({ username: "ada", password: "zwölf" }), (c) => c.text("Welcome"))
  .get("/bearer", bearerAuth({ token: "opensesame" }), (c) => c.text("Welcome"))
  .all("/cors", cors({ origin: "https://example.com", maxAge: 600 }), (c) => c.text("Shared"))
  .post("/csrf", csrf(), (c) => c.text("Posted"))
  .get("/etag", etag(), (c) => c.text("Tagged"))
  .get("/secure", secureHeaders(), (c) => c.text("Secure"))
  .get("/compress", compress(), (c) => c.text("Long ".repeat(20_000)))
  .get("/pretty", prettyJSON(), (c) => c.json({ list: [1] }))
  .get("/id", requestId(), (c) => c.json(c.get("requestId").length))
  .post("/limit", bodyLimit({ maxSize: 10 }), async (c) => c.text(await c.req.text()))
  .get("/timeout", timeout(20), async (c) => c.json(await sleep(2000)))
  .get("/context", contextStorage(), async (c) => {
    await sleep(1);
    return c.text(getContext().req.path);
  })
  .get("/contexts/:delay", contextStorage(), async (c) => {
    const delay = Number(c.req.param("delay"));
    const isOwn = () => getContext().req.path === c.req.path;
    async function* generate() {
      await sleep(delay);
      yield isOwn();
    }
    const outcomes: unknown[] = [await sleep(delay).then(isOwn), await { then: (resolve: (value: boolean) => void) => resolve(isOwn()) }];
    for await (const outcome of generate()) outcomes.push(outcome, isOwn());
    for (const start of [setTimeout, setImmediate, queueMicrotask, process.nextTick]) {
      outcomes.push(await new Promise((resolve) => start(() => resolve(isOwn()))));
    }
    return c.json(outcomes.every(Boolean) && outcomes.length);
  })
  .get("/contexts", async (c) => {
    const origin = `http://127.0.0.1:${process.env.PORT}`;
    const request = async (delay: number) => (await fetch(`${origin}/middleware/contexts/${delay}`)).text();
    const responses = await Promise.all([40, 5, 30, 10, 20, 1].map(request));
    // This request has no context, although the others had theirs meanwhile.
    return c.json([responses, tryGetContext() === undefined]);
  })
  .get("/exception", () => {
    throw new HTTPException(418, { message: "No coffee" });
  });

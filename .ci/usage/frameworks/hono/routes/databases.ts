// The usual clients of PostgreSQL and Redis.
import { AsyncLocalStorage } from "node:async_hooks";
import { createHash } from "node:crypto";
import { Hono } from "hono";
import { Redis } from "ioredis";
import postgres from "postgres";

const { POSTGRES_PORT, REDIS_PORT, REDIS_TLS_PORT, DATABASE_CA: ca } = process.env;

const TLS: Record<string, object> = { verified: { ca }, "unknown-ca": {}, "other-name": { ca, servername: "example.com" } };

const openPostgres = (options: object) =>
  postgres({ host: "127.0.0.1", port: Number(POSTGRES_PORT), user: "postgres", password: "secret", ...options });

function openRedis(options: object) {
  const defaults = { host: "127.0.0.1", port: Number(REDIS_PORT), password: "secret", lazyConnect: true };
  // A failure also rejects the commands.
  return new Redis({ ...defaults, ...options }).on("error", () => {});
}

// All requests share these.
const sql = openPostgres({ max: 3 });
const redis = openRedis({});
const storage = new AsyncLocalStorage<number>();

// Node.js and the engine have different words for a refused certificate.
const describe = ({ code, message }: Error & { code?: string }) => ({ error: /certificate/i.test(message) ? "certificate" : (code ?? message) });
const digest = (bytes: Uint8Array) => createHash("sha1").update(bytes).digest("hex");
const large = () => Buffer.alloc(300_000, "zwölf");

export default new Hono()
  .get("/postgres/login", async (c) => {
    const { tls, ...options } = c.req.query();
    const own = openPostgres({ ssl: tls ? (TLS[tls] ?? tls) : false, ...options });
    const outcome = await own`SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()`.catch(describe);
    await own.end();
    return c.json(outcome);
  })
  .get("/postgres/values", async (c) => {
    const [row] = await sql`SELECT ${"zwölf"}::text AS text, ${42}::int AS number, ${new Date(0)}::timestamptz AS time,
      ${sql.json({ a: [1] })}::jsonb AS json, ${large()}::bytea AS bytes, NULL AS absent`;
    return c.json({ ...row, bytes: digest(row.bytes) });
  })
  .get("/postgres/transaction", async (c) => {
    const outcome = await sql.begin(async (sql) => {
      await sql`CREATE TEMPORARY TABLE notes (text text) ON COMMIT DROP`;
      await sql`INSERT INTO notes ${sql([{ text: "a" }, { text: "b" }])}`;
      return [await sql.savepoint((sql) => sql`SELECT 1 / 0`).catch(describe), await sql`SELECT * FROM notes`];
    });
    return c.json(outcome);
  })
  .get("/postgres/cursor", async (c) => {
    let sum = 0;
    for await (const rows of sql`SELECT generate_series(1, 5000) AS number`.cursor(500)) {
      for (const { number } of rows) sum += number;
    }
    return c.json(sum);
  })
  .get("/postgres/notification", async (c) => {
    const { promise, resolve } = Promise.withResolvers<string>();
    const channel = `notes_${process.env.PORT}`;
    const { unlisten } = await sql.listen(channel, resolve);
    await sql.notify(channel, "zwölf");
    const text = await promise;
    await unlisten();
    return c.text(text);
  })
  .get("/redis/login", async (c) => {
    const { tls, ...options } = c.req.query();
    const own = openRedis({ retryStrategy: null, ...(tls && { port: Number(REDIS_TLS_PORT), tls: TLS[tls] }), ...options });
    const failure = new Promise((resolve) => own.once("error", (error) => resolve(describe(error))));
    const outcome = await own.ping().catch(() => failure);
    own.disconnect();
    return c.json(outcome as object);
  })
  .get("/redis/values", async (c) => {
    await redis.set("bytes", large());
    const replies = await redis.multi().set("count", 1).incr("count").hset("note", { text: "zwölf" }).hgetall("note").del("note").exec();
    return c.json([replies, digest((await redis.getBuffer("bytes"))!), await redis.eval("return ARGV[1]", 0, "script")]);
  })
  .get("/redis/subscription", async (c) => {
    const subscriber = redis.duplicate();
    const message = new Promise((resolve) => subscriber.once("message", (...values) => resolve(values)));
    await subscriber.subscribe("notes");
    await redis.publish("notes", "zwölf");
    return c.json([await message, await subscriber.quit()]);
  })
  .get("/redis/reconnection", async (c) => {
    const before = await redis.client("ID");
    const other = redis.duplicate();
    await other.client("KILL", "ID", before);
    await other.quit();
    return c.json((await redis.client("ID")) !== before);
  })
  .get("/contexts", async (c) => {
    const query = async (number: number) => {
      const [row] = await sql`SELECT ${number}::int AS number`;
      const echo = await redis.echo(String(number));
      return row.number === number && Number(echo) === number && storage.getStore() === number;
    };
    const outcomes = await Promise.all(Array.from({ length: 30 }, (_, number) => storage.run(number, query, number)));
    return c.json(outcomes.filter(Boolean).length);
  });

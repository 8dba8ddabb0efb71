import { Hono } from "hono";
import { getSignedCookie, setSignedCookie } from "hono/cookie";
import { streamSSE } from "hono/streaming";
import { timingSafeEqual } from "hono/utils/buffer";
import { sqlite } from "sampan";

const { PASSWORD, SESSION_KEY } = process.env;
const SESSION_SECONDS = 12 * 3600;
/** How many readings the model looks at. */
const WINDOW = 4;

const database = sqlite.open();
/** The streams of the open pages. */
const pages = new Set();

const latest = (count) => database.execute("SELECT * FROM readings ORDER BY time DESC, rowid DESC LIMIT ?", [count]).reverse();

/** How likely the compressor is failing, or null if that is not known. A reading must be stored even without the model. */
async function judge(reading) {
  const readings = [...latest(WINDOW - 1), reading];
  if (readings.length < WINDOW) return null;
  try {
    const body = JSON.stringify(readings.map(({ celsius, amperes }) => [celsius, amperes]));
    const response = await fetch("http://judge:8080/", { method: "POST", body, signal: AbortSignal.timeout(5000) });
    if (!response.ok) throw new Error(`status ${response.status}`);
    return await response.json();
  } catch (error) {
    console.warn(`the model has not judged a reading: ${error}`);
    return null;
  }
}

function parse(message) {
  try {
    const { celsius, amperes, time = Date.now() } = message.json();
    return [celsius, amperes, time].every(Number.isFinite) ? { time, celsius, amperes } : null;
  } catch {
    return null;
  }
}

export const messages = {
  "cold-store/readings": async (message) => {
    const reading = parse(message);
    // An exception would make the message come again.
    if (!reading) return console.warn("a message is not a reading");
    reading.failing = await judge(reading);
    const { time, celsius, amperes, failing } = reading;
    database.execute("INSERT INTO readings (time, celsius, amperes, failing) VALUES (?, ?, ?, ?)", [time, celsius, amperes, failing]);
    for (const page of pages) page.writeSSE({ data: JSON.stringify(reading) });
  },
};

const app = new Hono().basePath("/api");

app.post("/session", async (c) => {
  const { password } = await c.req.parseBody();
  if (!PASSWORD || typeof password !== "string" || !(await timingSafeEqual(password, PASSWORD))) {
    return c.text("The password is wrong.\n", 401);
  }
  const expiry = String(Date.now() + SESSION_SECONDS * 1000);
  await setSignedCookie(c, "session", expiry, SESSION_KEY, { httpOnly: true, sameSite: "Strict", maxAge: SESSION_SECONDS });
  return c.text("You are signed in.\n");
});

app.use(async (c, next) => {
  const expiry = await getSignedCookie(c, SESSION_KEY, "session");
  return Number(expiry) > Date.now() ? next() : c.text("Sign in first.\n", 401);
});

app.get("/readings", (c) => c.json(latest(100)));

app.get("/reports", (c) => c.json(database.execute("SELECT * FROM reports ORDER BY day DESC LIMIT 30")));

app.get("/live", (c) =>
  streamSSE(c, async (page) => {
    pages.add(page);
    await new Promise((resolve) => page.onAbort(resolve));
    pages.delete(page);
  }),
);

export default app;

// What applications and their packages use beside Hono.
import assert from "node:assert";
import strict from "node:assert/strict";
import { createHash, createHmac, pbkdf2, randomBytes } from "node:crypto";
import { channel } from "node:diagnostics_channel";
import { EventEmitter } from "node:events";
import path from "node:path";
import { performance } from "node:perf_hooks";
import { env } from "node:process";
import { parse } from "node:querystring";
import { Readable } from "node:stream";
import { StringDecoder } from "node:string_decoder";
import timers from "node:timers";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { format, inspect, promisify, types } from "node:util";
import { Hono } from "hono";

const bytes = new Uint8Array([0, 127, 128, 255]);

const checks: Record<string, () => unknown> = {
  buffer: () => [Buffer.from("zwölf").toString("base64url"), Buffer.from(bytes).toString("hex"), btoa("\xff"), atob("/w==")],
  crypto: () => [createHash("sha256").update("a").digest("hex"), createHmac("sha1", "k").update("a").digest("hex"), randomBytes(8).length],
  async modules() {
    const emitter = new EventEmitter();
    const events: string[] = [];
    emitter.on("note", (note) => events.push(note));
    emitter.emit("note", await sleep(1, "slept"));
    assert.deepStrictEqual(await Readable.from(["a", "b"]).toArray(), ["a", "b"]);
    return [events, path.join("a", "..", "b"), format("%s:%d", "a", 1), env.GREETING];
  },
  encodings() {
    const target = Buffer.alloc(6, 1);
    const written = [target.write("aöö", 1, 4), target.write("_w", 5, "base64url"), target.write("ö", 6)];
    const parts = [target.toString("utf8", 1, 4), target.toString("hex", -1, 99), target.toString("base64", 2), target.toString("latin1", 4, 2)];
    return [written, parts, Buffer.from("\ufeff\ud800").toString(), Buffer.byteLength("😀ö"), Buffer.from("-_8", "base64url"), `${target}`];
  },
  async utilities() {
    const published: unknown[] = [];
    channel("notes").subscribe((note) => published.push(note));
    channel("notes").publish("note");
    clearTimeout(timers.setTimeout(() => published.push("cleared"), 1));
    const before = performance.now();
    await sleep(20);
    await promisify(setTimeout)(20);
    strict.throws(() => strict.equal(1, "1"));
    const key = await promisify(pbkdf2)("zwölf", "salt", 4096, 40, "sha256");
    const texts = [inspect(new Map([[1, { a: 2n }]])), new StringDecoder().write(Buffer.from("aö").subarray(0, 2)), fileURLToPath("file:///a%20b")];
    return [published, performance.now() - before > 35, key.toString("hex"), texts, parse("a=1&a=2"), types.isDate(new Date())];
  },
  headers() {
    const headers = new Headers({ B: " 1 ", a: "ö" });
    headers.append("b", "2");
    headers.append("Set-Cookie", "a=1");
    headers.append("Set-Cookie", "b=2");
    return [[...headers], [...new Headers(headers)], headers.get("set-cookie"), headers.getSetCookie()];
  },
  async blobs() {
    const blob = new Blob([bytes.subarray(1), bytes.buffer, "ö", new Blob(["x"])], { type: "A/b" });
    const file = new File([blob], "a/b.txt", { lastModified: 5 });
    const content = [...(await blob.bytes())];
    return [content, blob.type, await blob.slice(-3).text(), file.name, file.size, file.lastModified, file instanceof Blob];
  },
  async text() {
    const decoder = new TextDecoder();
    const parts = [decoder.decode(Uint8Array.of(0xc3), { stream: true }), decoder.decode(Uint8Array.of(0xb6))];
    for await (const part of new Blob(["zwölf"]).stream().pipeThrough(new TextDecoderStream())) parts.push(part);
    const encoded = new Blob(["aö"]).stream().pipeThrough(new TextDecoderStream()).pipeThrough(new TextEncoderStream());
    return [parts, await new Response(encoded).text(), new TextDecoder("latin1").decode(bytes.subarray(3))];
  },
  urls: () => [new URL("../ö?a=b c#d", "https://EXAMPLE.com:443/x/y").href, URL.canParse("x"), [...new URLSearchParams("a=%C3%B6+b&a")]],
  values() {
    const copy = structuredClone({ date: new Date(0), map: new Map([[1, 2]]), bytes });
    return [copy.date, [...copy.map], [...copy.bytes], /\p{Lu}/u.test("Ö"), "ö".toUpperCase(), import.meta.url.slice(0, 8)];
  },
  async messages() {
    const request = new Request("http://example.com/a", { method: "post", body: new URLSearchParams({ a: "ö" }), redirect: "manual" });
    const copy = new Request(request, { headers: { a: "b" } });
    const response = Response.json({ a: 1 }, { status: 201 });
    const again = new Response(response.body, response);
    const reread = await request.text().catch((error) => error.name);
    return [copy.method, copy.redirect, await copy.text(), reread, again.status, [...again.headers], await again.json(), response.bodyUsed];
  },
  locale: () => (1234.5).toLocaleString("de-DE"),
};

export default new Hono().get("/:check", async (c) => c.json((await checks[c.req.param("check")]()) as object));

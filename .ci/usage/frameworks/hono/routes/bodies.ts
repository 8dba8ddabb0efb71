// The bodies of requests and responses.
import { zValidator } from "@hono/zod-validator";
import { Hono } from "hono";
import { stream, streamSSE, streamText } from "hono/streaming";
import { sha256 } from "hono/utils/crypto";
import { z } from "zod";

async function describe(value: string | File) {
  if (typeof value === "string") return value;
  return { name: value.name, type: value.type, size: value.size, sha256: await sha256(await value.arrayBuffer()) };
}

const post = z.object({ title: z.string().min(1), author: z.email(), stars: z.coerce.number().default(0) });

export default new Hono()
  .post("/upload", async (c) => {
    const { file } = await c.req.parseBody();
    return c.body(await (file as File).arrayBuffer(), 200, { "Content-Type": (file as File).type });
  })
  .post("/form", async (c) => {
    const entries = [];
    for (const [key, value] of await c.req.formData()) entries.push([key, await describe(value)]);
    return c.json(entries);
  })
  .post("/json", zValidator("json", post), (c) => c.json(c.req.valid("json"), 201))
  .post("/validated-form", zValidator("form", post), (c) => c.json(c.req.valid("form"), 201))
  .post("/echo", (c) => c.body(c.req.raw.body!, 200, { "Content-Type": "application/octet-stream" }))
  .post("/blob", async (c) => new Response(await c.req.blob()))
  .post("/clone", async (c) => {
    const clone = c.req.raw.clone();
    return c.json([await clone.text(), c.req.raw.bodyUsed, await c.req.text(), c.req.raw.bodyUsed]);
  })
  .get("/stream", (c) => {
    c.header("Content-Type", "application/octet-stream");
    return stream(c, async (output) => {
      await output.write(new Uint8Array([0, 255, 128]));
      await output.pipe(new Blob(["piped"]).stream());
    });
  })
  .get("/text", (c) =>
    streamText(c, async (output) => {
      await output.writeln("Hello");
      await output.sleep(50);
      await output.write("Hono!");
    }),
  )
  .get("/events", (c) =>
    streamSSE(c, async (output) => {
      output.onAbort(() => console.log("the client has left"));
      for (let id = 0; id < Number(c.req.query("count")) && !output.aborted; id++) {
        await output.writeSSE({ event: "tick", id: String(id), data: `tick\n${id}` });
        await output.sleep(100);
      }
    }),
  );

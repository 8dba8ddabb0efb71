// The parts of the standards for streams and encodings that the engine lacks.

export class TextDecoderStream extends TransformStream {
  constructor(label, options) {
    const decoder = new TextDecoder(label, options);
    super({
      transform: (bytes, controller) => enqueue(controller, decoder.decode(bytes, { stream: true })),
      flush: (controller) => enqueue(controller, decoder.decode()),
    });
    this.encoding = decoder.encoding;
  }
}

export class TextEncoderStream extends TransformStream {
  encoding = "utf-8";

  constructor() {
    const encoder = new TextEncoder();
    // A chunk may end between the two halves of a surrogate pair.
    let pending = "";
    super({
      transform(chunk, controller) {
        const text = pending + chunk;
        const end = /[\ud800-\udbff]$/.test(text) ? text.length - 1 : text.length;
        pending = text.slice(end);
        enqueue(controller, encoder.encode(text.slice(0, end)));
      },
      flush: (controller) => enqueue(controller, encoder.encode(pending)),
    });
  }
}

function enqueue(controller, chunk) {
  if (chunk.length > 0) controller.enqueue(chunk);
}

// Lets `for await` read a stream.
export async function* values({ preventCancel = false } = {}) {
  const reader = this.getReader();
  try {
    for (let part = await reader.read(); !part.done; part = await reader.read()) yield part.value;
  } finally {
    if (!preventCancel) await reader.cancel();
    reader.releaseLock();
  }
}

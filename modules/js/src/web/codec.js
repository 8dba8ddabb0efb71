// The streams that compress, decompress, encode and decode, and the decompression of responses.
({ host, newNumber, toBytes, encode, library }) => {
  /** The most bytes that the host gets at a time. */
  const PIECE_BYTES = 64 << 10;

  const abandoned = new FinalizationRegistry((number) => host("codec", number, "close"));

  class Codec {
    #number = newNumber();
    constructor(direction, format) {
      host("codec", this.#number, direction, `${format}`);
      abandoned.register(this, this.#number);
    }
    /** Yields the output for more input, or without any for its end. */
    *run(bytes) {
      let at = 0;
      do {
        host("codec", this.#number, "push", bytes?.subarray(at, (at += PIECE_BYTES)));
        for (let piece; (piece = host("codec", this.#number, "pull")).length; ) yield piece;
      } while (at < bytes?.length);
      if (!bytes) host("codec", this.#number, "close");
    }
  }

  /** A Reader of what a body's content decompresses to. */
  function decode(format, content) {
    const { Reader, toReader } = library("body");
    const input = toReader(content);
    let codec;
    let output;
    let hasEnded = false;
    const read = async (isTimed) => {
      for (;;) {
        const piece = output?.next().value;
        if (piece || hasEnded) return piece;
        const bytes = await input.read(isTimed);
        hasEnded = !bytes;
        if (bytes) codec ??= new Codec("decode", format);
        output = codec?.run(bytes);
      }
    };
    return new Reader(read, input.cancel);
  }

  /** The two ends of a function that maps a piece, which it gets in an array, to pieces. At the end it gets no argument. */
  class Transformer {
    #stream;
    constructor(map) {
      const pass = (controller, pieces) => {
        for (const piece of pieces) if (piece.length) controller.enqueue(piece);
      };
      this.#stream = new (library("streams").TransformStream)({
        transform: (piece, controller) => pass(controller, map([piece])),
        flush: (controller) => pass(controller, map()),
      });
    }
    get readable() {
      return this.#stream.readable;
    }
    get writable() {
      return this.#stream.writable;
    }
  }

  const through = (codec) => (input) => codec.run(input && toBytes(input[0]));

  class CompressionStream extends Transformer {
    constructor(format) {
      super(through(new Codec("encode", format)));
    }
  }

  class DecompressionStream extends Transformer {
    constructor(format) {
      super(through(new Codec("decode", format)));
    }
  }

  class TextEncoderStream extends Transformer {
    encoding = "utf-8";
    constructor() {
      // A piece may end between the two halves of a character.
      let half = "";
      super((input) => {
        const text = input ? `${half}${input[0]}` : half;
        half = input && /[\ud800-\udbff]/.test(text.slice(-1)) ? text.slice(-1) : "";
        return [encode(text.slice(0, text.length - half.length))];
      });
    }
  }

  class TextDecoderStream extends Transformer {
    constructor(label, options) {
      const decoder = new TextDecoder(label, options);
      super((input) => [input ? decoder.decode(toBytes(input[0]), { stream: true }) : decoder.decode()]);
      Object.assign(this, { encoding: decoder.encoding, fatal: decoder.fatal, ignoreBOM: decoder.ignoreBOM });
    }
  }

  return { decode, CompressionStream, DecompressionStream, TextEncoderStream, TextDecoderStream };
};

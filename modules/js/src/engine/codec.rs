//! The compressors and decompressors below `web/codec.js`. A script pushes its input and pulls the output in pieces, so that a small
//! input cannot fill the memory.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, BufReader, ErrorKind, Read};
use std::rc::Rc;

use flate2::Compression;
use flate2::bufread::{DeflateDecoder, DeflateEncoder, GzEncoder, MultiGzDecoder, ZlibDecoder, ZlibEncoder};

use super::heap::Usage;
use super::{Arguments, Plain};

const PIECE_BYTES: usize = 16 << 10;
/// The memory of the state, which counts as a part of the script's heap.
const DECODER_BYTES: usize = 48 << 10;
const ENCODER_BYTES: usize = 320 << 10;
/// The state passes through the stack when it is created.
const STACK_FACTOR: usize = 2;

#[derive(Default)]
pub struct Codecs(BTreeMap<i64, Codec>);

struct Codec {
    input: Input,
    output: Box<dyn Read>,
    bytes: usize,
}

/// The bytes that wait, and whether they are the last.
#[derive(Clone, Default)]
struct Input(Rc<RefCell<(VecDeque<u8>, bool)>>);

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let (bytes, has_ended) = &mut *self.0.borrow_mut();
        if bytes.is_empty() && !*has_ended { Err(ErrorKind::WouldBlock.into()) } else { bytes.read(buffer) }
    }
}

impl Codecs {
    pub fn run(&mut self, mut arguments: Arguments, heap: &Usage) -> Result<Plain, String> {
        let number = arguments.integer()?;
        match (arguments.text()?.as_str(), self.0.get_mut(&number)) {
            ("close", _) => {
                heap.used.set(heap.used.get() - self.0.remove(&number).map_or(0, |codec| codec.bytes))
            }
            ("push", Some(codec)) => {
                let (bytes, has_ended) = &mut *codec.input.0.borrow_mut();
                match arguments.optional(Arguments::bytes)? {
                    Some(pushed) => bytes.extend(pushed),
                    None => *has_ended = true,
                }
            }
            ("pull", Some(codec)) => {
                return codec.pull().map(Plain::Bytes).map_err(|error| error.to_string());
            }
            (direction @ ("encode" | "decode"), None) => {
                let is_encoder = direction == "encode";
                let bytes = if is_encoder { ENCODER_BYTES } else { DECODER_BYTES };
                if heap.used.get() + bytes > heap.limit.get() {
                    return Err("out of memory".into());
                }
                let input = Input::default();
                let format = arguments.text()?;
                let create = || create(&format, is_encoder, BufReader::with_capacity(1 << 10, input.clone()));
                let output = stacker::grow(STACK_FACTOR * bytes + (64 << 10), create)?;
                heap.used.set(heap.used.get() + bytes);
                self.0.insert(number, Codec { input, output, bytes });
            }
            _ => return Err("the stream is closed".into()),
        }
        Ok(Plain::Undefined)
    }
}

fn create(format: &str, is_encoder: bool, input: BufReader<Input>) -> Result<Box<dyn Read>, String> {
    let level = Compression::default();
    Ok(match (format, is_encoder) {
        ("gzip", true) => Box::new(GzEncoder::new(input, level)),
        ("gzip", false) => Box::new(MultiGzDecoder::new(input)),
        ("deflate", true) => Box::new(ZlibEncoder::new(input, level)),
        ("deflate", false) => Box::new(ZlibDecoder::new(input)),
        ("deflate-raw", true) => Box::new(DeflateEncoder::new(input, level)),
        ("deflate-raw", false) => Box::new(DeflateDecoder::new(input)),
        _ => return Err(format!("unsupported format {format:?}: expected gzip, deflate or deflate-raw")),
    })
}

impl Codec {
    /// The next piece of the output; none if that needs more input, or has ended.
    fn pull(&mut self) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; PIECE_BYTES];
        let count = match self.output.read(&mut bytes) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
            read => read?,
        };
        bytes.truncate(count);
        Ok(bytes)
    }
}

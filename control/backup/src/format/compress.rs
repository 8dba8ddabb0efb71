//! Compresses frames with Zstandard, each by itself: that takes little memory, and a frame that would not shrink stays as it is.

use std::borrow::Cow;
use std::io;

use zstd::bulk::{Compressor, Decompressor};

use super::CHUNK;

/// The bit in the tag of a compressed frame.
const COMPRESSED: u8 = 0x80;
/// A small processor must keep up with its disk.
const LEVEL: i32 = 1;

/// The writer's side.
pub(super) struct Packer(Compressor<'static>);

impl Packer {
    pub(super) fn new() -> io::Result<Self> {
        Compressor::new(LEVEL).map(Self)
    }

    /// The tag and the payload to write for a frame of at most [`CHUNK`] bytes.
    pub(super) fn pack<'a>(&mut self, tag: u8, payload: &'a [u8]) -> io::Result<(u8, Cow<'a, [u8]>)> {
        let packed = self.0.compress(payload)?;
        Ok(if packed.len() < payload.len() {
            (tag | COMPRESSED, packed.into())
        } else {
            (tag, payload.into())
        })
    }
}

/// The reader's side.
#[derive(Default)]
pub(super) struct Unpacker(Option<Decompressor<'static>>);

impl Unpacker {
    /// The reverse of [`Packer::pack`].
    pub(super) fn unpack(&mut self, tag: u8, payload: &[u8]) -> io::Result<(u8, Vec<u8>)> {
        if tag & COMPRESSED == 0 {
            return Ok((tag, payload.to_vec()));
        }
        let decompressor = match &mut self.0 {
            Some(decompressor) => decompressor,
            empty => empty.insert(Decompressor::new()?),
        };
        Ok((tag & !COMPRESSED, decompressor.decompress(payload, CHUNK)?))
    }
}

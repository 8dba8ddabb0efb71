//! The body of a request or a response, with a length or in chunks, as its bytes arrive. Pure.

use httparse::Status;

/// The most bytes of a head, and of a line between chunks.
pub const MAX_HEAD_BYTES: usize = 16 << 10;

/// What comes next. A body begins with `Bytes` or `ChunkSize`.
#[derive(Clone, Copy)]
pub enum Body {
    Bytes(usize),
    ChunkSize,
    Chunk(usize),
    ChunkEnd,
    Trailer,
}

pub enum BodyError {
    Malformed,
    Oversized,
}

impl Body {
    /// Moves the content from `input` to `output`, which may have `max_bytes`. Returns whether the body is complete.
    pub fn read(
        &mut self,
        input: &mut Vec<u8>,
        output: &mut Vec<u8>,
        max_bytes: usize,
    ) -> Result<bool, BodyError> {
        loop {
            *self = match *self {
                Self::Bytes(left) | Self::Chunk(left) if left > max_bytes - output.len() => {
                    return Err(BodyError::Oversized);
                }
                Self::Bytes(0) => return Ok(true),
                Self::Chunk(0) => Self::ChunkEnd,
                _ if input.is_empty() => return Ok(false),
                Self::Bytes(left) => Self::Bytes(left - transfer(input, output, left)),
                Self::Chunk(left) => Self::Chunk(left - transfer(input, output, left)),
                _ => match input.iter().take(MAX_HEAD_BYTES).position(|byte| *byte == b'\n') {
                    Some(end) => self.after(input.drain(..=end).as_slice()).ok_or(BodyError::Malformed)?,
                    None if input.len() > MAX_HEAD_BYTES => return Err(BodyError::Malformed),
                    None => return Ok(false),
                },
            };
        }
    }

    /// What follows a line, if that is valid.
    fn after(self, line: &[u8]) -> Option<Self> {
        match (self, line) {
            (Self::Trailer, b"\r\n") => Some(Self::Bytes(0)),
            (Self::Trailer, _) => Some(Self::Trailer),
            (Self::ChunkEnd, _) => (line == b"\r\n").then_some(Self::ChunkSize),
            _ => match httparse::parse_chunk_size(line).ok()? {
                Status::Complete((_, 0)) => Some(Self::Trailer),
                Status::Complete((_, size)) => Some(Self::Chunk(size.try_into().unwrap_or(usize::MAX))),
                Status::Partial => None,
            },
        }
    }
}

fn transfer(input: &mut Vec<u8>, output: &mut Vec<u8>, most: usize) -> usize {
    let length = most.min(input.len());
    output.extend(input.drain(..length));
    length
}

//! Finds the end of a backend's response body, and frames it for the client. Chunks are written anew, so the client
//! never has to interpret what the backend wrote around them. Pure.

use httparse::Status;

/// The longest line between chunks, in bytes.
const LONGEST_LINE: usize = 8 << 10;
const LAST_CHUNK: &[u8] = b"0\r\n\r\n";

/// A response breaks the rules of HTTP/1.1, or ends early.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the response is invalid or incomplete")]
pub(super) struct Invalid;

impl From<Invalid> for std::io::Error {
    fn from(error: Invalid) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, error)
    }
}

/// What comes next in a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Framing {
    /// So many bytes, and then its end.
    Length(u64),
    /// Bytes until the backend closes the connection. The client gets chunks.
    UntilClose,
    /// The line before a chunk.
    ChunkSize,
    /// So many bytes of a chunk, and then a line end.
    Chunk(u64),
    /// Trailers, which the client has not asked for, and an empty line.
    Trailers,
}

impl Framing {
    /// Whether the body has ended.
    pub(super) fn is_complete(self) -> bool {
        self == Self::Length(0)
    }

    /// Takes from `input` as much as belongs to the body and can be understood yet, and appends it to `out`.
    pub(super) fn pass(&mut self, input: &mut &[u8], out: &mut Vec<u8>) -> Result<(), Invalid> {
        while !(input.is_empty() || self.is_complete()) {
            *self = match *self {
                Self::Length(left) => {
                    let data = take(input, left);
                    out.extend_from_slice(data);
                    Self::Length(left - data.len() as u64)
                }
                Self::UntilClose => {
                    write_chunk(out, take(input, u64::MAX));
                    Self::UntilClose
                }
                Self::Chunk(left @ 1..) => {
                    let data = take(input, left);
                    write_chunk(out, data);
                    Self::Chunk(left - data.len() as u64)
                }
                Self::ChunkSize | Self::Chunk(0) | Self::Trailers => match take_line(input)? {
                    Some(line) => self.after_line(line, out)?,
                    None => break,
                },
            };
        }
        Ok(())
    }

    /// The backend has closed the connection.
    pub(super) fn end(&mut self, out: &mut Vec<u8>) -> Result<(), Invalid> {
        if *self != Self::UntilClose {
            return Err(Invalid);
        }
        *self = Self::Trailers.after_line(b"\r\n", out)?;
        Ok(())
    }

    fn after_line(self, line: &[u8], out: &mut Vec<u8>) -> Result<Self, Invalid> {
        match (self, line) {
            (Self::Chunk(_), b"\r\n") => Ok(Self::ChunkSize),
            (Self::Trailers, b"\r\n") => {
                out.extend_from_slice(LAST_CHUNK);
                Ok(Self::Length(0))
            }
            (Self::Trailers, [.., b'\r', b'\n']) => Ok(Self::Trailers),
            (Self::ChunkSize, [first, ..]) if first.is_ascii_hexdigit() => {
                match httparse::parse_chunk_size(line) {
                    Ok(Status::Complete((_, 0))) => Ok(Self::Trailers),
                    Ok(Status::Complete((_, size))) => Ok(Self::Chunk(size)),
                    _ => Err(Invalid),
                }
            }
            _ => Err(Invalid),
        }
    }
}

/// Takes up to `most` bytes.
fn take<'a>(input: &mut &'a [u8], most: u64) -> &'a [u8] {
    let taken;
    (taken, *input) = input.split_at(input.len().min(usize::try_from(most).unwrap_or(usize::MAX)));
    taken
}

/// Takes a line with its end; `None` if that has not arrived.
fn take_line<'a>(input: &mut &'a [u8]) -> Result<Option<&'a [u8]>, Invalid> {
    match input.iter().take(LONGEST_LINE).position(|byte| *byte == b'\n') {
        Some(end) => Ok(Some(take(input, end as u64 + 1))),
        None if input.len() < LONGEST_LINE => Ok(None),
        None => Err(Invalid),
    }
}

fn write_chunk(out: &mut Vec<u8>, data: &[u8]) {
    for part in [format!("{:x}\r\n", data.len()).as_bytes(), data, b"\r\n"] {
        out.extend_from_slice(part);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// What the client gets if `sent` arrives in pieces of a size, and the bytes that are left over.
    fn passed(mut framing: Framing, sent: &[u8], size: usize) -> Result<(Vec<u8>, usize), Invalid> {
        let (mut held, mut out) = (Vec::new(), Vec::new());
        for piece in sent.chunks(size) {
            held.extend_from_slice(piece);
            let mut rest = &held[..];
            framing.pass(&mut rest, &mut out)?;
            held = rest.to_vec();
        }
        if !framing.is_complete() {
            framing.end(&mut out)?;
        }
        Ok((out, held.len()))
    }

    #[test]
    fn a_body_ends_where_its_framing_says() {
        for (framing, sent, expected, left) in [
            (Framing::Length(2), "abcd", "ab", 2),
            (Framing::UntilClose, "0123456789", "a\r\n0123456789\r\n0\r\n\r\n", 0),
            (
                Framing::ChunkSize,
                "02;x=y\r\nab\r\n1 \r\n\n\r\n0\r\nsum: 1\r\n\r\nx",
                "2\r\nab\r\n1\r\n\n\r\n0\r\n\r\n",
                1,
            ),
        ] {
            assert_eq!(passed(framing, sent.as_bytes(), 100), Ok((expected.into(), left)), "{sent:?}");
        }
    }

    #[test]
    fn a_broken_body_does_not_look_complete() {
        assert_eq!(passed(Framing::Length(3), b"ab", 1), Err(Invalid));
        let long = format!("0;{}\r\n\r\n", "x".repeat(LONGEST_LINE));
        for sent in [
            "2\r\nab\r\n",
            "\r\n\r\n",
            "2\nab\r\n0\r\n\r\n",
            "1\r\nab\r\n0\r\n\r\n",
            "-1\r\n",
            "0\r\n\n",
            &long,
        ] {
            assert_eq!(passed(Framing::ChunkSize, sent.as_bytes(), 1000), Err(Invalid), "{sent:?}");
        }
    }

    proptest! {
        #[test]
        fn chunks_keep_their_content_however_they_arrive(
            chunks in prop::collection::vec("[a0\r\n]{1,40}", 0..5),
            size in 1..50_usize,
        ) {
            let sent: String = chunks.iter().map(|chunk| format!("{:X}\r\n{chunk}\r\n", chunk.len())).collect();
            let (out, left) = passed(Framing::ChunkSize, format!("{sent}0\r\n\r\n").as_bytes(), size).unwrap();
            let (mut rest, mut content) = (&out[..], Vec::new());
            while rest != LAST_CHUNK {
                let (start, size) = httparse::parse_chunk_size(rest).unwrap().unwrap();
                let end = start + usize::try_from(size).unwrap();
                content.extend_from_slice(&rest[start..end]);
                rest = rest[end..].strip_prefix(b"\r\n").unwrap();
            }
            assert_eq!((content, left), (chunks.concat().into_bytes(), 0));
        }
    }
}

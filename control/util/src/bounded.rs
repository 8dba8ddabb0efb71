//! Reads whole files, streams and bodies into memory, up to a limit that the caller states.
//!
//! `clippy.toml` bans the unbounded calls everywhere else. What is expected to have megabytes, or may be read many
//! times at once, also needs a lease from the memory budget (`sampan_resources::Budget`), or must be streamed.
#![allow(clippy::disallowed_methods, reason = "this module is the replacement for those calls")]

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::pin::pin;

use bytes::{Buf as _, BufMut as _, Bytes};
use http_body::Body;
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// The limit for keys, certificates, settings, records of state, and the kernel's files. They are far smaller, except
/// for a kubeconfig of a thousand clusters or a list of blocked hosts; a stray file of this size harms no machine.
pub const SMALL_FILE: u64 = 8 << 20;

/// A number of bytes, displayed for people: `512 bytes`, `64 KiB`, `1.5 MiB`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ByteSize(pub u64);

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = [(1_u64 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
        match units.into_iter().find(|(unit, _)| self.0 >= *unit) {
            Some((unit, name)) if self.0.is_multiple_of(unit) => write!(f, "{} {name}", self.0 / unit),
            Some((unit, name)) => write!(f, "{:.1} {name}", self.0 as f64 / unit as f64),
            None => write!(f, "{} bytes", self.0),
        }
    }
}

/// The error for content beyond its limit. Its kind is [`io::ErrorKind::FileTooLarge`].
#[must_use]
pub fn too_large(limit: u64) -> io::Error {
    let message = format!("the content is larger than the limit of {}", ByteSize(limit));
    io::Error::new(io::ErrorKind::FileTooLarge, message)
}

/// The content of a file of at most `limit` bytes.
pub fn read_file(path: impl AsRef<Path>, limit: u64) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    // Pipes and the kernel's files report no size, and a file may grow: the size only saves work.
    let size = file.metadata().map_or(0, |metadata| metadata.len());
    if size > limit {
        return Err(too_large(limit));
    }
    let mut content = Vec::with_capacity(usize::try_from(size).unwrap_or(0));
    file.take(limit.saturating_add(1)).read_to_end(&mut content)?;
    within(content, limit)
}

/// The content of a file of at most [`SMALL_FILE`] bytes.
pub fn read_small(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    read_file(path, SMALL_FILE)
}

/// The content of a UTF-8 file of at most `limit` bytes. For files that users write, see [`crate::text`].
pub fn read_string(path: impl AsRef<Path>, limit: u64) -> io::Result<String> {
    String::from_utf8(read_file(path, limit)?)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// The content of a UTF-8 file of at most [`SMALL_FILE`] bytes.
pub fn read_small_string(path: impl AsRef<Path>) -> io::Result<String> {
    read_string(path, SMALL_FILE)
}

/// The rest of a stream that has at most `limit` bytes left.
pub fn read_to_end(reader: impl Read, limit: u64) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    reader.take(limit.saturating_add(1)).read_to_end(&mut content)?;
    within(content, limit)
}

/// The rest of an asynchronous stream that has at most `limit` bytes left.
pub async fn read_to_end_async(reader: impl AsyncRead + Unpin, limit: u64) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    reader.take(limit.saturating_add(1)).read_to_end(&mut content).await?;
    within(content, limit)
}

/// The data of an HTTP body of at most `limit` bytes. An error of the body is the inner error of one of the kind `Other`.
pub async fn collect<B>(body: B, limit: u64) -> io::Result<Bytes>
where
    B: Body<Error: Into<Box<dyn std::error::Error + Send + Sync>>>,
{
    if body.size_hint().lower() > limit {
        return Err(too_large(limit));
    }
    let (mut body, mut content) = (pin!(body), Vec::new());
    while let Some(frame) = std::future::poll_fn(|cx| body.as_mut().poll_frame(cx)).await {
        let Ok(data) = frame.map_err(io::Error::other)?.into_data() else { continue };
        if (content.len() + data.remaining()) as u64 > limit {
            return Err(too_large(limit));
        }
        content.put(data);
    }
    Ok(content.into())
}

fn within(content: Vec<u8>, limit: u64) -> io::Result<Vec<u8>> {
    if content.len() as u64 > limit { Err(too_large(limit)) } else { Ok(content) }
}

#[cfg(test)]
mod tests {
    use http_body::Frame;
    use http_body_util::{Full, StreamBody};

    use super::*;

    fn kind<T>(result: io::Result<T>) -> Option<io::ErrorKind> {
        result.err().map(|error| error.kind())
    }

    #[tokio::test]
    async fn content_at_the_limit_is_read_and_one_byte_more_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "abcd").unwrap();
        assert_eq!(read_string(file.path(), 4).unwrap(), "abcd");
        assert_eq!(read_to_end(&b"abcd"[..], 4).unwrap(), b"abcd");
        assert_eq!(read_to_end_async(&b"abcd"[..], 4).await.unwrap(), b"abcd");
        assert_eq!(collect(Full::new(Bytes::from("abcd")), 4).await.unwrap(), "abcd");
        let refused = [
            kind(read_file(file.path(), 3)),
            kind(read_to_end(&b"abcd"[..], 3)),
            kind(read_to_end_async(&b"abcd"[..], 3).await),
            kind(collect(Full::new(Bytes::from("abcd")), 3).await),
        ];
        assert_eq!(refused, [Some(io::ErrorKind::FileTooLarge); 4]);
    }

    #[tokio::test]
    async fn endless_content_is_refused_with_its_limit() {
        let message = "the content is larger than the limit of 8 MiB";
        assert_eq!(read_small("/dev/zero").unwrap_err().to_string(), message);
        let frames = futures::stream::repeat_with(|| io::Result::Ok(Frame::data(Bytes::from(vec![0; 4096]))));
        assert_eq!(collect(StreamBody::new(frames), SMALL_FILE).await.unwrap_err().to_string(), message);
    }

    #[test]
    fn sizes_are_displayed_in_binary_units() {
        let displayed = [0, 1023, 64 << 10, 3 << 19, 2 << 30].map(|bytes| ByteSize(bytes).to_string());
        assert_eq!(displayed, ["0 bytes", "1023 bytes", "64 KiB", "1.5 MiB", "2 GiB"]);
    }
}

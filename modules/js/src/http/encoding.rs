//! Decodes the content of a compressed response.

use std::io::Read as _;

use flate2::bufread::MultiGzDecoder;

use super::Response;

/// Decodes a body in gzip, and removes the headers that describe the encoded one, so that the response can be passed on.
/// A body in another encoding stays as it is, with its headers.
pub fn decode(response: &mut Response, max_bytes: usize) -> Result<(), String> {
    let mut encodings = response.headers.iter().filter(|(name, _)| name == "content-encoding");
    let is_gzip = match (encodings.next(), encodings.next()) {
        (Some((_, value)), None) => matches!(value.trim().to_ascii_lowercase().as_str(), "gzip" | "x-gzip"),
        _ => false,
    };
    // The responses to HEAD and those with status 304 name an encoding, and have no body.
    if !is_gzip || response.body.is_empty() {
        return Ok(());
    }
    let mut body = Vec::new();
    let mut decoder = MultiGzDecoder::new(response.body.as_slice()).take(max_bytes as u64 + 1);
    decoder.read_to_end(&mut body).map_err(|error| format!("the response is not valid gzip: {error}"))?;
    if body.len() > max_bytes {
        return Err(format!("the decoded response is larger than the limit of {max_bytes} bytes"));
    }
    response.body = body;
    response.headers.retain(|(name, _)| name != "content-encoding" && name != "content-length");
    Ok(())
}

#[cfg(test)]
mod tests {
    use flate2::Compression;
    use flate2::bufread::GzEncoder;

    use super::*;

    fn gzip(content: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        GzEncoder::new(content, Compression::fast()).read_to_end(&mut bytes).unwrap();
        bytes
    }

    /// The body, and the number of headers.
    fn decoded(encoding: &str, body: Vec<u8>) -> Result<(Vec<u8>, usize), String> {
        let headers = vec![("content-encoding".to_owned(), encoding.to_owned())];
        let mut response = Response { status: 200, headers, body };
        decode(&mut response, 1000)?;
        Ok((response.body, response.headers.len()))
    }

    #[test]
    fn only_a_body_in_gzip_is_decoded() {
        assert_eq!(decoded("GZip", [gzip(b"a"), gzip(b"b")].concat()), Ok((b"ab".to_vec(), 0)));
        assert_eq!(decoded("gzip", gzip(&[7; 1000])), Ok((vec![7; 1000], 0)));
        assert_eq!(decoded("gzip", Vec::new()), Ok((Vec::new(), 1)));
        assert_eq!(decoded("br", vec![1]), Ok((vec![1], 1)));
    }

    #[test]
    fn a_body_that_is_too_large_cut_short_or_damaged_is_an_error() {
        assert!(decoded("gzip", gzip(&[0; 100_000])).unwrap_err().contains("limit of 1000 bytes"));
        let whole = gzip(b"readings");
        let mut damaged = whole.clone();
        damaged[whole.len() - 6] ^= 1;
        for body in [whole[..whole.len() - 1].to_vec(), whole[..12].to_vec(), damaged, b"plain".to_vec()] {
            assert!(decoded("gzip", body).unwrap_err().contains("not valid gzip"));
        }
    }
}

//! Makes the response to a `GET` request.

use std::fs::File;
use std::io::{self, Cursor, Read, Seek as _, SeekFrom};
use std::ops::Range;
use std::path::Path;

use crate::content::Cache;
use crate::route::{self, Route};

/// The encodings of files that a build may have compressed, with their extensions. The better one comes first.
const PRECOMPRESSED: [(&str, &str); 2] = [("br", "br"), ("gzip", "gz")];

/// The target of a request, and its headers. A missing one is empty.
#[derive(Default)]
pub(crate) struct Request {
    pub(crate) target: String,
    pub(crate) accept_encoding: String,
    pub(crate) if_none_match: String,
    pub(crate) if_range: String,
    pub(crate) range: String,
}

pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) headers: Vec<(&'static str, String)>,
    pub(crate) body: Box<dyn Read>,
}

impl Response {
    fn empty(status: u16) -> Self {
        Self { status, headers: Vec::new(), body: Box::new(io::empty()) }
    }

    pub(crate) fn text(status: u16, text: &str) -> Self {
        let body = Box::new(Cursor::new(format!("{text}\n")));
        Self { body, ..Self::empty(status) }.with("content-type", "text/plain; charset=utf-8")
    }

    pub(crate) fn with(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }
}

impl Request {
    fn accepts(&self, encoding: &str) -> bool {
        self.accept_encoding.split(',').any(|item| {
            let (name, weight) = item.split_once(';').unwrap_or((item, ""));
            let is_refused = weight.trim().strip_prefix("q=").is_some_and(|weight| weight.parse() == Ok(0.0));
            name.trim().eq_ignore_ascii_case(encoding) && !is_refused
        })
    }

    /// The one range of bytes that the client asks for, which may be empty. Other forms get the whole file.
    fn wanted_range(&self, size: u64, etag: &str) -> Option<Range<u64>> {
        if !self.if_range.is_empty() && self.if_range != etag {
            return None;
        }
        Some(match self.range.strip_prefix("bytes=")?.split_once('-')? {
            ("", count) => size.saturating_sub(count.parse().ok()?)..size,
            (first, "") => first.parse().ok()?..size,
            (first, last) => first.parse().ok()?..size.min(last.parse::<u64>().ok()?.saturating_add(1)),
        })
    }
}

pub(crate) fn respond(root: &Path, request: &Request, cache: &mut Cache) -> Response {
    match route::route(root, &request.target) {
        Route::NotFound => Response::text(404, "Not found"),
        Route::Redirect(location) => Response::text(302, "Found").with("location", location),
        Route::File { path, status } => file(&path, status, request, cache).unwrap_or_else(|error| {
            eprintln!("failed to read {}: {error}", path.display());
            Response::text(500, "The file cannot be read")
        }),
    }
}

fn file(path: &Path, status: u16, request: &Request, cache: &mut Cache) -> io::Result<Response> {
    let (media_type, is_compressible) =
        route::media_type(path).unwrap_or(("application/octet-stream", false));
    let accepts = |encoding: &str| is_compressible && request.range.is_empty() && request.accepts(encoding);
    let beside = PRECOMPRESSED.map(|(encoding, extension)| (encoding, path.with_added_extension(extension)));
    let precompressed = beside.iter().find(|(encoding, file)| accepts(encoding) && file.is_file());
    let source = precompressed.map_or(path, |(_, file)| file);
    let content = cache.get(source, precompressed.is_none() && accepts("gzip"))?;

    // All other files are checked at each visit, so that an update shows at once.
    let caching = if route::has_hash(path) { "public, max-age=31536000, immutable" } else { "no-cache" };
    let mut response = Response::empty(status)
        .with("cache-control", caching)
        .with("etag", &content.etag)
        .with("vary", "Accept-Encoding");
    if status == 200 && request.if_none_match.contains(&content.etag) {
        return Ok(Response { status: 304, ..response });
    }

    let size = content.size;
    let mut range = 0..size;
    if status == 200
        && let Some(wanted) = request.wanted_range(size, &content.etag)
    {
        if wanted.is_empty() {
            return Ok(Response::text(416, "No such range").with("content-range", format!("bytes */{size}")));
        }
        response.status = 206;
        response =
            response.with("content-range", format!("bytes {}-{}/{size}", wanted.start, wanted.end - 1));
        range = wanted;
    }
    if let Some((encoding, _)) = precompressed {
        response = response.with("content-encoding", *encoding);
    }
    if let Some(bytes) = content.gzip {
        response = response.with("content-encoding", "gzip");
        response.body = Box::new(Cursor::new(bytes));
    } else {
        let mut file = File::open(source)?;
        file.seek(SeekFrom::Start(range.start))?;
        response.body = Box::new(file.take(range.end - range.start));
    }
    Ok(response
        .with("content-type", media_type)
        .with("content-length", (range.end - range.start).to_string())
        .with("accept-ranges", "bytes")
        .with("x-content-type-options", "nosniff"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header<'a>(response: &'a Response, name: &str) -> &'a str {
        response.headers.iter().find(|(known, _)| *known == name).map_or("", |(_, value)| value)
    }

    fn text(body: impl Read) -> String {
        io::read_to_string(body).unwrap()
    }

    #[test]
    fn a_page_is_compressed_and_checked_at_each_visit() {
        let (root, mut cache) = (tempfile::tempdir().unwrap(), Cache::default());
        let page = "cold store ".repeat(100);
        std::fs::write(root.path().join("index.html"), &page).unwrap();
        let mut get = |encodings: &str, etag: &str| {
            let (accept_encoding, if_none_match) = (encodings.to_owned(), etag.to_owned());
            let request =
                Request { target: "/".into(), accept_encoding, if_none_match, ..Request::default() };
            respond(root.path(), &request, &mut cache)
        };

        let compressed = get("br, gzip", "");
        let etag = header(&compressed, "etag").to_owned();
        assert_eq!(header(&compressed, "cache-control"), "no-cache");
        assert_eq!(text(flate2::read::GzDecoder::new(compressed.body)), page);
        assert_eq!(get("gzip", &etag).status, 304);
        assert_eq!(text(get("gzip;q=0", &etag).body), page);

        std::fs::write(root.path().join("index.html"), page + "changed").unwrap();
        assert_eq!(get("gzip", &etag).status, 200);
        std::fs::write(root.path().join("index.html.br"), "from the build").unwrap();
        let precompressed = get("br, gzip", "");
        assert_eq!(header(&precompressed, "content-encoding"), "br");
        assert_eq!(text(precompressed.body), "from the build");
    }

    #[test]
    fn a_range_is_sent_if_the_file_has_it() {
        let root = tempfile::tempdir().unwrap();
        std::fs::write(root.path().join("a.mp4"), "0123456789").unwrap();
        for (range, if_range, status, body) in [
            ("bytes=2-4", "", 206, "234"),
            ("bytes=8-99", "", 206, "89"),
            ("bytes=-3", "", 206, "789"),
            ("bytes=10-", "", 416, "No such range\n"),
            ("bytes=0-1,4-5", "", 200, "0123456789"),
            ("bytes=2-4", "\"older\"", 200, "0123456789"),
        ] {
            let (range, if_range) = (range.to_owned(), if_range.to_owned());
            let request = Request { target: "/a.mp4".into(), range, if_range, ..Request::default() };
            let response = respond(root.path(), &request, &mut Cache::default());
            assert_eq!((response.status, text(response.body).as_str()), (status, body), "{}", request.range);
        }
    }
}

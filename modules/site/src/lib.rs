//! Serves a directory of files as a web site.

mod content;
mod respond;
mod route;

use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::{LazyLock, Mutex, PoisonError};

use wasip2::exports::http::incoming_handler::Guest;
use wasip2::http::types::{
    Fields, IncomingRequest, Method, OutgoingBody, OutgoingResponse, ResponseOutparam,
};
use wasip2::io::streams::OutputStream;

use content::Cache;
use respond::{Request, Response};

const CHUNK_BYTES: usize = 64 << 10;

static ROOT: LazyLock<PathBuf> =
    LazyLock::new(|| std::env::var_os("SITE_ROOT").unwrap_or("/www".into()).into());
static CACHE: LazyLock<Mutex<Cache>> = LazyLock::new(Mutex::default);

sampan_guest::reuse_instances!();

struct Site;

#[allow(unsafe_code, reason = "the export's symbols are generated")]
mod export {
    use super::Site;

    wasip2::http::proxy::export!(Site);
}

impl Guest for Site {
    fn handle(incoming: IncomingRequest, out: ResponseOutparam) {
        let headers = incoming.headers();
        let header = |name: &str| String::from_utf8_lossy(&headers.get(name).join(&b',')).into_owned();
        let request = Request {
            target: incoming.path_with_query().unwrap_or_default(),
            accept_encoding: header("accept-encoding"),
            if_none_match: header("if-none-match"),
            if_range: header("if-range"),
            range: header("range"),
        };

        let method = incoming.method();
        let response = match method {
            Method::Get | Method::Head => {
                let mut cache = CACHE.lock().unwrap_or_else(PoisonError::into_inner);
                respond::respond(&ROOT, &request, &mut cache)
            }
            _ => Response::text(405, "Method not allowed").with("allow", "GET, HEAD"),
        };
        // The client may have left, and then there is nobody to tell.
        drop(send(out, response, !matches!(method, Method::Head)));
    }
}

fn send(out: ResponseOutparam, mut response: Response, has_body: bool) -> io::Result<()> {
    let headers = Fields::new();
    for (name, value) in &response.headers {
        headers.append(name, value.as_bytes()).map_err(io::Error::other)?;
    }
    let outgoing = OutgoingResponse::new(headers);
    outgoing.set_status_code(response.status).map_err(|()| io::ErrorKind::InvalidInput)?;
    let body = outgoing.body().map_err(|()| io::ErrorKind::InvalidInput)?;
    ResponseOutparam::set(out, Ok(outgoing));

    if has_body {
        let stream = body.write().map_err(|()| io::ErrorKind::InvalidInput)?;
        copy(&mut response.body, &stream)?;
    }
    OutgoingBody::finish(body, None).map_err(io::Error::other)
}

/// The stream's own `Write` waits after each 4 KiB.
fn copy(from: &mut dyn Read, to: &OutputStream) -> io::Result<()> {
    let is_writable = to.subscribe();
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        is_writable.block();
        let room = to.check_write().map_err(io::Error::other)?;
        let room = usize::try_from(room).unwrap_or(CHUNK_BYTES).min(CHUNK_BYTES);
        let count = from.read(&mut buffer[..room])?;
        if count == 0 && room > 0 {
            return to.blocking_flush().map_err(io::Error::other);
        }
        to.write(&buffer[..count]).map_err(io::Error::other)?;
    }
}

//! A registry and web server without TLS, which keeps what is put at a path, and can fail.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};

use sampan_bundle::Digest;

#[derive(Default)]
pub(crate) struct State {
    pub(crate) files: BTreeMap<String, Vec<u8>>,
    pub(crate) ignores_ranges: bool,
    /// The `Authorization` header that is required.
    pub(crate) authorization: Option<&'static str>,
    /// Whether requests need a token, and uploads one that may push: others get 403 and no new challenge.
    pub(crate) wants_tokens: bool,
    /// Whether manifests with other media types than OCI's own are rejected, as by GitLab's registry.
    pub(crate) knows_only_oci: bool,
    /// How many more bytes of content are sent before connections are cut.
    pub(crate) budget: Option<usize>,
    /// The bytes of content that were sent.
    pub(crate) sent: usize,
}

pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    state: Arc<Mutex<State>>,
}

impl Server {
    pub(crate) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = Self { address: listener.local_addr().unwrap(), state: Arc::default() };
        let state = server.state.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let state = state.clone();
                std::thread::spawn(move || serve(&stream, &state));
            }
        });
        server
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

/// Answers one request.
fn serve(mut stream: &TcpStream, state: &Mutex<State>) -> Option<()> {
    let mut reader = BufReader::new(stream);
    if !reader.fill_buf().ok()?.first()?.is_ascii_uppercase() {
        stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").ok()?;
        return reader.read_to_end(&mut Vec::new()).ok().map(drop);
    }
    let lines: Vec<String> =
        reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let headers: BTreeMap<&str, &str> = lines.iter().filter_map(|line| line.split_once(": ")).collect();
    let mut body = vec![0; headers.get("content-length").map_or(0, |length| length.parse().unwrap())];
    reader.read_exact(&mut body).ok()?;
    let words: Vec<&str> = lines.first()?.split(' ').collect();
    let mut state = state.lock().unwrap();
    let (status, extra, mut content) = respond(&mut state, words[0], words[1], &headers, body);
    let head = format!(
        "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {}\r\n{extra}\r\n",
        content.len()
    );
    content.truncate(if words[0] == "HEAD" { 0 } else { state.budget.unwrap_or(usize::MAX) });
    state.budget = state.budget.map(|budget| budget - content.len());
    state.sent += content.len();
    drop(state);
    stream.write_all(&[head.into_bytes(), content].concat()).ok()
}

fn respond(
    state: &mut State,
    method: &str,
    path: &str,
    headers: &BTreeMap<&str, &str>,
    body: Vec<u8>,
) -> (u16, String, Vec<u8>) {
    if state.authorization.is_some() && headers.get("authorization").copied() != state.authorization {
        return (401, "www-authenticate: Basic realm=\"test\"\r\n".to_owned(), Vec::new());
    }
    if state.wants_tokens {
        if path.starts_with("/token") {
            let token = if path.contains("push") { "push" } else { "pull" };
            return (200, String::new(), serde_json::json!({ "token": token }).to_string().into_bytes());
        }
        let Some(token) = headers.get("authorization") else {
            let challenge =
                format!("Bearer realm=\"http://{}/token\",scope=\"repository:shop:pull\"", headers["host"]);
            return (401, format!("www-authenticate: {challenge}\r\n"), Vec::new());
        };
        if ["POST", "PUT"].contains(&method) && *token != "Bearer push" {
            return (403, String::new(), Vec::new());
        }
    }
    if state.knows_only_oci && method == "PUT" && path.contains("/manifests/") {
        let text = String::from_utf8_lossy(&body);
        if text.split("\"mediaType\":\"").skip(1).any(|rest| !rest.starts_with("application/vnd.oci.image."))
        {
            return (400, String::new(), br#"{"errors": [{"code": "MANIFEST_INVALID"}]}"#.to_vec());
        }
    }
    if method == "POST" {
        return (202, "location: /upload?state=1\r\n".to_owned(), Vec::new());
    }
    if method == "PUT" {
        let digest = Digest::of(&body);
        if path.starts_with("/upload") {
            assert_eq!(path, format!("/upload?state=1&digest=sha256%3A{}", digest.hex()));
            state.files.insert(format!("/v2/shop/blobs/{digest}"), body);
        } else {
            state.files.insert(format!("/v2/shop/manifests/{digest}"), body.clone());
            state.files.insert(path.to_owned(), body);
        }
        return (201, String::new(), Vec::new());
    }
    if path == "/v2/shop/tags/list" {
        let names = state.files.keys().filter_map(|path| path.strip_prefix("/v2/shop/manifests/"));
        let tags: Vec<_> = names.filter(|name| !name.contains(':')).collect();
        return (200, String::new(), serde_json::json!({ "tags": tags }).to_string().into_bytes());
    }
    let Some(file) = state.files.get(path) else { return (404, String::new(), Vec::new()) };
    let digest = Digest::of(file);
    let etag = format!("\"{digest}\"");
    let extra = format!("docker-content-digest: {digest}\r\netag: {etag}\r\n");
    if headers.get("if-none-match") == Some(&etag.as_str()) {
        return (304, extra, Vec::new());
    }
    match headers.get("range").and_then(|range| range.strip_prefix("bytes=")?.split_once('-')) {
        Some((from, to)) if !state.ignores_ranges => {
            let (from, to): (usize, usize) = (from.parse().unwrap(), to.parse().unwrap_or(file.len() - 1));
            (
                206,
                format!("{extra}content-range: bytes {from}-{to}/{}\r\n", file.len()),
                file[from..=to].to_vec(),
            )
        }
        _ => (200, extra, file.clone()),
    }
}

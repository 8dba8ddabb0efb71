//! The dashboard, a web page that shows the cluster: static files, built from `ui/`. Users sign in with their own
//! tokens, and the page sends requests to the API like any other client. It gets the readiness of objects from
//! `verdicts`, and its watches go through `watches`.

mod verdicts;
mod watches;

use std::sync::{Arc, Mutex, PoisonError, Weak};

use futures::future::BoxFuture;
use http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderName, LOCATION};
use http::request::Parts;
use http::{HeaderValue, Method, Response, StatusCode};
use sampan_apiserver::{Body, PageData, Pages};
use sampan_util::hex;

use sampan_base::features::DASHBOARD;

const INDEX: &str = include_str!("../../../../ui/dist/index.html");
// Compressed by `build.rs`.
const STYLE: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/app.css.zst"));
const SCRIPT: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/app.js.zst"));

// The files, while responses with them are under way: anybody may request them, any number of times.
static UNPACKED_STYLE: Mutex<Weak<Vec<u8>>> = Mutex::new(Weak::new());
static UNPACKED_SCRIPT: Mutex<Weak<Vec<u8>>> = Mutex::new(Weak::new());

/// The URL path of the dashboard.
pub const PATH: &str = "/ui/";
/// The URL path at which users who have signed in get the name of the cluster.
pub const CLUSTER_PATH: &str = "/ui/cluster";

/// The dashboard's files, for the API server.
pub(crate) fn pages() -> Pages {
    Arc::new(page)
}

/// What the dashboard requests beside the API, for the API server.
pub(crate) fn data(cluster: String) -> PageData {
    Arc::new(move |request, api| {
        if request.uri.path() == CLUSTER_PATH {
            return Some(Box::pin(std::future::ready(cluster_name(&cluster, None))));
        }
        from_api(request, || kube::Client::new(api, "default"))
    })
}

/// Responds to a request for verdicts or watches, with a client that acts for its user; `None` for another request.
pub fn from_api(
    request: &Parts,
    client: impl FnOnce() -> kube::Client,
) -> Option<BoxFuture<'static, Response<Body>>> {
    if !DASHBOARD.is_built || request.method != Method::GET {
        return None;
    }
    if request.uri.path() == watches::PATH {
        return Some(watches::respond(request, client()));
    }
    Some(Box::pin(verdicts::Query::parse(&request.uri)?.respond(client())))
}

/// The response at [`CLUSTER_PATH`].
pub fn cluster_name(name: &str, description: Option<&str>) -> Response<Body> {
    file(serde_json::json!({"name": name, "description": description}).to_string().into(), "application/json")
}

/// The response for a URL path; `None` if the path does not belong to the dashboard.
pub fn page(path: &str) -> Option<Response<Body>> {
    if !DASHBOARD.is_built {
        return None;
    }
    Some(match path.strip_prefix("/ui")? {
        "" => {
            let mut response = Response::new(Body::empty());
            *response.status_mut() = StatusCode::PERMANENT_REDIRECT;
            response.headers_mut().insert(LOCATION, HeaderValue::from_static(PATH));
            response
        }
        "/" | "/index.html" => index(),
        "/app.css" => file(unpacked(STYLE, &UNPACKED_STYLE)?, "text/css; charset=utf-8"),
        "/app.js" => file(unpacked(SCRIPT, &UNPACKED_SCRIPT)?, "text/javascript; charset=utf-8"),
        _ => return None,
    })
}

/// The content of a compressed file, which concurrent responses share.
#[allow(clippy::disallowed_methods, reason = "the input is built into the binary")]
fn unpacked(packed: &[u8], shared: &Mutex<Weak<Vec<u8>>>) -> Option<Body> {
    struct Content(Arc<Vec<u8>>);
    impl AsRef<[u8]> for Content {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }
    let mut shared = shared.lock().unwrap_or_else(PoisonError::into_inner);
    let content = shared.upgrade().or_else(|| zstd::decode_all(packed).ok().map(Arc::new))?;
    *shared = Arc::downgrade(&content);
    Some(bytes::Bytes::from_owner(Content(content)).into())
}

/// The HTML page. Its content security policy allows only files from this server, and style sheets with a nonce that
/// is new for each response: the terminal component creates style sheets at run time.
fn index() -> Response<Body> {
    let mut nonce = [0; 16];
    // Without random numbers the nonce is empty: the terminal then works, but lacks its styles.
    let nonce = getrandom::fill(&mut nonce).map(|()| hex::encode(&nonce)).unwrap_or_default();
    let policy = format!(
        "default-src 'none'; script-src 'self'; style-src 'self' 'nonce-{nonce}'; img-src data:; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    );
    let mut response = file(Body::from(INDEX.replace("{nonce}", &nonce)), "text/html; charset=utf-8");
    if let Ok(policy) = HeaderValue::from_bytes(policy.as_bytes()) {
        response.headers_mut().insert(CONTENT_SECURITY_POLICY, policy);
    }
    response
}

fn file(body: Body, kind: &'static str) -> Response<Body> {
    let mut response = Response::new(body);
    for (name, value) in [
        (CONTENT_TYPE, kind),
        (CACHE_CONTROL, "no-cache"),
        (HeaderName::from_static("x-content-type-options"), "nosniff"),
        (HeaderName::from_static("referrer-policy"), "no-referrer"),
        (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_allows_only_its_own_files() {
        let first = page("/ui/").unwrap();
        let policy =
            |page: &Response<Body>| page.headers()[CONTENT_SECURITY_POLICY].to_str().unwrap().to_owned();
        assert!(policy(&first).starts_with("default-src 'none'; script-src 'self'; "));
        assert!(!policy(&first).contains("unsafe"));
        assert_ne!(policy(&first), policy(&page("/ui/").unwrap()), "a number that is new each time");
        assert_eq!(page("/ui").unwrap().headers()[LOCATION], "/ui/");
        assert!(page("/ui/app.js").is_some() && page("/ui/app.css").is_some());
        for other in ["/ui/none", "/uix", "/api", "/"] {
            assert!(page(other).is_none(), "{other}");
        }
    }
}

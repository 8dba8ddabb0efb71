//! The authorities for a guest's requests to the API server. `wasi:http` gives a guest no way to name any.

use http::Uri;

use crate::container::Container;
use crate::fs::inside;

const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const MAX_BYTES: usize = 1 << 20;

/// The authorities of the container's service account, in PEM; `None` for a request to another server, or without an account.
pub(super) async fn authorities(container: &Container, uri: &Uri) -> Option<Vec<u8>> {
    let host = uri.host().filter(|_| uri.scheme_str() == Some("https"))?.trim_matches(['[', ']']);
    let launch = container.launched().ok()?;
    let by_name = matches!(host, "kubernetes" | "kubernetes.default" | "kubernetes.default.svc")
        || host.starts_with("kubernetes.default.svc.");
    if !by_name && launch.variable("KUBERNETES_SERVICE_HOST") != Some(host) {
        return None;
    }
    let launch = launch.clone();
    let read =
        crate::host::blocking(move || match inside::directory(&launch.files, SERVICE_ACCOUNT.as_ref())? {
            Some(account) => inside::read(&account, "ca.crt", MAX_BYTES),
            None => Ok(None),
        });
    read.await.ok()?
}

//! HTTP requests to applications and to the dashboard, without credentials.

use std::error::Error;
use std::time::Duration;

use http::{Method, Uri};
use kube::client::Body;

/// Ends a request that hangs; tests that poll then repeat it.
const TIMEOUT: Duration = Duration::from_mins(1);

/// A request on a connection of its own. It accepts any certificate.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    method: Method,
    url: Uri,
    headers: Vec<(&'static str, String)>,
    body: String,
}

impl Request {
    pub(crate) fn get(url: &str) -> Self {
        Self { method: Method::GET, url: url.parse().unwrap(), headers: Vec::new(), body: String::new() }
    }

    pub(crate) fn post(url: &str, body: &str) -> Self {
        Self { method: Method::POST, body: body.to_owned(), ..Self::get(url) }
    }

    pub(crate) fn header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.push((name, value.to_owned()));
        self
    }

    /// Returns the response's status code and body, or the error with its causes.
    pub(crate) async fn send(&self) -> Result<(u16, String), String> {
        let response = tokio::time::timeout(TIMEOUT, self.exchange()).await;
        response.map_err(|error| error.to_string())?.map_err(|error| sampan_util::error::chain(&*error))
    }

    async fn exchange(&self) -> Result<(u16, String), Box<dyn Error>> {
        // The first test installs it for the process.
        drop(sampan_http::tls::provider().install_default());
        let origin = format!("{}://{}", self.url.scheme().unwrap(), self.url.authority().unwrap());
        let mut config = kube::Config::new(origin.parse()?);
        config.accept_invalid_certs = true;
        config.root_cert = Some(Vec::new());
        config.default_retry = false;
        let path = self.url.path_and_query().unwrap().as_str();
        let mut request = http::Request::builder().method(&self.method).uri(path);
        for (name, value) in &self.headers {
            request = request.header(*name, value);
        }
        let request = request.body(Body::from(self.body.clone().into_bytes()))?;
        let (head, body) = kube::Client::try_from(config)?.send(request).await?.into_parts();
        Ok((head.status.as_u16(), String::from_utf8_lossy(&body.collect_bytes().await?).into_owned()))
    }
}

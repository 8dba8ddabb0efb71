//! Single requests.

use std::time::Duration;
use std::{env, fs, io};

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use super::http::{Request, Response};
use crate::host::{self, Deadline};

const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
pub(super) const JSON: &str = "application/json";

/// Why a request failed.
#[derive(Debug)]
pub enum Error {
    /// The API server refused it.
    Status {
        /// The HTTP status: 403 without the permission, 404 without the object, 409 after another's change.
        code: u16,
        /// The server's message.
        message: String,
    },
    /// No valid answer came; a write may have happened.
    Io(io::Error),
}

impl std::fmt::Display for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Status { code, message } => write!(f, "{message} ({code})"),
            Self::Io(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for Error {}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// A client with the permissions of the pod's service account. Paths are the API's, and may have a query.
#[derive(Clone, Debug)]
pub struct Client {
    /// The namespace for [`Client::path`]; at first the pod's.
    pub namespace: String,
    /// The time limit of a request; at first 30 seconds.
    pub timeout: Duration,
    server: String,
}

impl Client {
    /// The client of this pod.
    ///
    /// # Errors
    /// When the pod has no service account token.
    pub fn new() -> Result<Self, Error> {
        host::require()?;
        let server = match (env::var("KUBERNETES_SERVICE_HOST"), env::var("KUBERNETES_SERVICE_PORT")) {
            (Ok(host), Ok(port)) if host.contains(':') => format!("[{host}]:{port}"),
            (Ok(host), Ok(port)) => format!("{host}:{port}"),
            _ => "kubernetes.default.svc".to_owned(),
        };
        Ok(Self { namespace: account("namespace")?, timeout: Duration::from_secs(30), server })
    }

    /// The path of `deployments`, `deployments/web` or `deployments/web/scale` of `apps/v1` in the namespace.
    pub fn path(&self, api_version: &str, resource: &str) -> String {
        let root = if api_version.contains('/') { "apis" } else { "api" };
        format!("/{root}/{api_version}/namespaces/{}/{resource}", self.namespace)
    }

    /// Reads an object or a list.
    pub fn get(&self, path: &str) -> Result<Value, Error> {
        parse(&self.request("GET", path, JSON, &[])?)
    }

    /// Creates an object in the collection at this path.
    pub fn create(&self, path: &str, object: &Value) -> Result<Value, Error> {
        self.write("POST", path, JSON, object)
    }

    /// Replaces an object, unless it has changed since its `resourceVersion`.
    pub fn replace(&self, path: &str, object: &Value) -> Result<Value, Error> {
        self.write("PUT", path, JSON, object)
    }

    /// Changes an object by a JSON merge patch.
    pub fn patch(&self, path: &str, patch: &Value) -> Result<Value, Error> {
        self.write("PATCH", path, "application/merge-patch+json", patch)
    }

    /// Creates or changes an object by server-side apply; `manager` takes over the fields of other managers.
    pub fn apply(&self, path: &str, manager: &str, object: &Value) -> Result<Value, Error> {
        let path = with_query(path, &[("fieldManager", manager), ("force", "true")]);
        self.write("PATCH", &path, "application/apply-patch+yaml", object)
    }

    /// Deletes an object.
    pub fn delete(&self, path: &str) -> Result<(), Error> {
        self.request("DELETE", path, JSON, &[]).map(drop)
    }

    /// Sends any request, and returns the body of a successful response.
    pub fn request(
        &self,
        method: &str,
        path: &str,
        content_type: &str,
        body: &[u8],
    ) -> Result<Vec<u8>, Error> {
        let deadline = Deadline::after(self.timeout);
        Ok(self.send(method, path, content_type, body)?.read_to_end(deadline)?)
    }

    fn write(&self, method: &str, path: &str, content_type: &str, body: &Value) -> Result<Value, Error> {
        parse(&self.request(method, path, content_type, body.to_string().as_bytes())?)
    }

    pub(super) fn send(
        &self,
        method: &str,
        path: &str,
        content_type: &str,
        body: &[u8],
    ) -> Result<Response, Error> {
        let deadline = Deadline::after(self.timeout);
        // The node replaces the token before it expires.
        let bearer = format!("Bearer {}", account("token")?);
        let headers = &[("authorization", bearer.as_str()), ("content-type", content_type)];
        let response = Request { method, server: &self.server, path, headers, body }.send(deadline)?;
        if response.status < 300 {
            return Ok(response);
        }
        let body = response.read_to_end(deadline)?;
        let message = match parse(&body) {
            Ok(status) => text(&status, "/message").to_owned(),
            Err(_) => String::from_utf8_lossy(&body).into_owned(),
        };
        Err(Error::Status { code: response.status, message })
    }
}

fn account(file: &str) -> io::Result<String> {
    let read = fs::read_to_string(format!("{ACCOUNT}/{file}")).map(|text| text.trim().to_owned());
    read.map_err(|error| io::Error::new(error.kind(), format!("{ACCOUNT}/{file}: {error}")))
}

pub(super) fn parse(bytes: &[u8]) -> Result<Value, Error> {
    Ok(serde_json::from_slice(bytes).map_err(io::Error::from)?)
}

/// The text at a JSON pointer; empty if there is none.
pub(super) fn text<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

pub(super) fn with_query(path: &str, parameters: &[(&str, &str)]) -> String {
    parameters.iter().fold(path.to_owned(), |path, (name, value)| {
        let separator = if path.contains('?') { '&' } else { '?' };
        format!("{path}{separator}{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC))
    })
}

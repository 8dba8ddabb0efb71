//! Aggregated APIs: groups and versions that other servers serve, as `APIService` objects define. This server
//! forwards requests to them with the user's name in headers, and authenticates itself by a client certificate of
//! the front proxy.

use std::sync::Arc;

use http::header::{HeaderName, HeaderValue};
use http::{HeaderMap, Request, Response};
use jiff::{SignedDuration, Timestamp};
use parking_lot::{Mutex, RwLock};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use sampan_api::meta::ObjectMeta;
use sampan_api::status::Status;
use sampan_pki::{FrontProxy, Identity, PkiError};
use serde_json::{Value, json};

use crate::auth::UserInfo;
use crate::body::Body;
use crate::objects::ObjectReader;
use crate::webhook::{SendError, TlsOptions, WebhookClient};
use sampan_kinds::validation::view::{int, is_set, map, member, opt_text, part, text};

/// The name of the secret in `kube-system` with the front proxy's certificate authority (CA).
pub(crate) const FRONT_PROXY_CA_SECRET: &str = "front-proxy-ca";

/// The validity of the front proxy's client certificate. After half of it, a new certificate is made.
const CERTIFICATE_VALIDITY: SignedDuration = SignedDuration::from_hours(24 * 365);

const PREFIX: &str = "x-remote-";

/// An aggregated API: one version of a group that another server serves.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Remote {
    /// The name of the `APIService`, such as `v1.example.com`.
    pub(crate) name: String,
    pub(crate) group: String,
    pub(crate) version: String,
    /// `groupPriorityMinimum` and `versionPriority`: groups and versions with higher values come first in
    /// discovery.
    pub(crate) priority: (i64, i64),
    /// Address and CA of the server, in the form of a webhook's `clientConfig`.
    client: Value,
    /// Whether any server certificate is accepted (`insecureSkipTLSVerify`).
    skip_verify: bool,
    /// The resources that the server serves (`APIResourceList`); `None` while it is not available.
    pub(crate) resources: Option<Value>,
}

impl Remote {
    /// Reads an `APIService`; `None` if it names no service, so that this server serves the API itself.
    pub(crate) fn of(object: &Value) -> Option<Self> {
        let spec = member(object, "spec");
        let service = part(spec, "service")?;
        let place = json!({"namespace": text(service, "namespace"), "name": text(service, "name"),
            "port": int(service, "port")});
        Some(Self {
            name: ObjectMeta::of(object).name().to_owned(),
            group: text(spec, "group").to_owned(),
            version: text(spec, "version").to_owned(),
            priority: (
                int(spec, "groupPriorityMinimum").unwrap_or_default(),
                int(spec, "versionPriority").unwrap_or_default(),
            ),
            client: json!({"service": place, "caBundle": opt_text(spec, "caBundle")}),
            skip_verify: is_set(spec, "insecureSkipTLSVerify"),
            resources: None,
        })
    }

    /// Namespace, name and port of the server's service.
    pub(crate) fn service(&self) -> &Value {
        member(&self.client, "service")
    }
}

/// Why a request was not forwarded to the server of an aggregated API.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ForwardError {
    /// The secret with the front proxy's CA could not be read.
    #[error(transparent)]
    Lookup(#[from] Status),
    #[error("front proxy CA not found")]
    CaNotFound,
    #[error("failed to read the front proxy CA")]
    CaUnreadable,
    #[error(transparent)]
    Certificate(#[from] PkiError),
    #[error(transparent)]
    Send(#[from] SendError),
}

/// All aggregated APIs, and the client that forwards requests to them.
pub(crate) struct Remotes {
    objects: ObjectReader,
    webhooks: WebhookClient,
    all: RwLock<Arc<Vec<Arc<Remote>>>>,
    /// The front proxy's client certificate and key, and the time at which they have to be replaced.
    identity: Mutex<Option<(Timestamp, Arc<Identity>)>>,
}

impl Remotes {
    pub(crate) fn new(objects: ObjectReader, webhooks: WebhookClient) -> Self {
        Self { objects, webhooks, all: RwLock::default(), identity: Mutex::default() }
    }

    /// All aggregated APIs, in the order of discovery.
    pub(crate) fn all(&self) -> Arc<Vec<Arc<Remote>>> {
        Arc::clone(&self.all.read())
    }

    /// Replaces the list of aggregated APIs.
    pub(crate) fn replace(&self, mut all: Vec<Arc<Remote>>) {
        all.sort_by(|a, b| b.priority.cmp(&a.priority).then_with(|| a.name.cmp(&b.name)));
        *self.all.write() = Arc::new(all);
    }

    /// The aggregated API for a version of a group.
    pub(crate) fn find(&self, group: &str, version: &str) -> Option<Arc<Remote>> {
        self.all.read().iter().find(|remote| remote.group == group && remote.version == version).cloned()
    }

    /// Forwards a user's request to the server of an aggregated API. The response body may be a stream.
    pub(crate) async fn send(
        &self,
        remote: &Remote,
        user: &UserInfo,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, ForwardError> {
        let identity = self.identity().await?;
        set_user_headers(user, request.headers_mut());
        let options = TlsOptions { identity: Some(&identity), skip_verify: remote.skip_verify };
        Ok(Box::pin(self.webhooks.send(&remote.client, &options, request)).await?)
    }

    /// The front proxy's client certificate and key, which let this server name the user of a request. All API
    /// servers of the cluster use the same CA for them.
    async fn identity(&self) -> Result<Arc<Identity>, ForwardError> {
        let now = Timestamp::now();
        if let Some((until, identity)) = &*self.identity.lock()
            && now < *until
        {
            return Ok(Arc::clone(identity));
        }
        let secret = self.objects.core("secrets", "kube-system", FRONT_PROXY_CA_SECRET).await?;
        let secret = secret.ok_or(ForwardError::CaNotFound)?;
        let authority = FrontProxy::open(stored(&secret)?)?;
        let identity = authority.client(now, CERTIFICATE_VALIDITY)?;
        let identity = Arc::new(identity);
        let until = now.saturating_add(CERTIFICATE_VALIDITY / 2).unwrap_or(now);
        *self.identity.lock() = Some((until, Arc::clone(&identity)));
        Ok(identity)
    }
}

/// Certificate and key in a secret of type `kubernetes.io/tls`.
fn stored(secret: &Value) -> Result<Identity, ForwardError> {
    use base64::Engine as _;
    let field = |name: &str| {
        let text = text(member(secret, "data"), name);
        let bytes = base64::engine::general_purpose::STANDARD.decode(text).ok();
        bytes.and_then(|bytes| String::from_utf8(bytes).ok()).ok_or(ForwardError::CaUnreadable)
    };
    Ok(Identity { certificate_pem: field("tls.crt")?, key_pem: field("tls.key")? })
}

/// Sets the `X-Remote-…` headers to the user's name, UID, groups and extra values. Such headers from the client are
/// removed, so that it cannot pose as another user.
fn set_user_headers(user: &UserInfo, headers: &mut HeaderMap) {
    let claimed: Vec<HeaderName> =
        headers.keys().filter(|name| name.as_str().starts_with(PREFIX)).cloned().collect();
    for name in claimed {
        headers.remove(name);
    }
    let mut say = |name: &str, value: &str| {
        let name = HeaderName::from_bytes(format!("{PREFIX}{name}").as_bytes());
        if let (Ok(name), Ok(value)) = (name, HeaderValue::from_bytes(value.as_bytes())) {
            headers.append(name, value);
        }
    };
    say("user", &user.name);
    if !user.uid.is_empty() {
        say("uid", &user.uid);
    }
    user.groups.iter().for_each(|group| say("group", group));
    for (key, values) in &user.extra {
        let key = utf8_percent_encode(&key.to_lowercase(), NON_ALPHANUMERIC).to_string();
        values.iter().for_each(|value| say(&format!("extra-{key}"), value));
    }
}

/// The data of the ConfigMap `extension-apiserver-authentication`: what the server of an aggregated API needs to
/// authenticate requests from this server.
pub(crate) fn authentication(client_authorities: &str, front_proxy: &str) -> Value {
    json!({
        "client-ca-file": client_authorities,
        "requestheader-allowed-names": format!("[\"{}\"]", sampan_pki::FRONT_PROXY),
        "requestheader-client-ca-file": front_proxy,
        "requestheader-extra-headers-prefix": "[\"X-Remote-Extra-\"]",
        "requestheader-group-headers": "[\"X-Remote-Group\"]",
        "requestheader-uid-headers": "[\"X-Remote-Uid\"]",
        "requestheader-username-headers": "[\"X-Remote-User\"]",
    })
}

/// Whether a ConfigMap has exactly this data.
pub(crate) fn has_data(object: &Value, data: &Value) -> bool {
    Some(map(object, "data")) == data.as_object()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_asks_is_said_by_us_alone() {
        let mut headers = HeaderMap::new();
        headers.insert("x-remote-user", HeaderValue::from_static("root"));
        headers.insert("x-remote-extra-a", HeaderValue::from_static("b"));
        headers.insert("accept", HeaderValue::from_static("*/*"));
        let mut user = UserInfo::new("jane", ["devs"]);
        user.extra.insert("example.com/Key".into(), vec!["v".into()]);
        set_user_headers(&user, &mut headers);
        let said = |name: &str| -> Vec<String> {
            headers.get_all(name).iter().map(|value| value.to_str().unwrap().to_owned()).collect()
        };
        assert_eq!(said("x-remote-user"), ["jane"]);
        assert_eq!(said("x-remote-group"), ["devs", "system:authenticated"]);
        assert_eq!(said("x-remote-extra-example%2ecom%2fkey"), ["v"]);
        assert_eq!(said("x-remote-extra-a"), [""; 0]);
        assert_eq!(said("accept"), ["*/*"]);
    }

    #[test]
    fn services_without_a_service_are_ours() {
        let object = |service: Value| json!({"metadata": {"name": "v1.a.b"}, "spec": {"group": "a.b", "version": "v1", "service": service}});
        assert_eq!(Remote::of(&object(Value::Null)), None);
        let remote = Remote::of(&object(json!({"namespace": "n", "name": "s", "port": 443}))).unwrap();
        assert_eq!((&*remote.group, &remote.service()["name"]), ("a.b", &json!("s")));
    }
}

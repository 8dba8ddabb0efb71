//! Listeners of gateways, and which routes may attach to them.

pub(super) use sampan_util::json::text;
use serde_json::Value;

use super::conditions::Condition;
use super::plan::Observed;
use sampan_api::gateway::{Audience, Certificate, GROUP};
use sampan_api::selector::LabelSelector;

/// A listener of a gateway that nodes serve.
pub(super) struct Listener<'a> {
    pub(super) spec: &'a Value,
    pub(super) name: &'a str,
    /// The gateway's namespace.
    pub(super) namespace: &'a str,
    pub(super) tls: bool,
    pub(super) host: String,
    pub(super) certificates: Vec<Certificate>,
    pub(super) accepted: Condition,
    pub(super) resolved: Condition,
    /// The number of attached routes.
    pub(super) routes: usize,
}

/// The elements of the list at a JSON pointer; empty if there is none.
pub(super) fn list<'a>(object: &'a Value, pointer: &str) -> &'a [Value] {
    object.pointer(pointer).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
}

/// Whether a listener must refuse clients without a valid certificate.
fn requires_client_certificates(listener: &Value, gateway: &Value) -> bool {
    let for_port =
        list(gateway, "/spec/tls/frontend/perPort").iter().find(|one| one["port"] == listener["port"]);
    let validation = match for_port {
        Some(settings) => settings.pointer("/tls/validation"),
        None => gateway.pointer("/spec/tls/frontend/default/validation"),
    };
    let mut validations = validation.into_iter().chain(listener.pointer("/tls/frontendValidation"));
    validations.any(|validation| text(validation, "/mode") != "AllowInsecureFallback")
}

impl<'a> Listener<'a> {
    pub(super) fn read(spec: &'a Value, gateway: &'a Value, observed: &Observed<'_>) -> Self {
        let namespace = text(gateway, "/metadata/namespace");
        let (protocol, port) = (text(spec, "/protocol"), spec["port"].as_u64().unwrap_or_default());
        let accepted = match (protocol, port) {
            ("HTTPS", 443) if requires_client_certificates(spec, gateway) => Condition::no(
                "Accepted",
                "UnsupportedValue",
                "validation of client certificates is not supported",
            ),
            ("HTTP", 80) | ("HTTPS", 443) => Condition::yes("Accepted", "Accepted"),
            ("HTTP" | "HTTPS", _) => Condition::no(
                "Accepted",
                "PortUnavailable",
                "listener port must be 80 for HTTP or 443 for HTTPS; these map to the nodes' HTTP and HTTPS ports",
            ),
            _ => Condition::no(
                "Accepted",
                "UnsupportedProtocol",
                "only the HTTP and HTTPS protocols are supported",
            ),
        };
        let mut listener = Self {
            spec,
            name: text(spec, "/name"),
            namespace,
            tls: protocol == "HTTPS",
            host: text(spec, "/hostname").to_ascii_lowercase(),
            certificates: Vec::new(),
            accepted,
            resolved: Condition::yes("ResolvedRefs", "ResolvedRefs"),
            routes: 0,
        };
        if listener.tls {
            listener.read_certificates(observed);
        }
        listener
    }

    fn read_certificates(&mut self, observed: &Observed<'_>) {
        let no = |reason, message: String| Condition::no("ResolvedRefs", reason, message);
        if text(self.spec, "/tls/mode") == "Passthrough" {
            self.accepted = Condition::no(
                "Accepted",
                "UnsupportedProtocol",
                "TLS passthrough is not supported: the nodes terminate TLS",
            );
        }
        for named in list(self.spec, "/tls/certificateRefs") {
            let name = text(named, "/name");
            let namespace = Some(text(named, "/namespace")).filter(|given| !given.is_empty());
            let namespace = namespace.unwrap_or(self.namespace);
            if !matches!(text(named, "/kind"), "" | "Secret") || !text(named, "/group").is_empty() {
                self.resolved =
                    no("InvalidCertificateRef", "certificateRefs must refer to secrets".to_owned());
            } else if !observed.grants((GROUP, "Gateway", self.namespace), ("", "Secret", namespace, name)) {
                let why = format!("no ReferenceGrant permits the reference to secret {namespace}/{name}");
                self.resolved = no("RefNotPermitted", why);
            } else if !(observed.has_secret)(namespace, name) {
                let why = format!("secret {namespace}/{name} not found or has no certificate");
                self.resolved = no("InvalidCertificateRef", why);
            } else {
                let (namespace, secret) = (namespace.to_owned(), name.to_owned());
                let (host, audience) = (self.host.clone(), Audience::default());
                self.certificates.push(Certificate { host, namespace, secret, audience });
            }
        }
        if self.certificates.is_empty() && self.resolved.is_true() {
            self.resolved = no("InvalidCertificateRef", "the listener has no certificateRefs".to_owned());
        }
    }

    /// Whether nodes serve this listener.
    pub(super) fn is_served(&self) -> bool {
        self.accepted.is_true() && self.resolved.is_true()
    }

    /// Whether HTTP routes of a namespace may attach to it (`allowedRoutes`).
    pub(super) fn allows_routes_from(&self, namespace: &str, observed: &Observed<'_>) -> bool {
        let kinds = list(self.spec, "/allowedRoutes/kinds");
        if !kinds.is_empty() && kinds.iter().all(|kind| text(kind, "/kind") != "HTTPRoute") {
            return false;
        }
        match text(self.spec, "/allowedRoutes/namespaces/from") {
            "All" => true,
            "Selector" => {
                let selector = self.spec.pointer("/allowedRoutes/namespaces/selector");
                let labels = (observed.labels)(namespace);
                LabelSelector::from_json(selector)
                    .is_ok_and(|selector| selector.matches_by(|name| labels.get(name).map(String::as_str)))
            }
            _ => namespace == self.namespace,
        }
    }
}

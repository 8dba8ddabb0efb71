//! What the API server, the controllers and the nodes agree on about ingresses: which of them the nodes
//! serve, and which annotations act.

use std::collections::BTreeMap;

use serde_json::Value;

/// The class that every cluster has.
pub const CLASS: &str = "sampan";

/// The controller that a class names whose ingresses the nodes serve.
pub const CONTROLLER: &str = "sampan.dev/ingress";

/// The annotation that named a class before there was a field for it.
pub const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";

/// The annotation of the class that ingresses get which name none.
pub const IS_DEFAULT: &str = "ingressclass.kubernetes.io/is-default-class";

/// The place of classes in the store.
pub const CLASSES: &str = "networking.k8s.io/ingressclasses";

/// The field label by which the API server finds the class that an ingress names, by field or annotation.
pub const CLASS_FIELD: &str = "spec.ingressClassName";

/// The annotation of a service with its own address that names the node which answers for this address.
pub const BALANCER_NODE: &str = "sampan.dev/load-balancer-node";

/// What stands before the annotations that most charts carry.
pub const NGINX: &str = "nginx.ingress.kubernetes.io/";

/// A class, as far as it matters here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Class {
    /// Its name.
    pub name: String,
    /// The controller that serves its ingresses.
    pub controller: String,
    /// Whether ingresses that name no class get it.
    pub is_default: bool,
}

impl Class {
    /// From the parts of an `IngressClass`: its name, its annotations, its controller.
    pub fn new(
        name: Option<&str>,
        annotations: Option<&BTreeMap<String, String>>,
        controller: Option<&str>,
    ) -> Self {
        Self {
            name: name.unwrap_or_default().to_owned(),
            controller: controller.unwrap_or_default().to_owned(),
            is_default: annotations.and_then(|all| all.get(IS_DEFAULT)).is_some_and(|value| value == "true"),
        }
    }

    /// From an `IngressClass`.
    pub fn of(object: &Value) -> Self {
        let text =
            |pointer: &str| object.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned();
        let annotation = object.get("metadata").and_then(|meta| meta.get("annotations")?.get(IS_DEFAULT));
        Self {
            name: text("/metadata/name"),
            controller: text("/spec/controller"),
            is_default: annotation.and_then(Value::as_str) == Some("true"),
        }
    }
}

/// The effect of an annotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It is honoured.
    Acts,
    /// It sizes the buffers of a proxy that has them. Here there are none: nothing is lost without it.
    Needless,
    /// It guards what is behind the ingress, and cannot be honoured: all requests are refused.
    Closes,
    /// It does nothing.
    Ignored,
}

const ACTING: &[&str] = &[
    "allowlist-source-range",
    "app-root",
    "backend-protocol",
    "canary",
    "canary-by-cookie",
    "canary-by-header",
    "canary-by-header-pattern",
    "canary-by-header-value",
    "canary-weight",
    "canary-weight-total",
    "denylist-source-range",
    "enable-access-log",
    "force-ssl-redirect",
    "limit-allowlist",
    "limit-burst-multiplier",
    "limit-connections",
    "limit-rpm",
    "limit-rps",
    "limit-whitelist",
    "permanent-redirect",
    "permanent-redirect-code",
    "proxy-body-size",
    "proxy-connect-timeout",
    "proxy-read-timeout",
    "proxy-send-timeout",
    "rewrite-target",
    "ssl-redirect",
    "temporal-redirect",
    "upstream-vhost",
    "use-regex",
    "whitelist-source-range",
];

const NEEDLESS: &[&str] = &[
    "client-body-buffer-size",
    "proxy-buffer-size",
    "proxy-buffering",
    "proxy-buffers-number",
    "proxy-http-version",
    "proxy-max-temp-file-size",
    "proxy-request-buffering",
];

/// The restrictions that are not implemented.
const CLOSING: &[&str] = &[
    "auth-secret",
    "auth-tls-match-cn",
    "auth-tls-secret",
    "auth-tls-verify-client",
    "auth-type",
    "auth-url",
    "enable-modsecurity",
    "enable-owasp-core-rules",
    "global-rate-limit",
    "modsecurity-snippet",
    "proxy-ssl-verify",
    "ssl-passthrough",
];

/// The annotations with nginx's own configuration.
const SNIPPETS: &[&str] = &["configuration-snippet", "server-snippet"];

/// Traefik's restrictions, and those under the prefix that ingress-nginx had at first, which other controllers still read.
const CLOSING_ELSEWHERE: &[&str] = &[
    "ingress.kubernetes.io/auth-type",
    "ingress.kubernetes.io/auth-url",
    "ingress.kubernetes.io/whitelist-source-range",
    "traefik.ingress.kubernetes.io/router.middlewares",
    "traefik.ingress.kubernetes.io/router.tls.options",
    "traefik.ingress.kubernetes.io/whitelist-source-range",
];

/// Whether nginx's configuration has a directive that refuses requests.
fn restricts(snippet: &str) -> bool {
    let code: Vec<&str> = snippet.lines().filter(|line| !line.trim_start().starts_with('#')).collect();
    code.join("\n").split([';', '{', '}']).any(|directive| {
        let mut words = directive.split_whitespace();
        match words.next().unwrap_or_default() {
            "deny" | "internal" | "ssl_verify_client" => true,
            "return" => words.next().is_some_and(|status| status.starts_with(['4', '5'])),
            name => ["auth_", "limit_", "access_by_"].iter().any(|start| name.starts_with(start)),
        }
    })
}

/// The effect of the annotation with this full name. Annotations of other programs are `Needless`.
pub fn effect(annotation: &str, value: &str) -> Effect {
    let Some(name) = annotation.strip_prefix(NGINX) else {
        let closes = CLOSING_ELSEWHERE.contains(&annotation) && !value.trim().is_empty();
        return if closes { Effect::Closes } else { Effect::Needless };
    };
    if ACTING.contains(&name) {
        Effect::Acts
    } else if NEEDLESS.contains(&name) {
        Effect::Needless
    } else if CLOSING.contains(&name) {
        if matches!(value.trim(), "false" | "off") { Effect::Needless } else { Effect::Closes }
    } else if SNIPPETS.contains(&name) && restricts(value) {
        Effect::Closes
    } else {
        Effect::Ignored
    }
}

/// Whether the nodes serve an ingress that names this class (by field or annotation), or none.
///
/// One without a class was made before there was a default one: it is served unless another controller's
/// class is the default.
pub fn is_served(class: Option<&str>, classes: &[Class]) -> bool {
    match class {
        Some(name) => match classes.iter().find(|class| class.name == name) {
            Some(class) => class.controller == CONTROLLER,
            None => name == CLASS,
        },
        None => classes.iter().filter(|class| class.is_default).all(|class| class.controller == CONTROLLER),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn class(name: &str, controller: &str, is_default: bool) -> Class {
        Class { name: name.to_owned(), controller: controller.to_owned(), is_default }
    }

    #[test]
    fn ingresses_are_served_by_the_controller_of_their_class() {
        let ours = class("sampan", CONTROLLER, true);
        let renamed = class("nginx", CONTROLLER, false);
        let other = class("traefik", "traefik.io/ingress-controller", false);
        let default = class("traefik", "traefik.io/ingress-controller", true);
        let taken = class("sampan", "example.com/other", false);
        for (named, classes, served) in [
            (Some("sampan"), vec![&ours], true),
            (Some("sampan"), vec![], true),
            (Some("sampan"), vec![&taken], false),
            (Some("nginx"), vec![&ours], false),
            (Some("nginx"), vec![&ours, &renamed], true),
            (Some("traefik"), vec![&ours, &other], false),
            (None, vec![], true),
            (None, vec![&ours, &other], true),
            (None, vec![&default], false),
        ] {
            let classes: Vec<Class> = classes.into_iter().cloned().collect();
            assert_eq!(is_served(named, &classes), served, "{named:?} {classes:?}");
        }
    }

    #[test]
    fn annotations_have_an_effect_or_cause_a_warning() {
        for (name, value, expected) in [
            ("rewrite-target", "/", Effect::Acts),
            ("canary-weight", "10", Effect::Acts),
            ("proxy-buffering", "off", Effect::Needless),
            ("auth-url", "http://a", Effect::Closes),
            ("ssl-passthrough", "true", Effect::Closes),
            ("ssl-passthrough", "false", Effect::Needless),
            ("configuration-snippet", "add_header X-Frame-Options deny;\n# deny all;", Effect::Ignored),
            ("configuration-snippet", "return 301 https://a;", Effect::Ignored),
            ("configuration-snippet", "allow 10.0.0.0/8;\ndeny all;", Effect::Closes),
            ("server-snippet", "location /admin { return 403; }", Effect::Closes),
            ("server-snippet", "auth_basic x;", Effect::Closes),
        ] {
            assert_eq!(effect(&format!("{NGINX}{name}"), value), expected, "{name}: {value}");
        }
        assert_eq!(effect("example.com/owner", "a"), Effect::Needless);
        assert_eq!(effect("ingress.kubernetes.io/auth-type", "basic"), Effect::Closes);
    }
}

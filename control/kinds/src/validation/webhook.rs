//! How a webhook is called, for admission or for conversion.

use http::Uri;
use sampan_api::field::{FieldError, FieldPath};
use serde_json::Value;

use super::checks::{Errors, in_range};
use super::view::{int, list, opt_text, part, text, texts};

/// Versions of reviews that are sent.
const REVIEWS: &[&str] = &["v1", "v1beta1"];

/// Checks a webhook's `clientConfig`, and the versions of reviews in its `field`.
pub(crate) fn check(webhook: &Value, field: &str, path: &FieldPath, out: &mut Errors) {
    let versions = path.child(field);
    if list(webhook, field).is_empty() {
        out.push(FieldError::required(&versions, "must specify one of v1, v1beta1"));
    } else if !texts(webhook, field).any(|version| REVIEWS.contains(&version)) {
        let given = Value::from(list(webhook, field).to_vec());
        out.push(FieldError::invalid(&versions, given, "must include at least one of v1, v1beta1"));
    }
    check_client(part(webhook, "clientConfig").unwrap_or(&Value::Null), &path.child("clientConfig"), out);
}

fn check_client(client: &Value, path: &FieldPath, out: &mut Errors) {
    match (opt_text(client, "url"), part(client, "service")) {
        (Some(url), None) => check_url(url, &path.child("url"), out),
        (None, Some(service)) => check_service(service, &path.child("service"), out),
        _ => out.push(FieldError::required(&path.child("url"), "exactly one of url or service is required")),
    }
}

fn check_url(url: &str, path: &FieldPath, out: &mut Errors) {
    let form = "; desired format: https://host[/path]";
    let mut refuse = |why: String| out.push(FieldError::invalid(path, url, format!("{why}{form}")));
    let Ok(parsed) = url.parse::<Uri>() else { return refuse("url must be a valid URL".to_owned()) };
    if parsed.scheme_str() != Some("https") {
        refuse("'https' is the only allowed URL scheme".to_owned());
    }
    if parsed.host().is_none_or(str::is_empty) {
        refuse("host must be specified".to_owned());
    }
    if parsed.authority().is_some_and(|authority| authority.as_str().contains('@')) {
        refuse("user information is not permitted in the URL".to_owned());
    }
    if parsed.query().is_some() {
        refuse("query parameters are not permitted in the URL".to_owned());
    }
    if url.contains('#') {
        refuse("fragments are not permitted in the URL".to_owned());
    }
}

fn check_service(service: &Value, path: &FieldPath, out: &mut Errors) {
    for field in ["name", "namespace"] {
        if text(service, field).is_empty() {
            out.push(FieldError::required(&path.child(field), format!("service {field} is required")));
        }
    }
    if let Some(port) = int(service, "port") {
        in_range(port, 1, 65535, &path.child("port"), out);
    }
    if let Some(at) = opt_text(service, "path")
        && !at.is_empty()
        && !at.starts_with('/')
    {
        let why = "must start with a '/'";
        out.push(FieldError::invalid(&path.child("path"), at, why));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_path_of_a_service_is_empty_or_absolute() {
        for (path, errors) in [("", 0), ("/a", 0), ("a", 1)] {
            let mut out = Errors::new();
            check_service(
                &json!({"name": "s", "namespace": "n", "path": path}),
                &FieldPath::root(),
                &mut out,
            );
            assert_eq!(out.len(), errors, "{path}");
        }
    }
}

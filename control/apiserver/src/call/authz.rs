//! Authorization: may this user do this?

use sampan_api::field::go_quote;
use sampan_api::status::{Status, StatusDetails};

use crate::auth::{Attributes, Decision, UserInfo};
use crate::call::Call;
use crate::request::RequestInfo;

/// Refuses the caller with 403 if the user may not do this: what the call is about, or something that it
/// needs as well.
pub(crate) async fn may(call: &Call, info: &RequestInfo) -> Result<(), Status> {
    let attributes = if info.is_resource {
        Attributes::Resource {
            verb: &info.verb,
            group: &info.group,
            resource: &info.resource,
            subresource: &info.subresource,
            namespace: &info.namespace,
            name: &info.name,
            fields: call.query.get("fieldSelector").unwrap_or_default(),
        }
    } else {
        Attributes::Path { verb: &info.verb, path: &info.path }
    };
    let decision = call.state.authorizer.authorize(&call.user, &attributes).await;
    enforce(decision, &call.user, info)
}

/// Turns a refusal into the response for the user.
fn enforce(decision: Decision, user: &UserInfo, info: &RequestInfo) -> Result<(), Status> {
    match decision {
        Decision::Allow(_) => Ok(()),
        Decision::NoOpinion => Err(forbidden(user, info)),
        Decision::Deny(why) => {
            let mut status = forbidden(user, info);
            status.message = format!("{}: {why}", status.message);
            Err(status)
        }
        // A client tries again after 503, and takes 403 as final.
        Decision::Unavailable(why) => Err(Status::unavailable(why)),
    }
}

/// 403 in Kubernetes' words.
fn forbidden(user: &UserInfo, info: &RequestInfo) -> Status {
    let who = go_quote(&user.name);
    if !info.is_resource {
        let message = format!("forbidden: User {who} cannot {} path {}", info.verb, go_quote(&info.path));
        return Status::failure(403, "Forbidden", message).with_details(StatusDetails::default());
    }
    let qualified = if info.group.is_empty() {
        info.resource.clone()
    } else {
        format!("{}.{}", info.resource, info.group)
    };
    let subject =
        if info.name.is_empty() { qualified } else { format!("{qualified} {}", go_quote(&info.name)) };
    let scope = match info.namespace.as_str() {
        "" => "at the cluster scope".to_owned(),
        namespace => format!("in the namespace {}", go_quote(namespace)),
    };
    let message = format!(
        "{subject} is forbidden: User {who} cannot {} resource {} in API group {} {scope}",
        info.verb,
        go_quote(&info.resource_path()),
        go_quote(&info.group)
    );
    Status::failure(403, "Forbidden", message).with_details(StatusDetails {
        name: info.name.clone(),
        group: info.group.clone(),
        kind: info.resource.clone(),
        ..StatusDetails::default()
    })
}

#[cfg(test)]
mod tests {
    use http::Method;

    use super::*;
    use crate::request::Query;

    #[test]
    fn the_kind_of_a_refusal_decides_its_code_whatever_its_message() {
        let info = RequestInfo::parse(&Method::GET, "/api/v1/namespaces/a/secrets/b", &Query::default());
        let why = "node \"n1\": its site cannot be determined at the moment";
        for (decision, code) in [(Decision::Unavailable(why.into()), 503), (Decision::Deny(why.into()), 403)]
        {
            let status = enforce(decision, &UserInfo::node("n1"), &info).unwrap_err();
            assert_eq!(status.code, code);
            assert!(status.message.ends_with(why), "{}", status.message);
        }
    }

    #[test]
    fn refusals_read_as_kubernetes_writes_them() {
        let user = UserInfo::new("jane", []);
        for (method, path, text) in [
            (
                Method::GET,
                "/api/v1/namespaces/default/pods",
                "pods is forbidden: User \"jane\" cannot list resource \"pods\" in API group \"\" in the namespace \"default\"",
            ),
            (
                Method::GET,
                "/api/v1/namespaces/default/pods/a/log",
                "pods \"a\" is forbidden: User \"jane\" cannot get resource \"pods/log\" in API group \"\" in the namespace \"default\"",
            ),
            (
                Method::POST,
                "/api/v1/nodes",
                "nodes is forbidden: User \"jane\" cannot create resource \"nodes\" in API group \"\" at the cluster scope",
            ),
            (Method::GET, "/metrics", "forbidden: User \"jane\" cannot get path \"/metrics\""),
        ] {
            let info = RequestInfo::parse(&method, path, &Query::default());
            assert_eq!(forbidden(&user, &info).message, text);
        }
    }
}

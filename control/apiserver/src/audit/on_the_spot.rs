//! Entries for what root has done at a node's local API. The node reports each action with the event about it, which may be
//! long afterwards.

use http::request::Parts;
use http::{Method, Request, StatusCode};
use sampan_api::time;

use super::{AuditLog, Entry, ResponseDetails};
use crate::auth::UserInfo;
use crate::request::{Query, RequestInfo};

/// The header of a node's request that reports an action: its time in RFC 3339, its method and its path, with spaces between.
pub const ON_THE_SPOT: &str = "sampan-on-the-spot";
/// The annotation of such an entry, with the node's name.
const ANNOTATION: &str = "sampan.dev/on-the-spot";

/// Writes the entry for the action that a request reports, if it is a node's and does so. The entry's user is that node.
pub(crate) fn record_action(log: &AuditLog, id: &str, user: &UserInfo, request: &Parts) {
    let Some(node) = user.node_name() else { return };
    let Some((done_at, action)) = parse(request) else { return };
    let info = RequestInfo::parse(&action.method, action.uri.path(), &Query::parse(""));
    let Some(entry) = Entry::new(log, (id, false), done_at, user, &info, &action) else { return };
    let annotations = vec![(ANNOTATION.to_owned(), node.to_owned())];
    entry.finish(log, ResponseDetails { annotations, ..ResponseDetails::default() }, StatusCode::OK);
}

fn parse(request: &Parts) -> Option<(jiff::Timestamp, Parts)> {
    let mut words = request.headers.get(ON_THE_SPOT)?.to_str().ok()?.split(' ');
    let done_at = time::parse(words.next()?)?;
    let method = Method::from_bytes(words.next()?.as_bytes()).ok()?;
    let action = Request::builder().method(method).uri(words.next()?).body(()).ok()?;
    Some((done_at, action.into_parts().0))
}

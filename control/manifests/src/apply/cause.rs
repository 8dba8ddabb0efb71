//! The causes in the `Status` of a failed request.

use sampan_api::cause::Cause;
use serde_json::Value;

/// The message of a status' cause of this kind, if it has one.
pub(super) fn find(status: &Value, cause: Cause) -> Option<&str> {
    let mut causes = status.pointer("/details/causes")?.as_array()?.iter();
    let found = causes.find(|one| one.get("reason").and_then(Value::as_str) == Some(cause.reason()))?;
    Some(found.get("message").and_then(Value::as_str).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use sampan_api::status::Status;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_cause_decides_whatever_the_message_says() {
        let status = Status::failure(403, "Forbidden", "exceeded quota: q, requested: pods=1");
        let status = json!(status.with_cause(Cause::PriorityClassNotFound.reason(), "high"));
        assert_eq!(find(&status, Cause::PriorityClassNotFound), Some("high"));
        assert_eq!(find(&status, Cause::ResourceQuotaExceeded), None);
    }
}

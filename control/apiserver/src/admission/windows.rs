//! Refuses an invalid maintenance window in a Release or a Plan. Their schemas cannot check time zones.

use async_trait::async_trait;
use sampan_api::field::{FieldError, FieldPath};
use sampan_api::meta::ObjectMeta;
use sampan_api::status::Status;
use sampan_kinds::window::Window;
use serde::Deserialize as _;
use serde_json::Value;

use super::{Plugin, Review};

pub(super) struct ValidWindows;

/// What is wrong with an object's window. One that an earlier version has stored may stay, so that its status can change.
fn mistake(object: &Value, old: Option<&Value>) -> Option<FieldError> {
    let window = object.pointer("/spec/window")?;
    if old.and_then(|old| old.pointer("/spec/window")) == Some(window) {
        return None;
    }
    // The schema reports fields of the wrong type.
    let window = Window::deserialize(window).ok()?;
    let error = window.next_opening(jiff::Timestamp::UNIX_EPOCH).err()?;
    let path = FieldPath::new("spec").child("window").child(error.field);
    Some(FieldError::invalid(&path, error.value.as_str(), format!("expected {}", error.expected)))
}

#[async_trait]
impl Plugin for ValidWindows {
    async fn validate(&self, review: &Review<'_>, object: Option<&Value>) -> Result<(), Status> {
        let resource = review.resource;
        let has_window = resource.group == "sampan.dev" && matches!(&*resource.plural, "releases" | "plans");
        if !has_window {
            return Ok(());
        }
        let Some(object) = object else { return Ok(()) };
        match mistake(object, review.old) {
            Some(mistake) => Err(Status::invalid(resource, ObjectMeta::of(object).name(), &[mistake])),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_invalid_window_is_refused_unless_it_is_stored_already() {
        let with = |window: Value| json!({"spec": {"window": window}});
        let valid = with(json!({"startTime": "10pm", "timeZone": "Europe/Vienna"}));
        let invalid = with(json!({"timeZone": "Mars/Olympus"}));
        assert!(mistake(&valid, None).is_none());
        assert!(mistake(&invalid, Some(&invalid)).is_none());
        for old in [None, Some(&valid)] {
            assert!(mistake(&invalid, old).unwrap().to_string().contains("spec.window.timeZone"));
        }
    }
}

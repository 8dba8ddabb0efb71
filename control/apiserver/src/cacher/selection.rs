//! What a list or watch asks for: a namespace, labels, fields.

use std::sync::Arc;

use sampan_api::selector::fields::{FieldSelector, Operator};
use sampan_api::selector::labels::LabelSelector;

use super::object::Object;
use crate::views::View;
use sampan_kinds::strategy::Strategy;

/// Which objects are wanted.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Selection {
    /// Only this namespace; empty is all.
    pub(crate) namespace: String,
    /// Only objects with such labels.
    pub(crate) labels: LabelSelector,
    /// Only objects with such fields, in the spelling of the stored shape.
    pub(crate) fields: FieldSelector,
    /// Only objects with such fields in the requested version of a custom resource. The cache does not know these:
    /// [`Selection::matches_converted`] is asked after the conversion.
    pub(crate) converted_fields: FieldSelector,
    /// Only the objects of this view, and the changes that show in it.
    pub(crate) view: Option<Arc<View>>,
}

impl Selection {
    /// Whether an object is wanted.
    pub(crate) fn matches(&self, strategy: &dyn Strategy, object: &Object) -> bool {
        (self.namespace.is_empty() || object.namespace() == self.namespace)
            && self.labels.matches_by(|name| object.label(name))
            && self.fields.matches(|label| object.field(strategy, label))
            && self.view.as_ref().is_none_or(|view| view.contains(strategy, object))
    }

    /// Whether an object that [`Selection::matches`] is still wanted in the requested version.
    pub(crate) fn matches_converted(&self, strategy: &dyn Strategy, object: &Object) -> bool {
        if self.converted_fields.is_everything() {
            return true;
        }
        let value = object.to_value(None, object.revision());
        self.converted_fields.requirements().iter().all(|wanted| {
            (strategy.field_value(&value, &wanted.field) == wanted.value)
                == (wanted.operator == Operator::Equals)
        })
    }

    /// Whether labels, fields or a view restrict it.
    pub(crate) fn is_filtered(&self) -> bool {
        !self.labels.is_everything()
            || !self.fields.is_everything()
            || !self.converted_fields.is_everything()
            || self.view.is_some()
    }

    /// What the keys of all wanted objects begin with.
    pub(crate) fn key_prefix(&self) -> String {
        if self.namespace.is_empty() { String::new() } else { format!("{}/", self.namespace) }
    }
}

//! What a list or watch asks for: a namespace, labels, fields.

use std::sync::Arc;

use sampan_api::selector::fields::{FieldSelector, Operator};
use sampan_api::selector::labels::LabelSelector;

use super::object::Object;
use super::sites::{Parsed, SiteFilter};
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
    /// Only what this site sees. Lists have whole objects, which [`SiteFilter::show`] must reduce.
    pub(crate) site: Option<SiteFilter>,
}

impl Selection {
    /// Whether an object is wanted.
    pub(crate) fn matches(&self, strategy: &dyn Strategy, object: &Object) -> bool {
        (self.namespace.is_empty() || object.namespace() == self.namespace)
            && self.labels.matches_by(|name| object.label(name))
            && self.fields.matches(|label| object.field(strategy, label))
            && self.site.as_ref().is_none_or(|site| site.contains(strategy, object))
            && self.view.as_ref().is_none_or(|view| view.contains(strategy, object))
    }

    /// An object as a watcher gets it, if it is wanted.
    pub(super) fn show(
        &self,
        strategy: &dyn Strategy,
        object: &Arc<Object>,
        parsed: &Parsed,
    ) -> Option<Arc<Object>> {
        match &self.site {
            _ if !self.matches(strategy, object) => None,
            Some(site) => site.show_parsed(strategy, object, parsed),
            None => Some(Arc::clone(object)),
        }
    }

    /// Whether the change from one result of [`Selection::show`] to another is an event.
    pub(super) fn differs(&self, before: &Object, now: &Object) -> bool {
        (self.site.is_none() || !before.has_same_content(now))
            && self.view.as_ref().is_none_or(|view| view.differs(before, now))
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

    /// Whether labels, fields, a view or a site restrict it.
    pub(crate) fn is_filtered(&self) -> bool {
        !self.labels.is_everything()
            || !self.fields.is_everything()
            || !self.converted_fields.is_everything()
            || self.view.is_some()
            || self.site.is_some()
    }

    /// What the keys of all wanted objects begin with.
    pub(crate) fn key_prefix(&self) -> String {
        if self.namespace.is_empty() { String::new() } else { format!("{}/", self.namespace) }
    }
}

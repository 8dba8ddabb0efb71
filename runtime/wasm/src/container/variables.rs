//! Which of its container's variables a program gets, where that cannot be all. Pure.
//!
//! Most components have an adapter for preview 1 inside, which copies the variables into one page of memory and traps if
//! they do not fit. And the components of a Spin application share one container, but not their variables.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use sampan_images::{ImageConfig, SPIN_TEMPLATE, SPIN_VARIABLE};

/// Names and values.
pub(crate) type Environment = Arc<[(String, String)]>;

/// The bytes of a variable's entry in the adapter's list.
const ENTRY_BYTES: usize = 16;

/// The kind of adapter that a component may have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Adapter {
    /// It keeps the list, and one variable at a time.
    #[default]
    Recent,
    /// It keeps all variables. Such adapters import WASI 0.2.0, or one of its release candidates.
    Early,
}

/// The variables that fit into an adapter.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Fitted {
    pub environment: Environment,
    /// Whether even these may be too many.
    pub is_too_large: bool,
}

impl Fitted {
    /// What the pod's owner should know, if the container has `count` variables.
    pub(crate) fn warning(&self, count: usize) -> Option<String> {
        let left_out = count - self.environment.len();
        if self.is_too_large {
            return Some("the container's variables are too large for most components of WASI 0.2, which trap when they read them; mount large values as files".to_owned());
        }
        (left_out > 0).then(|| {
            format!(
                "a component of WASI 0.2 cannot take {count} variables, so it goes without {left_out} of those that link to \
                 Services; their names in DNS work, and enableServiceLinks: false ends this warning"
            )
        })
    }
}

impl Adapter {
    /// The kind that a component with this import may have.
    pub(crate) fn of_import(name: &str) -> Self {
        if name.starts_with("wasi:cli/environment@0.2.0") { Self::Early } else { Self::Recent }
    }

    /// Leaves out as few of the `optional` variables as it must, in their order.
    pub(crate) fn fit(self, environment: &Environment, optional: &[String]) -> Fitted {
        let text = |(name, value): &(String, String)| name.len() + value.len() + 2;
        let size = |variable| if self == Self::Early { ENTRY_BYTES + text(variable) } else { ENTRY_BYTES };
        // The page also has the adapter's own state, the arguments, and the names of the preopened directories.
        let room = match self {
            Self::Recent => 52_000_usize.saturating_sub(environment.iter().map(text).max().unwrap_or(0)),
            Self::Early => 44_000,
        };
        let mut needed: usize = environment.iter().map(size).sum();
        if needed <= room {
            return Fitted { environment: environment.clone(), is_too_large: false };
        }
        let sizes: HashMap<&String, usize> =
            environment.iter().map(|variable| (&variable.0, size(variable))).collect();
        let mut left_out = HashSet::new();
        for name in optional {
            if needed > room {
                needed -= sizes.get(name).unwrap_or(&0);
                left_out.insert(name);
            }
        }
        let kept = environment.iter().filter(|(name, _)| !left_out.contains(name));
        Fitted { environment: kept.cloned().collect(), is_too_large: needed > room }
    }
}

/// The names of a Spin application's variables, from the configuration of its first component.
pub(crate) fn of_application(first: &ImageConfig) -> BTreeSet<String> {
    let with_default =
        first.env.iter().filter_map(|entry| Some(entry.strip_prefix(SPIN_VARIABLE)?.split_once('=')?.0));
    let required =
        first.application.iter().flat_map(|application| application.required_variables.iter().cloned());
    with_default.map(str::to_ascii_lowercase).chain(required).collect()
}

/// The environment of a Spin component: none of it may give the value of one of the application's `variables`.
pub(crate) fn without_application(environment: &Environment, variables: &BTreeSet<String>) -> Environment {
    let is_private = |name: &String| {
        name.starts_with(SPIN_VARIABLE) || name.starts_with(SPIN_TEMPLATE) || variables.contains(name)
    };
    environment.iter().filter(|(name, _)| !is_private(name)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn optional_variables_give_way_in_their_order_and_only_if_they_must() {
        let names: Vec<String> = (0..4000).map(|number| format!("V{number:04}")).collect();
        let of =
            |count: usize| names[..count].iter().map(|name| (name.clone(), "value".to_owned())).collect();
        for (adapter, count, optional, kept, is_too_large) in [
            (Adapter::Recent, 3000, 3000, 3000, false),
            (Adapter::Recent, 4000, 4000, 3249, false),
            (Adapter::Recent, 4000, 10, 3990, true),
            (Adapter::Early, 3000, 3000, 1571, false),
        ] {
            let all: Environment = of(count);
            let expected = Fitted { environment: all[count - kept..].into(), is_too_large };
            assert_eq!(adapter.fit(&all, &names[..optional]), expected, "{adapter:?} {count}");
        }
        assert!(Adapter::Recent.fit(&[("A".to_owned(), "x".repeat(100_000))].into(), &[]).is_too_large);
    }
}

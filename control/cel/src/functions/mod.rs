//! What expressions can call: CEL's own functions, and those that Kubernetes adds.
//!
//! A file a topic; each has the names of its functions, and a function that calls them. What a function is
//! called on comes as its first argument.

mod collections;
mod lists;
mod network;
mod numbers;
mod rights;
mod texts;
mod times;
mod versions;

use super::eval::{Fault, Outcome};
use super::parse::Expr;
use super::value::Val;

pub(super) use numbers::string;
pub use times::duration;

/// A topic: its names, and what calls them; nothing where the arguments do not fit.
type Topic =
    (&'static [&'static str], for<'a, 'b> fn(&'b str, &'b [Val<'a>]) -> Result<Option<Val<'a>>, Fault>);

const TOPICS: [Topic; 8] = [
    (numbers::NAMES, numbers::call),
    (texts::NAMES, texts::call),
    (lists::NAMES, lists::call),
    (collections::NAMES, collections::call),
    (times::NAMES, times::call),
    (network::NAMES, network::call),
    (versions::NAMES, versions::call),
    (rights::NAMES, rights::call),
];

/// Names before the dot of functions that belong together.
const PREFIXES: [&str; 10] =
    ["base64", "cidr", "format", "ip", "jsonpatch", "lists", "math", "optional", "sets", "strings"];

/// Whether there is such a function.
pub(super) fn is_known(name: &str) -> bool {
    TOPICS.iter().any(|(names, _)| names.contains(&name))
}

/// The whole name of a function that is called as one of a group: `math.greatest`.
pub(super) fn qualified(on: Option<&Expr>, name: &str) -> Option<String> {
    match on {
        Some(Expr::Variable(prefix)) if PREFIXES.contains(&&**prefix) => Some(format!("{prefix}.{name}")),
        _ => None,
    }
}

/// Calls a function.
pub(super) fn call<'a>(name: &str, arguments: &[Val<'a>]) -> Outcome<'a> {
    let mut known = false;
    for (names, call) in TOPICS {
        if names.contains(&name) {
            known = true;
            if let Some(value) = call(name, arguments)? {
                return Ok(value);
            }
        }
    }
    let unknown = || Fault::new(format!("undeclared reference to '{name}'"));
    Err(if known { Fault::no_overload() } else { unknown() })
}

//! Functions on lists, and on lists treated as sets.

use crate::eval::EvalError;
use crate::operators::{apply, compare};
use crate::parse::Operator;
use crate::value::{Items, Val};

pub(super) const NAMES: &[&str] = &[
    "distinct",
    "first",
    "flatten",
    "indexOf",
    "isSorted",
    "last",
    "lastIndexOf",
    "lists.range",
    "max",
    "min",
    "reverse",
    "sets.contains",
    "sets.equivalent",
    "sets.intersects",
    "size",
    "slice",
    "sum",
];

pub(super) fn call<'a>(name: &str, arguments: &[Val<'a>]) -> Result<Option<Val<'a>>, EvalError> {
    if let ("size", [Val::Map(fields)]) = (name, arguments) {
        return Ok(Some(index(fields.len())));
    }
    if let ("lists.range", [Val::Int(count)]) = (name, arguments) {
        return Ok(Some(Val::list((0..*count).map(Val::Int).collect())));
    }
    let Some((Val::List(items), rest)) = arguments.split_first() else { return Ok(None) };
    let all: Vec<Val<'a>> = items.iter().collect();
    let last = all.len().checked_sub(1).and_then(|last| all.get(last));
    Ok(match (name, rest) {
        ("size", []) => Some(index(all.len())),
        ("first", []) => Some(Val::maybe(all.first().cloned())),
        ("last", []) => Some(Val::maybe(last.cloned())),
        ("reverse", []) => Some(Val::list(all.into_iter().rev().collect())),
        ("isSorted", []) => {
            let ordered = |pair: &[Val<'a>]| match pair {
                [a, b] => compare(a, b).is_some_and(std::cmp::Ordering::is_le),
                _ => true,
            };
            Some(Val::Bool(all.windows(2).all(ordered)))
        }
        ("distinct", []) => {
            let mut distinct: Vec<Val<'a>> = Vec::new();
            for item in all {
                if !distinct.contains(&item) {
                    distinct.push(item);
                }
            }
            Some(Val::list(distinct))
        }
        ("flatten", []) => {
            let inner = |item: Val<'a>| match item {
                Val::List(items) => items.iter().collect(),
                other => vec![other],
            };
            Some(Val::list(all.into_iter().flat_map(inner).collect()))
        }
        ("sum", []) => {
            let mut sum = Val::Int(0);
            for (at, item) in all.iter().enumerate() {
                sum = if at == 0 { item.clone() } else { apply(Operator::Add, &sum, item)? };
            }
            Some(sum)
        }
        ("min" | "max", []) => {
            let mut best: Option<&Val<'a>> = None;
            for item in &all {
                let order =
                    best.map(|best| compare(item, best).ok_or_else(EvalError::no_overload)).transpose()?;
                let better = if name == "max" {
                    order.is_none_or(|o| o.is_gt())
                } else {
                    order.is_none_or(|o| o.is_lt())
                };
                if better {
                    best = Some(item);
                }
            }
            Some(best.cloned().ok_or_else(|| EvalError::new(format!("{name} called on empty list")))?)
        }
        ("indexOf", [wanted]) => Some(all.iter().position(|item| item == wanted).map_or(Val::Int(-1), index)),
        ("lastIndexOf", [wanted]) => {
            Some(all.iter().rposition(|item| item == wanted).map_or(Val::Int(-1), index))
        }
        ("slice", [Val::Int(from), Val::Int(to)]) => {
            let range = usize::try_from(*from).ok().zip(usize::try_from(*to).ok());
            let part = range.and_then(|(from, to)| all.get(from..to));
            Some(Val::list(part.ok_or_else(|| EvalError::new("index out of bounds"))?.to_vec()))
        }
        (name, [Val::List(others)]) => sets(name, &all, others).map(Val::Bool),
        _ => None,
    })
}

/// The set functions, which ignore order and duplicates.
fn sets<'a>(name: &str, all: &[Val<'a>], others: &Items<'a>) -> Option<bool> {
    match name {
        "sets.contains" => Some(others.iter().all(|other| all.contains(&other))),
        "sets.intersects" => Some(others.iter().any(|other| all.contains(&other))),
        "sets.equivalent" => {
            let others: Vec<Val<'a>> = others.iter().collect();
            Some(
                others.iter().all(|other| all.contains(other))
                    && all.iter().all(|item| others.contains(item)),
            )
        }
        _ => None,
    }
}

fn index(at: usize) -> Val<'static> {
    Val::Int(i64::try_from(at).unwrap_or(i64::MAX))
}

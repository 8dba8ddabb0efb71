//! Functions that rebuild a list or a map: sorting, merging, dropping missing values. Names that begin with `@` are
//! called only by macros.

use std::cmp::Ordering;
use std::rc::Rc;

use crate::eval::{EvalError, Outcome};
use crate::operators::{compare, element};
use crate::value::{Fields, Items, Val};

pub(super) const NAMES: &[&str] = &["@mergeMaps", "@sortPairs", "optional.unwrap", "sort", "unwrapOpt"];

pub(super) fn call<'a>(name: &str, arguments: &[Val<'a>]) -> Result<Option<Val<'a>>, EvalError> {
    Ok(Some(match (name, arguments) {
        ("sort", [Val::List(items)]) => sorted(items.iter().map(|item| (item.clone(), item)).collect())?,
        ("@sortPairs", [Val::List(pairs)]) => {
            let split = |pair| Ok((element(&pair, &Val::Int(0))?, element(&pair, &Val::Int(1))?));
            sorted(pairs.iter().map(split).collect::<Result<_, EvalError>>()?)?
        }
        ("@mergeMaps", [Val::List(maps)]) => merged(maps)?,
        ("optional.unwrap" | "unwrapOpt", [Val::List(items)]) => {
            Val::list(items.iter().filter_map(present).collect::<Result<_, _>>()?)
        }
        ("optional.unwrap", [Val::Map(fields)]) => {
            let entries =
                fields.iter().filter_map(|(key, value)| Some(present(value)?.map(|value| (key, value))));
            Val::Map(Fields::Made(Rc::new(entries.collect::<Result<_, _>>()?)))
        }
        _ => return Ok(None),
    }))
}

/// The value of an optional, if it has one.
fn present(optional: Val<'_>) -> Option<Outcome<'_>> {
    match optional {
        Val::Optional(value) => value.map(|value| Ok(Rc::unwrap_or_clone(value))),
        _ => Some(Err(EvalError::no_overload())),
    }
}

/// The values in the order of their keys, which must be of one type that has an order.
fn sorted<'a>(mut pairs: Vec<(Val<'a>, Val<'a>)>) -> Outcome<'a> {
    let comparable = |a: &Val<'a>, b: &Val<'a>| a.type_name() == b.type_name() && compare(a, b).is_some();
    if !pairs.iter().zip(pairs.iter().skip(1)).all(|(a, b)| comparable(&a.0, &b.0)) {
        return Err(EvalError::new("list elements must have the same comparable type"));
    }
    pairs.sort_by(|a, b| compare(&a.0, &b.0).unwrap_or(Ordering::Equal));
    Ok(Val::list(pairs.into_iter().map(|(_, value)| value).collect()))
}

fn merged<'a>(maps: &Items<'a>) -> Outcome<'a> {
    let mut entries: Vec<(Val<'a>, Val<'a>)> = Vec::new();
    for map in maps.iter() {
        let Val::Map(fields) = map else { return Err(EvalError::no_overload()) };
        let earlier = entries.len();
        for (key, value) in fields.iter() {
            if entries.iter().take(earlier).any(|(known, _)| *known == key) {
                return Err(EvalError::new("insert failed: a key already exists"));
            }
            entries.push((key, value));
        }
    }
    Ok(Val::Map(Fields::Made(Rc::new(entries))))
}

//! Operators such as `+`, `==` and `in`. Numbers of different types are compared by their value.

use std::borrow::Cow;
use std::cmp::Ordering;

use super::eval::{EvalError, Outcome};
use super::parse::Operator;
use super::value::{Fields, Items, Val};

/// Ten characters cost as much as a step.
const CHARACTERS: usize = 10;

/// The cost of scanning a value.
pub(super) fn size(value: &Val<'_>) -> usize {
    match value {
        Val::String(text) | Val::Url(text) => text.len() / CHARACTERS,
        Val::Bytes(bytes) => bytes.len() / CHARACTERS,
        Val::List(items) => items.len(),
        Val::Map(fields) => fields.len(),
        _ => 0,
    }
}

/// The cost of traversing a value recursively. Values share their parts, so one can be far larger than the cost of
/// constructing it: counting stops where no budget would suffice.
pub(super) fn weight(value: &Val<'_>) -> usize {
    fn count(value: &Val<'_>, sum: &mut usize) -> bool {
        *sum += 1;
        *sum as u64 <= super::EVALUATION_COST_LIMIT
            && match value {
                Val::List(items) => items.iter().all(|item| count(&item, sum)),
                Val::Map(fields) => fields.iter().all(|(key, value)| count(&key, sum) && count(&value, sum)),
                Val::Optional(Some(value)) => count(value, sum),
                value => {
                    *sum += size(value);
                    true
                }
            }
    }
    let mut sum = 0;
    count(value, &mut sum);
    sum
}

/// The cost of an operator.
pub(super) fn cost(operator: Operator, left: &Val<'_>, right: &Val<'_>) -> usize {
    let composite = |value: &Val<'_>| matches!(value, Val::List(_) | Val::Map(_) | Val::Optional(_));
    let compares = matches!(operator, Operator::Equal | Operator::NotEqual | Operator::In);
    if compares && composite(left) && composite(right) {
        // The keys of computed maps are searched linearly.
        return weight(left)
            .saturating_add(weight(right))
            .saturating_add(size(left).saturating_mul(size(right)));
    }
    size(left).saturating_add(size(right))
}

/// The cost of a function call: some functions compare every element of a list with every other one, and some return
/// results that are much larger than their arguments.
pub(super) fn cost_of_call(name: &str, arguments: &[Val<'_>]) -> usize {
    let all: usize = arguments.iter().map(size).sum();
    let whole = || arguments.iter().map(weight).sum::<usize>();
    match (name, arguments) {
        ("distinct" | "sets.contains" | "sets.equivalent" | "sets.intersects" | "@mergeMaps", _) => {
            all.saturating_mul(whole())
        }
        ("replace", [Val::String(text), Val::String(from), to, ..]) => {
            text.matches(&**from).count().saturating_mul(size(to)).saturating_add(all)
        }
        ("join", [list, between]) => size(list).saturating_mul(size(between)).saturating_add(whole()),
        ("lists.range", [Val::Int(count)]) => usize::try_from((*count).max(0)).unwrap_or(usize::MAX),
        ("indexOf" | "lastIndexOf" | "flatten" | "format" | "join" | "sum", _) => whole(),
        _ => all,
    }
}

/// The [`size`] of the result of a function that can make a large value of a small one. It is known without building the value.
pub(super) fn size_of_result(name: &str, arguments: &[Val<'_>]) -> usize {
    let limited = |count: usize, limit: &[Val<'_>]| match limit {
        [Val::Int(most)] => count.min(usize::try_from(*most).unwrap_or(usize::MAX)),
        _ => count,
    };
    match (name, arguments) {
        ("lists.range", [Val::Int(count)]) => usize::try_from((*count).max(0)).unwrap_or(usize::MAX),
        ("split", [Val::String(text), Val::String(by), limit @ ..]) => {
            limited(text.matches(&**by).count().saturating_sub(1), limit)
        }
        ("findAll", [Val::String(text), Val::String(pattern), limit @ ..]) => {
            let pattern = sampan_api::structural::patterns::compile(pattern);
            pattern.map_or(0, |pattern| pattern.find_iter(text).take(limited(usize::MAX, limit)).count())
        }
        ("replace", [Val::String(text), Val::String(from), Val::String(to), limit @ ..]) => {
            limited(text.matches(&**from).count(), limit).saturating_mul(to.len()) / CHARACTERS
        }
        _ => 0,
    }
}

/// Applies a binary operator.
pub(super) fn apply<'a>(operator: Operator, left: &Val<'a>, right: &Val<'a>) -> Outcome<'a> {
    let compared = |fits: fn(Ordering) -> bool| {
        compare(left, right).map(|order| Val::Bool(fits(order))).ok_or_else(EvalError::no_overload)
    };
    match operator {
        Operator::Equal => Ok(Val::Bool(left == right)),
        Operator::NotEqual => Ok(Val::Bool(left != right)),
        Operator::Less => compared(Ordering::is_lt),
        Operator::AtMost => compared(Ordering::is_le),
        Operator::More => compared(Ordering::is_gt),
        Operator::AtLeast => compared(Ordering::is_ge),
        Operator::In => match right {
            Val::List(items) => Ok(Val::Bool(items.iter().any(|item| item == *left))),
            Val::Map(fields) => Ok(Val::Bool(fields.get(left).is_some())),
            _ => Err(EvalError::no_overload()),
        },
        Operator::Add => add(left, right),
        Operator::Subtract => subtract(left, right),
        Operator::Multiply | Operator::Divide | Operator::Remainder => scale(operator, left, right),
    }
}

/// `-a`.
pub(super) fn negate<'a>(value: &Val<'a>) -> Outcome<'a> {
    match value {
        Val::Int(number) => number.checked_neg().map(Val::Int).ok_or_else(overflow),
        Val::Double(number) => Ok(Val::Double(-number)),
        _ => Err(EvalError::no_overload()),
    }
}

/// `of[at]`.
pub(super) fn element<'a>(of: &Val<'a>, at: &Val<'a>) -> Outcome<'a> {
    match (of, at) {
        (Val::List(items), _) => {
            let index = match at {
                Val::Int(index) => usize::try_from(*index).ok(),
                Val::Uint(index) => usize::try_from(*index).ok(),
                _ => return Err(EvalError::no_overload()),
            };
            let found = index.and_then(|index| items.get(index));
            found.ok_or_else(|| EvalError::new(format!("index out of bounds: {}", show(at))))
        }
        (Val::Map(fields), _) => match fields.get(at) {
            Some(Val::Failed(fault)) => Err((*fault).clone()),
            found => found.ok_or_else(|| EvalError::new(format!("no such key: {}", show(at)))),
        },
        _ => Err(EvalError::no_overload()),
    }
}

fn show(value: &Val<'_>) -> String {
    super::functions::string(value).unwrap_or_else(|| value.type_name().to_owned())
}

fn overflow() -> EvalError {
    EvalError::new("integer overflow")
}

#[expect(clippy::cast_precision_loss, reason = "as in every language")]
pub(super) fn number(value: &Val<'_>) -> Option<f64> {
    match value {
        Val::Int(number) => Some(*number as f64),
        Val::Uint(number) => Some(*number as f64),
        Val::Double(number) => Some(*number),
        _ => None,
    }
}

fn add<'a>(left: &Val<'a>, right: &Val<'a>) -> Outcome<'a> {
    match (left, right) {
        (Val::Int(a), Val::Int(b)) => a.checked_add(*b).map(Val::Int).ok_or_else(overflow),
        (Val::Uint(a), Val::Uint(b)) => a.checked_add(*b).map(Val::Uint).ok_or_else(overflow),
        (Val::String(a), Val::String(b)) => Ok(Val::text(format!("{a}{b}"))),
        (Val::Bytes(a), Val::Bytes(b)) => Ok(Val::Bytes(Cow::Owned([&**a, &**b].concat()))),
        (Val::List(a), Val::List(b)) => Ok(Val::list(a.iter().chain(b.iter()).collect())),
        (Val::Time(at), Val::Duration(by)) | (Val::Duration(by), Val::Time(at)) => {
            Val::time(at.checked_add(*by).ok())
        }
        (Val::Duration(a), Val::Duration(b)) => Val::duration(a.checked_add(*b)),
        _ => match (number(left), number(right)) {
            (Some(a), Some(b)) => Ok(Val::Double(a + b)),
            _ => Err(EvalError::no_overload()),
        },
    }
}

fn subtract<'a>(left: &Val<'a>, right: &Val<'a>) -> Outcome<'a> {
    match (left, right) {
        (Val::Int(a), Val::Int(b)) => a.checked_sub(*b).map(Val::Int).ok_or_else(overflow),
        (Val::Uint(a), Val::Uint(b)) => a.checked_sub(*b).map(Val::Uint).ok_or_else(overflow),
        (Val::Time(a), Val::Time(b)) => Val::duration(Some(a.duration_since(*b))),
        (Val::Time(at), Val::Duration(by)) => Val::time(at.checked_sub(*by).ok()),
        (Val::Duration(a), Val::Duration(b)) => Val::duration(a.checked_sub(*b)),
        _ => match (number(left), number(right)) {
            (Some(a), Some(b)) => Ok(Val::Double(a - b)),
            _ => Err(EvalError::no_overload()),
        },
    }
}

fn scale<'a>(operator: Operator, left: &Val<'a>, right: &Val<'a>) -> Outcome<'a> {
    let by_zero = || match operator {
        Operator::Divide => EvalError::new("division by zero"),
        _ => EvalError::new("modulus by zero"),
    };
    match (left, right) {
        (Val::Int(_), Val::Int(0)) | (Val::Uint(_), Val::Uint(0)) if operator != Operator::Multiply => {
            Err(by_zero())
        }
        (Val::Int(a), Val::Int(b)) => {
            let result = match operator {
                Operator::Multiply => a.checked_mul(*b),
                Operator::Divide => a.checked_div(*b),
                _ => a.checked_rem(*b),
            };
            result.map(Val::Int).ok_or_else(overflow)
        }
        (Val::Uint(a), Val::Uint(b)) => {
            let result = match operator {
                Operator::Multiply => a.checked_mul(*b),
                Operator::Divide => a.checked_div(*b),
                _ => a.checked_rem(*b),
            };
            result.map(Val::Uint).ok_or_else(overflow)
        }
        _ => match (number(left), number(right), operator) {
            (Some(a), Some(b), Operator::Multiply) => Ok(Val::Double(a * b)),
            (Some(a), Some(b), Operator::Divide) => Ok(Val::Double(a / b)),
            _ => Err(EvalError::no_overload()),
        },
    }
}

/// The order of two values, where there is one.
pub(super) fn compare(left: &Val<'_>, right: &Val<'_>) -> Option<Ordering> {
    match (left, right) {
        (Val::Int(a), Val::Int(b)) => Some(a.cmp(b)),
        (Val::Uint(a), Val::Uint(b)) => Some(a.cmp(b)),
        (Val::Bool(a), Val::Bool(b)) => Some(a.cmp(b)),
        (Val::String(a), Val::String(b)) => Some(a.cmp(b)),
        (Val::Bytes(a), Val::Bytes(b)) => Some(a.cmp(b)),
        (Val::Time(a), Val::Time(b)) => Some(a.cmp(b)),
        (Val::Duration(a), Val::Duration(b)) => Some(a.cmp(b)),
        (Val::Quantity(a), Val::Quantity(b)) => Some(a.cmp(b)),
        (Val::Version(a), Val::Version(b)) => Some(compare_versions(a, b)),
        _ => number(left)?.partial_cmp(&number(right)?),
    }
}

/// A pre-release version is less than its release.
fn compare_versions(a: &([u64; 3], String), b: &([u64; 3], String)) -> Ordering {
    a.0.cmp(&b.0).then_with(|| match (a.1.is_empty(), b.1.is_empty()) {
        (true, false) => Ordering::Greater,
        (false, true) => Ordering::Less,
        _ => a.1.cmp(&b.1),
    })
}

impl PartialEq for Val<'_> {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Null, Self::Null) => true,
            (Self::List(a), Self::List(b)) => a == b,
            (Self::Map(a), Self::Map(b)) => a == b,
            (Self::Type(a), Self::Type(b)) | (Self::Format(a), Self::Format(b)) => a == b,
            (Self::Address(a), Self::Address(b)) => a == b,
            (Self::Range(a, n), Self::Range(b, m)) => (a, n) == (b, m),
            (Self::Url(a), Self::Url(b)) => a == b,
            (Self::Optional(a), Self::Optional(b)) => a == b,
            _ => compare(self, other) == Some(Ordering::Equal),
        }
    }
}

impl PartialEq for Items<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().zip(other.iter()).all(|(a, b)| a == b)
    }
}

impl PartialEq for Fields<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().all(|(key, value)| other.get(&key) == Some(value))
    }
}

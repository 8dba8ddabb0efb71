//! Functions on semantic versions: `1.2.3-alpha`.

use std::rc::Rc;

use crate::eval::EvalError;
use crate::value::Val;

pub(super) const NAMES: &[&str] = &["isSemver", "major", "minor", "patch", "semver"];

pub(super) fn call<'a>(name: &str, arguments: &[Val<'a>]) -> Result<Option<Val<'a>>, EvalError> {
    let number = |at: usize, version: &([u64; 3], String)| {
        version.0.get(at).and_then(|number| i64::try_from(*number).ok()).map(Val::Int)
    };
    Ok(match (name, arguments) {
        ("semver", [Val::String(text)]) => {
            let parsed =
                parse(text).ok_or_else(|| EvalError::new(format!("invalid semantic version: {text}")));
            Some(Val::Version(Rc::new(parsed?)))
        }
        ("isSemver", [Val::String(text)]) => Some(Val::Bool(parse(text).is_some())),
        ("major", [Val::Version(version)]) => number(0, version),
        ("minor", [Val::Version(version)]) => number(1, version),
        ("patch", [Val::Version(version)]) => number(2, version),
        _ => None,
    })
}

fn parse(text: &str) -> Option<([u64; 3], String)> {
    let text = text.split('+').next()?;
    let (numbers, before) = text.split_once('-').unwrap_or((text, ""));
    let mut parts = numbers.split('.').map(|part| part.parse::<u64>().ok());
    let version = [parts.next()??, parts.next()??, parts.next()??];
    parts.next().is_none().then(|| (version, before.to_owned()))
}

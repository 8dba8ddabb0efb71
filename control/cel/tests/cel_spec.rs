//! The conformance cases of cel-spec (Apache-2.0), which `.ci/deep cel` downloads.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::disallowed_methods, reason = "a test")]

use std::collections::BTreeSet;
use std::rc::Rc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use sampan_cel::{Budget, Fields, Items, Program, Val};
use serde_json::Value;

/// The other files are about protobuf messages, the type checker, or extensions that Kubernetes lacks.
const FILES: [&str; 15] = [
    "basic",
    "comparisons",
    "conversions",
    "fields",
    "fp_math",
    "integer_math",
    "lists",
    "logic",
    "macros",
    "macros2",
    "optionals",
    "parse",
    "string",
    "string_ext",
    "timestamps",
];
/// The cases whose result differs here, below comments with the reasons.
const DIFFERENCES: &str = include_str!("cel_spec_differences.txt");

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// A value in protobuf's JSON; `None` for a message.
fn value(json: &Value) -> Option<Val<'_>> {
    let (kind, inner) = json.as_object()?.iter().next()?;
    Some(match kind.as_str() {
        "nullValue" => Val::Null,
        "boolValue" => Val::Bool(inner.as_bool()?),
        "int64Value" => Val::Int(inner.as_str()?.parse().unwrap()),
        "uint64Value" => Val::Uint(inner.as_str()?.parse().unwrap()),
        "doubleValue" => Val::Double(inner.as_str()?.parse().unwrap()),
        "stringValue" => Val::String(inner.as_str()?.into()),
        "bytesValue" => Val::Bytes(STANDARD.decode(inner.as_str()?).unwrap().into()),
        "typeValue" => Val::Type(inner.as_str()?.to_owned().leak()),
        "listValue" => {
            Val::List(Items::Made(Rc::new(items(&inner["values"]).iter().map(value).collect::<Option<_>>()?)))
        }
        "mapValue" => {
            let entries = items(&inner["entries"]).iter();
            let entries = entries.map(|entry| value(&entry["key"]).zip(value(&entry["value"])));
            Val::Map(Fields::Made(Rc::new(entries.collect::<Option<_>>()?)))
        }
        _ => return None,
    })
}

/// A value with its type, so that the comparison does not depend on the operators that are tested.
fn describe(value: &Val<'_>) -> String {
    match value {
        Val::List(Items::Made(items)) => format!("{:?}", Vec::from_iter(items.iter().map(describe))),
        Val::Map(Fields::Made(entries)) => {
            let entries = entries.iter().map(|(key, value)| (describe(key), describe(value)));
            format!("{:?}", BTreeSet::from_iter(entries))
        }
        // JSON does not keep the sign of a zero.
        Val::Double(number) => format!("Double({})", number + 0.0),
        other => format!("{other:?}"),
    }
}

/// How a case's result differs from the expected one; `None` for a case that needs protobuf messages.
fn run(case: &Value) -> Option<Result<(), String>> {
    let expression = case["expr"].as_str().unwrap();
    if ["TestAllTypes", "google.protobuf."].iter().any(|name| expression.contains(name)) {
        return None;
    }
    let expected = match (case.get("evalError"), case.get("value")) {
        (Some(_), _) => None,
        (None, Some(expected)) => Some(describe(&value(expected)?)),
        (None, None) => Some(describe(&Val::Bool(true))),
    };
    let bindings = case["bindings"].as_object().into_iter().flatten();
    let variables = bindings.map(|(name, bound)| Some((name.as_str(), value(&bound["value"])?)));
    let variables = variables.collect::<Option<_>>()?;
    let found = Program::compile(expression).map_err(|error| error.to_string()).and_then(|program| {
        let result = program.evaluate(variables, &mut Budget::default());
        result.map(|found| describe(&found)).map_err(|error| error.to_string())
    });
    let is_right = found.as_ref().ok() == expected.as_ref();
    Some(if is_right { Ok(()) } else { Err(format!("{expression} gives {found:?}, not {expected:?}")) })
}

#[test]
#[ignore = "needs cel-spec's cases"]
fn expressions_have_the_values_of_the_specification() {
    let all = std::fs::read(std::env::var("CEL_SPEC_CASES").unwrap()).unwrap();
    let all: Value = serde_json::from_slice(&all).unwrap();
    let known: BTreeSet<_> = DIFFERENCES.lines().collect();
    let (mut passed, mut surprises) = (0, Vec::new());
    for file in FILES {
        let sections = &items(&all["suites"]).iter().find(|suite| suite["name"] == file).unwrap()["suites"];
        for section in items(sections) {
            for case in items(&section["tests"]).iter().map(|test| &test["original"]) {
                let [section, name] = [section, case].map(|named| named["name"].as_str().unwrap());
                let name = format!("{file}/{section}/{name}");
                match (run(case), known.contains(name.as_str())) {
                    (Some(Ok(())), false) => passed += 1,
                    (Some(Ok(())), true) => surprises.push(format!("{name}: it passes now")),
                    (Some(Err(difference)), false) => surprises.push(format!("{name}: {difference}")),
                    (Some(Err(_)), true) | (None, _) => {}
                }
            }
        }
    }
    assert!(surprises.is_empty() && passed > 1000, "{passed} have passed\n{}", surprises.join("\n"));
}

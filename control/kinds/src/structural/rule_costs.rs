//! Refuses CEL rules that could cost too much for the largest objects that their schema allows. Limits, sizes and
//! messages are those of Kubernetes.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use serde_json::Value;

use sampan_api::field::{FieldError, FieldPath};
use sampan_api::structural::{text, texts};
use sampan_cel::{Program, Size};

/// The limit for a rule, over all values of an object that it applies to.
const RULE_LIMIT: u64 = 10_000_000;
/// The limit for all rules of a schema.
const SCHEMA_LIMIT: u64 = 100_000_000;
/// How many of the costliest rules are named if a schema is over its limit.
const NAMED: usize = 4;
/// A value without a limit can fill a request: so many bytes between its quotes or brackets.
const UNLIMITED: u64 = (3 << 20) - 2;

/// The cost of a `rule` or `messageExpression`.
struct Cost {
    field: &'static str,
    path: FieldPath,
    units: u64,
}

/// The errors for rules of a whole object's schema that are too costly, alone or together.
pub(super) fn check(schema: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut costs = Vec::new();
    walk(schema, path, Some(1), &mut costs);
    let over =
        |cost: &Cost| exceeded(&cost.path, &format!("estimated {} cost", cost.field), cost.units, RULE_LIMIT);
    let mut errors: Vec<_> = costs.iter().filter_map(over).collect();
    let total = costs.iter().map(|cost| cost.units).fold(0, u64::saturating_add);
    let what = "x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema";
    if let Some(error) = exceeded(path, what, total, SCHEMA_LIMIT) {
        costs.retain(|cost| cost.units >= SCHEMA_LIMIT / 100);
        costs.sort_by_key(|cost| std::cmp::Reverse(cost.units));
        let why = "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema";
        errors.extend(costs.iter().take(NAMED).map(|cost| FieldError::forbidden(&cost.path, why)));
        errors.push(error);
    }
    errors
}

fn exceeded(path: &FieldPath, what: &str, cost: u64, limit: u64) -> Option<FieldError> {
    let factor = match cost as f64 / limit as f64 {
        ..=1.0 => return None,
        factor if factor < 1.5 => format!("{factor:.6}"),
        factor if factor <= 100.0 => format!("{factor:.1}"),
        _ => "more than 100".to_owned(),
    };
    let advice = "try simplifying the rule, or adding maxItems, maxProperties, and maxLength where arrays, maps, and \
                  strings are declared";
    Some(FieldError::forbidden(path, format!("{what} exceeds budget by factor of {factor}x ({advice})")))
}

/// Collects the costs of the rules in a schema whose value occurs at most `times` in an object (`None`: no limit).
/// Returns the size of the largest value, and the bytes of the smallest one as JSON.
fn walk(schema: &Value, path: &FieldPath, times: Option<u64>, out: &mut Vec<Cost>) -> (Size, u64) {
    let (size, least) = measure(schema, path, times, out);
    let times = times.unwrap_or((UNLIMITED + 2) / (least + 1));
    let rules = schema.get("x-kubernetes-validations").and_then(Value::as_array).into_iter().flatten();
    for (index, rule) in rules.enumerate() {
        for (field, times) in [("rule", times), ("messageExpression", 1)] {
            let Some(Ok(program)) = rule.get(field).and_then(Value::as_str).map(Program::compile) else {
                continue;
            };
            let once = program.estimate(vec![("self", size.clone()), ("oldSelf", size.clone())]);
            let path = path.child("x-kubernetes-validations").index(index).child(field);
            out.push(Cost { field, path, units: once.saturating_mul(times) });
        }
    }
    (size, least)
}

/// The result of [`walk`], which is called for the nested schemas.
fn measure(schema: &Value, path: &FieldPath, times: Option<u64>, out: &mut Vec<Cost>) -> (Size, u64) {
    let limit = |name: &str| schema.get(name).and_then(Value::as_u64);
    // `around`: the bytes of JSON that each element needs besides itself.
    let mut elements = |keyword: &str, most: Option<u64>, around: u64| {
        let each = schema.get(keyword).filter(|each| each.is_object())?;
        let times = times.zip(most).map(|(outer, own)| outer.saturating_mul(own));
        let (size, least) = walk(each, &path.child(keyword), times, out);
        Some((most.unwrap_or(UNLIMITED / (least + around)), Rc::new(size)))
    };
    if let Some((length, each)) = elements("items", limit("maxItems"), 1) {
        return (Size::List(length, each), 2);
    }
    if let Some((length, each)) = elements("additionalProperties", limit("maxProperties"), 6) {
        return (Size::Map(length, each), 2);
    }
    match (text(schema, "type"), text(schema, "format")) {
        ("object", _) => object(schema, path, times, out),
        ("boolean", _) => (Size::None, 4),
        ("string", "duration") => (Size::None, 3),
        ("string", "date") => (Size::None, 12),
        ("string", "date-time") => (Size::None, 21),
        ("string", "byte") => (Size::String(limit("maxLength").unwrap_or(UNLIMITED)), 2),
        ("string", _) => {
            // A character has up to four bytes.
            let bytes = limit("maxLength").map(|characters| characters.saturating_mul(4));
            let longest = texts(schema, "enum").map(|value| value.len() as u64).max();
            (Size::String(bytes.or(longest).unwrap_or(UNLIMITED)), 2)
        }
        _ => (Size::None, 1),
    }
}

fn object(schema: &Value, path: &FieldPath, times: Option<u64>, out: &mut Vec<Cost>) -> (Size, u64) {
    let required: BTreeSet<&str> = texts(schema, "required").collect();
    let (mut fields, mut least) = (BTreeMap::new(), 2);
    for (name, field) in schema.get("properties").and_then(Value::as_object).into_iter().flatten() {
        let (size, bytes) = walk(field, &path.child("properties").key(name), times, out);
        if required.contains(name.as_str()) && field.get("default").is_none() {
            least += name.len() as u64 + bytes + 4;
        }
        fields.insert(name.clone(), size);
    }
    (Size::Fields(Rc::new(fields)), least)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rules_cost_what_kubernetes_estimates() {
        let text = json!({"type": "string", "maxLength": 100});
        let mut schema = json!({"type": "object", "properties": {
            "s": text, "n": {"type": "integer"}, "e": {"type": "string", "enum": ["abc", "abcdefghijklm"]},
            "l": {"type": "array", "maxItems": 20, "items": text},
            "m": {"type": "object", "maxProperties": 10, "additionalProperties": text},
            "o": {"type": "array", "maxItems": 5, "items": {"type": "object", "properties": {"a": text}}},
        }});
        // The figures are those of kube-apiserver 1.34.
        for (rule, expected) in [
            ("self.n > 1", 3),
            ("self.s == self.e", 6),
            ("self.s.matches('^[a-z]+$')", 84),
            ("self.s.contains(self.e)", 84),
            ("self.s in self.l", 24),
            ("self.s in ['a','b']", 14),
            ("self.l.all(x, x != self.s)", 923),
            ("self.l.exists(x, size(x) > 1)", 143),
            ("self.l.filter(x, x == 'a').size() == 1", 315),
            ("self.m.all(k, k.matches('abc') && self.m[k].matches('abc'))", 503),
            ("self.m.all(k, v, v == self.s)", 463),
            ("self.m.transformMapEntry(i, x, {x: i}).size() > 0", 375),
            ("self.l.isSorted()", 822),
            ("self.s.split(',').size() > 1", 84),
            ("(self.s + 'a').contains('b')", 84),
            ("self.n > 0 ? self.s == self.s : !has(self.e)", 47),
            ("isIP(self.s)", 42),
        ] {
            schema["x-kubernetes-validations"] = json!([{"rule": rule}]);
            let mut costs = Vec::new();
            walk(&schema, &FieldPath::root(), Some(1), &mut costs);
            assert_eq!(costs[0].units, expected, "{rule}");
        }
    }

    #[test]
    fn lists_without_a_limit_are_as_long_as_a_request_allows() {
        let details = |schema: &Value| -> Vec<String> {
            check(schema, &FieldPath::root()).into_iter().map(|error| error.detail).collect()
        };
        let mut list = json!({"type": "array", "items": {
            "type": "object", "required": ["a"], "properties": {"a": {"type": "string"}},
            "x-kubernetes-validations": [{"rule": "self.a in ['a'] || self.a in ['b'] || self.a in ['c']"}],
        }});
        assert!(
            details(&list)[0].starts_with("estimated rule cost exceeds budget by factor of 1.226831x (try")
        );
        list["maxItems"] = json!(250_000);
        assert_eq!(details(&list), [""; 0]);
        let fields: Value = (0..11).map(|name| (name.to_string(), list.clone())).collect();
        let together = details(&json!({"type": "object", "properties": fields}));
        assert!(together[NAMED].contains("entire OpenAPIv3 schema exceeds budget by factor of 1.072500x"));
    }
}

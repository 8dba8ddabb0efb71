//! Validation of a job's policies: which failures count, and what is success.

use sampan_api::field::{FieldError, FieldPath};
use sampan_api::indexes::Indexes;
use serde_json::Value;

use crate::validation::checks::{Errors, qualified_name, required_one_of};
use crate::validation::view::{int, list, member, opt_text, part, text, walk};

const MAX_RULES: usize = 20;
const MAX_PATTERNS: usize = 20;
const MAX_CODES: usize = 255;
const MAX_INDEXES: usize = 64 * 1024;

/// The rules for failed pods.
pub(super) fn failure(spec: &Value, path: &FieldPath, out: &mut Errors) {
    let at = path.child("podFailurePolicy").child("rules");
    let rules = list(member(spec, "podFailurePolicy"), "rules");
    if rules.len() > MAX_RULES {
        out.push(FieldError::too_many(&at, rules.len(), MAX_RULES));
    }
    let template = walk(spec, &["template", "spec"]);
    let containers = || list(template, "containers").iter().chain(list(template, "initContainers"));
    for (i, rule) in rules.iter().enumerate() {
        let at = at.index(i);
        failure_rule(spec, rule, &at, out);
        let codes = member(rule, "onExitCodes");
        if let Some(name) = opt_text(codes, "containerName")
            && !containers().any(|container| text(container, "name") == name)
        {
            let text = "must be one of the container or initContainer names in the pod template";
            out.push(FieldError::invalid(&at.child("onExitCodes").child("containerName"), name, text));
        }
    }
}

fn failure_rule(spec: &Value, rule: &Value, at: &FieldPath, out: &mut Errors) {
    let per_index = part(spec, "backoffLimitPerIndex").is_some();
    let actions: &[&str] = &["Count", "FailIndex", "FailJob", "Ignore"];
    required_one_of(text(rule, "action"), actions, &at.child("action"), out);
    if text(rule, "action") == "FailIndex" && !per_index {
        let text = "requires the backoffLimitPerIndex to be set";
        out.push(FieldError::invalid(&at.child("action"), "FailIndex", text));
    }
    let codes = part(rule, "onExitCodes");
    let conditions = list(rule, "onPodConditions");
    if codes.is_some() && !conditions.is_empty() {
        let text = "specifying both OnExitCodes and OnPodConditions is not supported";
        out.push(FieldError::invalid(at, rule.clone(), text));
    }
    match codes {
        Some(codes) => exit_codes(codes, &at.child("onExitCodes"), out),
        None if conditions.is_empty() => {
            let text = "specifying one of OnExitCodes and OnPodConditions is required";
            out.push(FieldError::invalid(at, rule.clone(), text));
        }
        None => {}
    }
    let at = at.child("onPodConditions");
    if conditions.len() > MAX_PATTERNS {
        out.push(FieldError::too_many(&at, conditions.len(), MAX_PATTERNS));
    }
    for (i, pattern) in conditions.iter().enumerate() {
        qualified_name(text(pattern, "type"), &at.index(i).child("type"), out);
        required_one_of(
            text(pattern, "status"),
            &["False", "True", "Unknown"],
            &at.index(i).child("status"),
            out,
        );
    }
}

fn exit_codes(codes: &Value, path: &FieldPath, out: &mut Errors) {
    let operator = text(codes, "operator");
    required_one_of(operator, &["In", "NotIn"], &path.child("operator"), out);
    let (values, at) = (list(codes, "values"), path.child("values"));
    if values.is_empty() {
        out.push(FieldError::invalid(&at, member(codes, "values").clone(), "at least one value is required"));
    } else if values.len() > MAX_CODES {
        out.push(FieldError::too_many(&at, values.len(), MAX_CODES));
    }
    let mut before = None;
    for (i, code) in values.iter().enumerate() {
        let number = code.as_i64().unwrap_or_default();
        if number == 0 && operator == "In" {
            out.push(FieldError::invalid(&at.index(i), 0, "must not be 0 for the In operator"));
        }
        match before {
            Some(before) if number == before => out.push(FieldError::duplicate(&at.index(i), number)),
            Some(before) if number < before => {
                out.push(FieldError::invalid(&at, values.to_vec(), "must be ordered"));
                return;
            }
            _ => {}
        }
        before = Some(number);
    }
}

/// The rules for success.
pub(super) fn success(spec: &Value, path: &FieldPath, out: &mut Errors) {
    let at = path.child("successPolicy").child("rules");
    let rules = list(member(spec, "successPolicy"), "rules");
    if rules.is_empty() {
        let text = "at least one rules must be specified when the successPolicy is specified";
        out.push(FieldError::required(&at, text));
    }
    if rules.len() > MAX_RULES {
        out.push(FieldError::too_many(&at, rules.len(), MAX_RULES));
    }
    let completions = int(spec, "completions").unwrap_or_default();
    for (i, rule) in rules.iter().enumerate() {
        success_rule(rule, completions, &at.index(i), out);
    }
}

fn success_rule(rule: &Value, completions: i64, at: &FieldPath, out: &mut Errors) {
    let (indexes, count) = (opt_text(rule, "succeededIndexes"), int(rule, "succeededCount"));
    if indexes.is_none() && count.is_none() {
        let text = "at least one of succeededCount or succeededIndexes must be specified";
        out.push(FieldError::required(at, text));
    }
    let mut most = completions;
    if let Some(text) = indexes {
        let at = at.child("succeededIndexes");
        if text.len() > MAX_INDEXES {
            out.push(FieldError::too_long(&at, MAX_INDEXES));
        }
        match Indexes::parse(text) {
            Ok(set) if set.last().is_some_and(|last| i64::from(last) >= completions) => {
                let why = format!(
                    "error parsing succeededIndexes: too large index: {:?}",
                    set.last().unwrap_or_default().to_string()
                );
                out.push(FieldError::invalid(&at, text, why));
            }
            Ok(set) => most = i64::try_from(set.len()).unwrap_or(i64::MAX),
            Err(why) => {
                out.push(FieldError::invalid(&at, text, format!("error parsing succeededIndexes: {why}")));
            }
        }
    }
    if let Some(count) = count {
        let at = at.child("succeededCount");
        if count < 1 {
            out.push(FieldError::invalid(&at, count, "must be greater than or equal to 1"));
        } else if count > most {
            let text = if indexes.is_some() {
                format!(
                    "must be less than or equal to {most} (the number of indexes in the specified succeededIndexes field)"
                )
            } else {
                format!("must be less than or equal to {most} (the number of specified completions)")
            };
            out.push(FieldError::invalid(&at, count, text));
        }
    }
}

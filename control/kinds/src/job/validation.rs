//! Validation of a job.

use sampan_api::field::{FieldError, FieldPath};
use sampan_api::names;
use serde_json::Value;

use super::{policies, selector};
use crate::pod::validation as pod;
use crate::replicas::validation::none_negative;
use crate::validation::checks::{Errors, each, immutable, one_of};
use crate::validation::view::{int, is_set, list, member, opt_text, part, remove, restore, same, text, walk};

/// Maximum parallelism of an indexed job; with more completions than this, it must limit the failed indexes.
const COMPLETIONS_SOFT_LIMIT: i64 = 100_000;
const MANAGER_MAX: usize = 63;

/// Validates a whole job.
pub(super) fn job(object: &Value) -> Errors {
    let mut out = Errors::new();
    let (name, job) = (text(member(object, "metadata"), "name"), member(object, "spec"));
    selector::check(object, &mut out);
    spec(job, &FieldPath::new("spec"), &mut out);
    if text(job, "completionMode") == "Indexed"
        && let Some(last) = int(job, "completions").filter(|count| *count > 0)
    {
        let host = format!("{name}-{}", last - 1);
        if !names::is_dns1123_label(&host).is_empty() {
            let why = format!("will not able to create pod with invalid DNS label: {host}");
            out.push(FieldError::invalid(&FieldPath::new("metadata.name"), name, why));
        }
    }
    out
}

/// Validates the spec of a job, or of a template for jobs; the selector aside.
pub(crate) fn spec(spec: &Value, path: &FieldPath, out: &mut Errors) {
    let counts = [
        "parallelism",
        "completions",
        "activeDeadlineSeconds",
        "backoffLimit",
        "ttlSecondsAfterFinished",
        "backoffLimitPerIndex",
        "maxFailedIndexes",
    ];
    none_negative(spec, &counts, path, out);
    if part(spec, "maxFailedIndexes").is_some() && part(spec, "backoffLimitPerIndex").is_none() {
        out.push(FieldError::required(
            &path.child("backoffLimitPerIndex"),
            "when maxFailedIndexes is specified",
        ));
    }
    if let Some(manager) = opt_text(spec, "managedBy") {
        managed_by(manager, &path.child("managedBy"), out);
    }
    if let Some(mode) = opt_text(spec, "completionMode") {
        one_of(mode, &["NonIndexed", "Indexed"], &path.child("completionMode"), out);
    }
    if text(spec, "completionMode") == "Indexed" {
        indexed(spec, path, out)
    } else {
        not_indexed(spec, path, out)
    }
    if part(spec, "podFailurePolicy").is_some() {
        policies::failure(spec, path, out);
    }
    replacement(spec, &path.child("podReplacementPolicy"), out);
    out.extend(pod::template(member(spec, "template"), &path.child("template")));
    restart_policy(spec, &path.child("template").child("spec").child("restartPolicy"), out);
}

fn managed_by(manager: &str, path: &FieldPath, out: &mut Errors) {
    match manager.split_once('/') {
        Some((host, rest)) if !host.is_empty() && !rest.is_empty() => {
            each(path, manager, names::is_dns1123_subdomain(host), out);
            let known = |byte: u8| byte.is_ascii_alphanumeric() || b"/%:@&=+$,;!*'()._~-".contains(&byte);
            if !rest.bytes().all(known) {
                let pattern = r"[A-Za-z0-9/\-._~%!$&'()*+,;=:]+";
                out.push(FieldError::invalid(
                    path,
                    manager,
                    names::regex_error("Invalid path", pattern, &[]),
                ));
            }
        }
        _ => {
            let text = r#"must be a domain-prefixed path (such as "acme.io/foo")"#;
            out.push(FieldError::invalid(path, manager, text));
        }
    }
    if manager.len() > MANAGER_MAX {
        out.push(FieldError::too_long(path, MANAGER_MAX));
    }
}

fn indexed(spec: &Value, path: &FieldPath, out: &mut Errors) {
    let completions = int(spec, "completions");
    if completions.is_none() {
        out.push(FieldError::required(&path.child("completions"), "when completion mode is Indexed"));
    }
    if let Some(parallelism) = int(spec, "parallelism").filter(|count| *count > COMPLETIONS_SOFT_LIMIT) {
        let text =
            format!("must be less than or equal to {COMPLETIONS_SOFT_LIMIT} when completion mode is Indexed");
        out.push(FieldError::invalid(&path.child("parallelism"), parallelism, text));
    }
    let (failures, at) = (int(spec, "maxFailedIndexes"), path.child("maxFailedIndexes"));
    if let (Some(failures), Some(completions)) = (failures, completions)
        && failures > completions
    {
        out.push(FieldError::invalid(&at, failures, "must be less than or equal to completions"));
    }
    if completions.is_some_and(|count| count > COMPLETIONS_SOFT_LIMIT)
        && part(spec, "backoffLimitPerIndex").is_some()
    {
        match failures {
            None => {
                let text = format!("must be specified when completions is above {COMPLETIONS_SOFT_LIMIT}");
                out.push(FieldError::required(&at, text));
            }
            Some(failures) if failures > COMPLETIONS_SOFT_LIMIT / 10 => {
                let text = format!(
                    "must be less than or equal to {} when completions are above {COMPLETIONS_SOFT_LIMIT} and used with backoff limit per index",
                    COMPLETIONS_SOFT_LIMIT / 10
                );
                out.push(FieldError::invalid(&at, failures, text));
            }
            Some(_) => {}
        }
    }
    if part(spec, "successPolicy").is_some() {
        policies::success(spec, path, out);
    }
}

fn not_indexed(spec: &Value, path: &FieldPath, out: &mut Errors) {
    for name in ["backoffLimitPerIndex", "maxFailedIndexes", "successPolicy"] {
        if let Some(value) = part(spec, name) {
            out.push(FieldError::invalid(
                &path.child(name),
                value.clone(),
                "requires indexed completion mode",
            ));
        }
    }
}

fn replacement(spec: &Value, path: &FieldPath, out: &mut Errors) {
    let Some(policy) = opt_text(spec, "podReplacementPolicy") else { return };
    if part(spec, "podFailurePolicy").is_some() {
        one_of(policy, &["Failed"], path, out);
    } else {
        one_of(policy, &["Failed", "TerminatingOrFailed"], path, out);
    }
}

fn restart_policy(spec: &Value, path: &FieldPath, out: &mut Errors) {
    let policy = text(walk(spec, &["template", "spec"]), "restartPolicy");
    match policy {
        "" | "Always" => {
            out.push(FieldError::required(path, r#"valid values: "OnFailure", "Never""#));
        }
        "OnFailure" | "Never" => {}
        _ => out.push(FieldError::not_supported(path, policy, &["OnFailure", "Never"])),
    }
    for name in ["podFailurePolicy", "backoffLimitPerIndex"] {
        if part(spec, name).is_some() && policy != "Never" {
            let text = format!(r#"only "Never" is supported when {name} is specified"#);
            out.push(FieldError::invalid(path, policy, text));
        }
    }
}

/// What an update of the spec may not change.
pub(super) fn changes(object: &Value, old: &Value, out: &mut Errors) {
    let (new, before, path) = (member(object, "spec"), member(old, "spec"), FieldPath::new("spec"));
    completions(new, before, &path, out);
    for name in [
        "selector",
        "completionMode",
        "podFailurePolicy",
        "backoffLimitPerIndex",
        "managedBy",
        "successPolicy",
    ] {
        immutable(member(new, name), member(before, name), &path.child(name), out);
    }
    let mut template = member(new, "template").clone();
    if is_idle(old) {
        copy_placement(&mut template, member(before, "template"));
        copy_resources(&mut template, member(before, "template"));
    }
    immutable(&template, member(before, "template"), &path.child("template"), out);
}

/// An indexed job may grow and shrink, all its pods at once.
fn completions(new: &Value, old: &Value, path: &FieldPath, out: &mut Errors) {
    let (now, before) = (member(new, "completions"), member(old, "completions"));
    if same(now, before) {
        return;
    }
    let at = path.child("completions");
    if text(new, "completionMode") != "Indexed" || now.is_null() {
        immutable(now, before, &at, out);
    } else if now != member(new, "parallelism") {
        let text = format!("can only be modified in tandem with {}", path.child("parallelism"));
        out.push(FieldError::invalid(&at, now.clone(), text));
    }
}

/// Whether a job is suspended and has no active pods, so that a queue may change its scheduling directives and
/// resources.
fn is_idle(job: &Value) -> bool {
    let status = member(job, "status");
    let has_started = part(status, "startTime").is_some();
    let has_stopped = holds(status, "Suspended");
    let active = int(status, "active").unwrap_or_default();
    is_set(member(job, "spec"), "suspend") && (!has_started || has_stopped) && active == 0
}

/// Whether a status has a condition of this type that is true.
fn holds(status: &Value, kind: &str) -> bool {
    list(status, "conditions").iter().any(|c| text(c, "type") == kind && text(c, "status") == "True")
}

/// Copies the resources of the containers, so that a comparison ignores them.
fn copy_resources(template: &mut Value, old: &Value) {
    for group in ["containers", "initContainers"] {
        let containers = template.get_mut("spec").and_then(|spec| spec.get_mut(group));
        let containers = containers.and_then(Value::as_array_mut).into_iter().flatten();
        for (container, before) in containers.zip(list(member(old, "spec"), group)) {
            restore(container, before, "resources");
        }
    }
}

/// Copies the scheduling directives, so that a comparison ignores them.
fn copy_placement(template: &mut Value, old: &Value) {
    for (part, names) in [
        ("metadata", ["labels", "annotations", "", ""]),
        ("spec", ["nodeSelector", "affinity", "tolerations", "schedulingGates"]),
    ] {
        for name in names.into_iter().filter(|name| !name.is_empty()) {
            let Some(members) = template.get_mut(part) else { continue };
            drop(remove(members, name));
            restore(members, member(old, part), name);
        }
    }
}

/// Validates a status update.
pub(super) fn status(object: &Value, old: &Value) -> Errors {
    let mut out = Errors::new();
    let (status, path) = (member(object, "status"), FieldPath::new("status"));
    none_negative(status, &["active", "ready", "succeeded", "failed", "terminating"], &path, &mut out);
    let conditions = || member(status, "conditions").clone();
    let at = path.child("conditions");
    if holds(status, "Complete") && holds(status, "Failed") {
        let text = "cannot set Complete=True and Failed=true conditions";
        out.push(FieldError::invalid(&at, conditions(), text));
    }
    for kind in ["Complete", "Failed", "FailureTarget"] {
        if holds(member(old, "status"), kind) && !holds(status, kind) {
            let text = format!("cannot disable the {kind}=True condition");
            out.push(FieldError::invalid(&at, conditions(), text));
        }
    }
    if part(status, "completionTime").is_some() && !holds(status, "Complete") {
        let text = "cannot set completionTime when there is no Complete=True condition";
        out.push(FieldError::invalid(
            &path.child("completionTime"),
            member(status, "completionTime").clone(),
            text,
        ));
    }
    out
}

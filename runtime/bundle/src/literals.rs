//! Decides which `${…}` in a new bundle's object are its variables, and escapes all others. Pure.
//!
//! A script uses the same syntax for variables of its own. Where an expression could be either, the author must choose.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::envsubst::{assignments, escape_unless};
use crate::variables::{SWITCH, is_disabled, switch, text};

/// The variable with a site's name, which every Release with sites has.
const SITE: &str = "SITE";

/// Why it is not clear which variables an object has.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnclearVariables {
    /// Scripts have expressions that could be either, and the object has no annotation.
    #[error(
        "its script or file has ${{…}} with {}, which could be its own variables or the Release's. To leave these as they \
         are, annotate the object with '{SWITCH}: {}'. To have the Release fill them in, use '{SWITCH}: {}'",
        .unclear.join(", "),
        if .others.is_empty() { "disabled".to_owned() } else { .others.join(",") },
        [.unclear.as_slice(), .others.as_slice()].concat().join(",")
    )]
    Ambiguous {
        /// The names in these expressions.
        unclear: Vec<String>,
        /// The variables elsewhere in the object, which an annotation must name too.
        others: Vec<String>,
    },
    /// The annotation has this name, and the object does not.
    #[error(
        "its annotation {SWITCH} names {0:?}, which it does not use; expected disabled, enabled, or names of variables"
    )]
    Unused(String),
}

/// What kind of field a string is in.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Field {
    /// Only a text of several lines can be a script.
    Plain,
    /// A command, or the data of a ConfigMap or Secret. A text of several words can be a script.
    Command,
    /// It follows an option such as the shell's `-c`.
    Script,
    /// The description of a field in a definition.
    Description,
}

/// What the walk through one object knows and finds.
struct Walk {
    /// The names in its annotation.
    chosen: Option<BTreeSet<String>>,
    kind: String,
    /// Whether it has containers, and none of them can get a variable [`SITE`] of its own.
    is_site_clear: bool,
    variables: BTreeSet<String>,
    ambiguous: BTreeSet<String>,
}

/// Escapes each `${` that does not begin a variable, so that substitution gives the object as it was written.
///
/// # Errors
/// When the author must choose, or has chosen wrongly.
pub fn escape_literals(object: &mut Value) -> Result<(), UnclearVariables> {
    let choice = switch(object).next();
    if is_disabled(object) || choice.is_some_and(|choice| choice.eq_ignore_ascii_case("enabled")) {
        return Ok(());
    }
    let mut walk = Walk {
        chosen: choice.map(|names| names.split(',').map(|name| name.trim().to_owned()).collect()),
        kind: text(object, "/kind").to_owned(),
        is_site_clear: has_member(object, &|key, _| key == "containers")
            && !has_member(object, &|key, value| key == "envFrom" || (key == "name" && value == SITE)),
        variables: BTreeSet::new(),
        ambiguous: BTreeSet::new(),
    };
    walk.visit(object, Field::Plain);
    if let Some(unused) = walk.chosen.iter().flatten().find(|name| !walk.variables.contains(*name)) {
        return Err(UnclearVariables::Unused(unused.clone()));
    }
    if walk.ambiguous.is_empty() {
        return Ok(());
    }
    let others = walk.variables.difference(&walk.ambiguous).cloned().collect();
    Err(UnclearVariables::Ambiguous { unclear: walk.ambiguous.into_iter().collect(), others })
}

impl Walk {
    fn visit(&mut self, value: &mut Value, field: Field) {
        match value {
            Value::Object(members) => {
                let mut command = members.get("command").and_then(Value::as_array).into_iter().flatten();
                let awaits_script = command.any(|word| word.as_str().is_some_and(introduces_script));
                for (key, mut member) in std::mem::take(members) {
                    let field = if awaits_script && key == "args" {
                        Field::Script
                    } else {
                        self.field_of(&key, field)
                    };
                    self.visit(&mut member, field);
                    members.insert(self.escape(&key, Field::Plain), member);
                }
            }
            Value::Array(items) => {
                let mut field = field;
                for item in items {
                    self.visit(item, field);
                    if field == Field::Command && item.as_str().is_some_and(introduces_script) {
                        field = Field::Script;
                    }
                }
            }
            Value::String(text) if text.contains("${") => *text = self.escape(text, field),
            _ => {}
        }
    }

    fn field_of(&self, key: &str, parent: Field) -> Field {
        match (self.kind.as_str(), key) {
            (_, "command" | "args") | ("ConfigMap", "data") | ("Secret", "stringData") => Field::Command,
            ("CustomResourceDefinition", "description") => Field::Description,
            _ => parent,
        }
    }

    fn escape(&mut self, text: &str, field: Field) -> String {
        let may_be_script = match field {
            Field::Plain => text.trim_end().contains('\n'),
            Field::Command => has_several_words(text),
            Field::Script | Field::Description => true,
        };
        let assigned = if may_be_script { own_variables(text) } else { BTreeSet::new() };
        escape_unless(text, &mut |name| {
            // Outside of scripts, a malformed expression is a mistake that the check of variables names.
            let Some(name) = name else { return !may_be_script && self.chosen.is_none() };
            let is_argument = name.bytes().all(|sign| sign.is_ascii_digit());
            let is_variable = match &self.chosen {
                Some(chosen) => chosen.contains(name),
                None => !is_argument && !assigned.contains(name) && field != Field::Description,
            };
            if is_variable {
                let is_clear =
                    self.chosen.is_some() || !may_be_script || (name == SITE && self.is_site_clear);
                let names = if is_clear { &mut self.variables } else { &mut self.ambiguous };
                names.insert(name.to_owned());
            }
            is_variable
        })
    }
}

/// Whether any member, at any depth, passes a test of its key and its value.
fn has_member(value: &Value, test: &dyn Fn(&str, &Value) -> bool) -> bool {
    match value {
        Value::Object(members) => {
            members.iter().any(|(key, member)| test(key, member) || has_member(member, test))
        }
        Value::Array(items) => items.iter().any(|item| has_member(item, test)),
        _ => false,
    }
}

/// The names that a script certainly assigns. A comment or a message may only mention an assignment.
fn own_variables(script: &str) -> BTreeSet<String> {
    const KEYWORDS: [&str; 11] =
        ["export", "local", "readonly", "declare", "then", "else", "do", "{", "const", "let", "var"];
    let begins_with_name = |command: &&str| {
        let words = command.split('=').next().unwrap_or_default().split_whitespace();
        words.rev().skip(1).all(|word| KEYWORDS.contains(&word))
    };
    let lines = script.lines().filter(|line| !line.trim_start().starts_with('#'));
    lines.flat_map(|line| line.split([';', '&'])).filter(begins_with_name).flat_map(assignments).collect()
}

/// Whether a word is an option such as `-c`, `-ec` or `-e`, after which an interpreter takes its script.
fn introduces_script(word: &str) -> bool {
    word.strip_prefix('-').is_some_and(|letters| !letters.starts_with('-') && letters.ends_with(['c', 'e']))
}

/// A default may have spaces, so a text that is one expression is one word.
fn has_several_words(text: &str) -> bool {
    let text = text.trim();
    let is_one_expression = text.starts_with("${") && text.find('}') == Some(text.len() - 1);
    !is_one_expression && text.contains(char::is_whitespace)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{Substitution, Variables};

    /// The object at a site whose only variable is `SITE`.
    fn installed(mut object: Value) -> Result<Value, UnclearVariables> {
        escape_literals(&mut object)?;
        let variables = Variables::from([("SITE".to_owned(), "graz".to_owned())]);
        let mut rendered = Substitution::Always.render(vec![object], Some(&variables)).unwrap();
        assert_eq!(rendered.undefined, BTreeSet::new());
        Ok(rendered.objects.remove(0))
    }

    fn ambiguous(names: &[&str]) -> UnclearVariables {
        UnclearVariables::Ambiguous {
            unclear: names.iter().map(|name| (*name).to_owned()).collect(),
            others: Vec::new(),
        }
    }

    #[test]
    fn a_setting_has_variables_and_a_script_keeps_its_own_or_is_refused() {
        let map = |text: &str| json!({"kind": "ConfigMap", "data": {"key": text}});
        for (text, expected) in [
            ("${SITE}", Ok("graz")),
            ("${TITLE:=Our shop}\n", Ok("Our shop\n")),
            ("mqtt://${SITE}/${1}", Ok("mqtt://graz/${1}")),
            (
                "N=3; echo ${N:-0} ${1:-all} ${list[0]} ${a.b}",
                Ok("N=3; echo ${N:-0} ${1:-all} ${list[0]} ${a.b}"),
            ),
            ("echo $${KEEP:-3}", Ok("echo ${KEEP:-3}")),
            ("echo ${KEEP:-3}", Err(ambiguous(&["KEEP"]))),
            ("# then; PIN=1234\npin: ${PIN}", Err(ambiguous(&["PIN"]))),
            ("echo set PIN=1234; echo ${PIN}", Err(ambiguous(&["PIN"]))),
            ("N=3; echo ${N:-${SITE}}", Err(ambiguous(&["SITE"]))),
            ("token = \"${TOKEN}\"\nsite = \"${SITE}\"", Err(ambiguous(&["SITE", "TOKEN"]))),
        ] {
            assert_eq!(installed(map(text)), expected.map(map), "{text}");
        }
    }

    #[test]
    fn a_command_has_variables_unless_a_shell_may_read_them() {
        let pod = |command: &Value| json!({"kind": "Pod", "spec": {"containers": [{"command": command}]}});
        assert_eq!(
            installed(pod(&json!(["till", "--site=${SITE}"]))),
            Ok(pod(&json!(["till", "--site=graz"])))
        );
        for command in [json!(["sh", "-ec", "${RUN}"]), json!(["rm -r /data/${RUN}"])] {
            assert_eq!(installed(pod(&command)), Err(ambiguous(&["RUN"])));
        }
        let split = json!({"containers": [{"command": ["sh", "-c"], "args": ["${RUN:-true}"]}]});
        assert_eq!(installed(json!({"kind": "Pod", "spec": split})), Err(ambiguous(&["RUN"])));
    }

    #[test]
    fn the_name_of_the_site_is_the_releases_unless_the_container_may_have_that_variable() {
        let pod = |script: &str, more: &str| {
            let container = json!({"command": ["sh", "-c", script], more: [{"name": "SITE"}]});
            json!({"kind": "Pod", "spec": {"containers": [container]}})
        };
        let plain = |script: &str| json!({"kind": "Pod", "spec": {"containers": [{"command": ["sh", "-c", script]}]}});
        assert_eq!(installed(plain("echo ${SITE}")), Ok(plain("echo graz")));
        for source in ["env", "envFrom"] {
            assert_eq!(installed(pod("echo ${SITE}", source)), Err(ambiguous(&["SITE"])));
        }
    }

    #[test]
    fn the_refusal_suggests_an_annotation_that_keeps_the_objects_other_variables() {
        let map = json!({"kind": "ConfigMap", "data": {"site": "${SITE}", "run": "echo ${KEEP:-3}"}});
        let message = installed(map).unwrap_err().to_string();
        assert!(
            message.contains("with KEEP, which") && message.contains("with 'sampan.dev/substitute: SITE'"),
            "{message}"
        );
    }

    #[test]
    fn the_annotation_chooses() {
        let map = |choice: &str, text: &str| json!({"kind": "ConfigMap", "metadata": {"annotations": {SWITCH: choice}}, "data": {"key": text}});
        let script = "echo ${SITE} ${KEEP:-3}";
        for (choice, expected) in [
            ("disabled", Ok(script)),
            ("enabled", Ok("echo graz 3")),
            ("SITE", Ok("echo graz ${KEEP:-3}")),
            ("SITE, KEEP", Ok("echo graz 3")),
            ("off", Err(UnclearVariables::Unused("off".to_owned()))),
        ] {
            assert_eq!(installed(map(choice, script)), expected.map(|text| map(choice, text)));
        }
    }
}

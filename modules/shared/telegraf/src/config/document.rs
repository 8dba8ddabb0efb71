//! Whole files: their plugins, the settings that all plugins share, and what nobody has read.

use std::collections::BTreeMap;
use std::time::Duration;

use toml::de::DeTable;

use super::Budget;
use super::section::{File, Result, Section};
use super::text::{Variables, expand};
use crate::Tags;

/// Telegraf's default.
const INTERVAL: Duration = Duration::from_secs(10);
/// The tables whose keys are named one by one if they are ignored.
const GROUPS: [&str; 6] = ["agent", "inputs", "outputs", "processors", "aggregators", "secretstores"];

/// Plugins of Telegraf whose names look like a misspelling of another one.
const SIMILAR_PLUGINS: [&str; 2] = ["influxdb_v2", "influxdb_v3"];

/// Texts by the names of their files.
pub type Files = BTreeMap<String, String>;

/// All files, parsed. It records what is read from it.
pub struct Document<'a> {
    parts: Vec<Part<'a>>,
}

/// What `[agent]` and `[global_tags]` set.
pub struct Defaults {
    pub interval: Duration,
    pub tags: Tags,
}

/// What a poller leaves out of its map.
pub struct Ignored {
    pub warnings: Vec<String>,
    /// The first processor or aggregator that no forwarder runs either, with its line.
    pub misplaced: Option<String>,
}

/// One file.
struct Part<'a> {
    name: &'a str,
    root: Section<'a>,
    groups: Vec<(&'static str, Section<'a>)>,
}

/// Replaces the variables in these files, parses them, and returns what `build` makes of them.
pub fn read<T>(
    files: &Files,
    variables: Variables<'_>,
    budget: &Budget,
    build: impl FnOnce(&Document<'_>) -> Result<T>,
) -> Result<T> {
    let files = files.iter().map(|(name, text)| {
        let text = expand(text, variables, budget).map_err(|error| format!("{name}: {error}"))?;
        Ok(File { name: name.clone(), text })
    });
    let files = files.collect::<Result<Vec<_>>>()?;
    let tables = files.iter().map(parse).collect::<Result<Vec<_>>>()?;
    let mut parts = Vec::new();
    for (file, table) in files.iter().zip(&tables) {
        let root = Section::new(file, table, 0);
        let groups = GROUPS.iter().map(|name| Ok((*name, root.section(name)?))).collect::<Result<_>>()?;
        parts.push(Part { name: &file.name, root, groups });
    }
    build(&Document { parts })
}

fn parse(file: &File) -> Result<DeTable<'_>> {
    DeTable::parse(&file.text).map(toml::Spanned::into_inner).map_err(|error| {
        let offset = error.span().map_or(0, |span| span.start);
        let is_variable = file.text.bytes().skip(offset.saturating_sub(1)).take(2).any(|byte| byte == b'$');
        file.at(offset, if is_variable { "a variable is not set" } else { error.message() })
    })
}

fn check_spelling(parent: &Section<'_>, name: &str) -> Result<()> {
    // Short names of different plugins are close to each other.
    let max_edits = if name.len() <= 5 { 1 } else { 2 };
    let is_misspelling = |key: &&str| {
        *key != name
            && !SIMILAR_PLUGINS.contains(key)
            && strsim::osa_distance(&key.to_lowercase(), name) <= max_edits
    };
    match parent.unread().into_iter().find(is_misspelling) {
        Some(key) => Err(parent.about(key, &format!("is not a known section; did you mean {name}?"))),
        None => Ok(()),
    }
}

impl<'a> Document<'a> {
    /// The table `agent`, `inputs`, `outputs`, `processors`, `aggregators` or `secretstores` of each file. It is empty
    /// where a file has none.
    pub fn group(&self, name: &str) -> impl Iterator<Item = &Section<'a>> {
        let groups = self.parts.iter().flat_map(|part| &part.groups);
        groups.filter(move |(group, _)| *group == name).map(|(_, section)| section)
    }

    /// The sections `[[GROUP.NAME]]` of all files. A misspelling of either name is an error: as a section without effect,
    /// it would lose the readings of its input or output.
    pub fn plugins(&self, group: &str, name: &'a str) -> Result<Vec<Section<'a>>> {
        self.check_spelling(group, name)?;
        self.exact_plugins(group, name)
    }

    /// Refuses a misspelling of `GROUP.NAME`, `agent` or `global_tags`.
    pub fn check_spelling(&self, group: &str, name: &str) -> Result<()> {
        for part in &self.parts {
            for table in [group, "agent", "global_tags"] {
                check_spelling(&part.root, table)?;
            }
        }
        self.group(group).try_for_each(|section| check_spelling(section, name))
    }

    /// As [`Document::plugins`], without the check of the spelling.
    pub fn exact_plugins(&self, group: &str, name: &'a str) -> Result<Vec<Section<'a>>> {
        let mut plugins = Vec::new();
        for section in self.group(group) {
            plugins.extend(section.sections(name)?);
        }
        Ok(plugins)
    }

    /// The tags of `[global_tags]`, and `host` if `[agent]` names one.
    pub fn global_tags(&self) -> Result<Tags> {
        let mut tags = Tags::new();
        for (part, agent) in self.parts.iter().zip(self.group("agent")) {
            tags.extend(part.root.tags("tags")?);
            tags.extend(part.root.tags("global_tags")?);
            let omits_host = agent.flag("omit_hostname")?;
            if let Some(host) = agent.string("hostname")?
                && !omits_host
            {
                tags.insert("host".into(), host.into());
            }
        }
        Ok(tags)
    }

    /// What applies to every input.
    pub fn defaults(&self) -> Result<Defaults> {
        let mut interval = INTERVAL;
        for agent in self.group("agent") {
            interval = agent.duration("interval")?.filter(|own| !own.is_zero()).unwrap_or(interval);
        }
        Ok(Defaults { interval, tags: self.global_tags()? })
    }

    /// For each file, a warning that names the sections and the keys of `[agent]` that were not read so far.
    pub fn ignored(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for part in &self.parts {
            let mut names = Vec::new();
            for (group, section) in &part.groups {
                names.extend(section.unread().iter().map(|key| format!("{group}.{key}")));
            }
            names.extend(part.root.unread().into_iter().map(str::to_owned));
            if !names.is_empty() {
                warnings.push(format!("{}: these have no effect: {}", part.name, names.join(", ")));
            }
        }
        warnings
    }

    /// The processors and aggregators that were not read so far, each as `FILE:LINE: GROUP.NAME`. They then count as read.
    pub fn take_unread_processing(&self) -> Vec<String> {
        let mut plugins = Vec::new();
        for group in ["processors", "aggregators"] {
            for section in self.group(group) {
                for name in section.unread() {
                    section.has(name);
                    plugins.push(section.at(name, &format!("{group}.{name}")));
                }
            }
        }
        plugins
    }

    /// As [`Document::ignored`], for a program that runs no processors or aggregators.
    pub fn ignored_by_poller(&self) -> Ignored {
        // Files with an output are taken to be the forwarder's too.
        let has_outputs = self.group("outputs").any(|outputs| !outputs.unread().is_empty());
        let advice = if has_outputs {
            "has no effect here, and acts only in the forwarder"
        } else {
            "does not run in a poller: move the section to the configuration of sampan/forward"
        };
        let plugins = self.take_unread_processing();
        let mut warnings: Vec<_> = plugins.iter().map(|plugin| format!("{plugin} {advice}")).collect();
        let misplaced = warnings.first().filter(|_| !has_outputs).cloned();
        warnings.extend(self.ignored());
        Ignored { warnings, misplaced }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Image;

    #[test]
    fn a_processor_in_a_map_is_misplaced_unless_the_map_has_an_output() {
        let ignored = |text: &str| {
            let files = Files::from([("a.conf".to_owned(), text.to_owned())]);
            let budget = Budget::new(Image { name: "modbus", document: "map" }, 1 << 20);
            read(&files, &|_| None, &budget, |document| Ok(document.ignored_by_poller())).unwrap()
        };
        let alone = ignored("[agent]\n[[processors.scale]]\n[[aggregators.minmax]]");
        assert!(alone.misplaced.unwrap().starts_with("a.conf:2: processors.scale does not run in a poller"));
        assert!(alone.warnings[1].starts_with("a.conf:3: aggregators.minmax does not run in a poller"));

        let shared = ignored("[[processors.scale]]\n[[outputs.http]]");
        assert_eq!(shared.misplaced, None);
        let warning = "a.conf:1: processors.scale has no effect here, and acts only in the forwarder";
        assert_eq!(shared.warnings, [warning, "a.conf: these have no effect: outputs.http"]);
    }

    #[test]
    fn a_misspelt_section_is_an_error_and_another_plugin_is_not() {
        let count = |text: &str| {
            let files = Files::from([("a.conf".to_owned(), format!("[[outputs.influxdb]]\n{text}"))]);
            let budget = Budget::new(Image { name: "forward", document: "config" }, 1 << 20);
            read(&files, &|_| None, &budget, |document| {
                let names = ["influxdb", "influxdb_v2", "http"].map(|name| document.plugins("outputs", name));
                names.into_iter().map(|plugins| Ok(plugins?.len())).sum::<Result<usize>>()
            })
        };
        assert_eq!(count("[[outputs.influxdb_v3]]\n[[outputs.mqtt]]\n[[inputs.htp]]"), Ok(1));
        for (text, meant) in [
            ("[[outputs.influxbd]]", "influxbd is not a known section; did you mean influxdb?"),
            ("[[outputs.influxdb_2]]", "influxdb_2 is not a known section; did you mean influxdb?"),
            ("[[outputs.HTP]]", "HTP is not a known section; did you mean http?"),
            ("[[output.http]]", "output is not a known section; did you mean outputs?"),
            ("[agnet]", "agnet is not a known section; did you mean agent?"),
        ] {
            assert_eq!(count(text), Err(format!("a.conf:2: {meant}")));
        }
    }
}

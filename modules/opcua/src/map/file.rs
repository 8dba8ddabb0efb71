//! Whole files: their inputs, and the inputs' topics.

use std::collections::HashSet;

use sampan_telegraf::config::{self, Budget, Files, Ignored, Result, Section, Variables};
use sampan_telegraf::topic_level;

use super::input::{self, Kind, Loader};
use super::{Input, Map, NamedFiles};

/// Each input has a connection, with buffers of up to a few megabytes.
const MAX_INPUTS: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    Run,
    /// An input may still lack its nodes.
    Browse,
}

/// The map of these files, or its first error. `named` records the files of certificates and keys, also after an error.
pub fn parse(
    files: &Files,
    variables: Variables<'_>,
    budget: &Budget,
    named: &NamedFiles,
    purpose: Purpose,
) -> Result<Map> {
    config::read(files, variables, budget, |document| {
        let defaults = document.defaults()?;
        let mut sections = Vec::new();
        for kind in [Kind::Poller, Kind::Listener] {
            sections.extend(
                document.plugins("inputs", kind.plugin())?.into_iter().map(|section| (kind, section)),
            );
        }
        if let Some((kind, section)) = sections.get(MAX_INPUTS) {
            return Err(
                section.about(kind.plugin(), &format!("is one more than the limit of {MAX_INPUTS} inputs"))
            );
        }
        let Ignored { warnings, misplaced } = document.ignored_by_poller();
        let mut loader = Loader { defaults, budget, named, warnings };
        let mut inputs = Vec::new();
        for (kind, section) in &sections {
            let input = input::read(section, *kind, &mut loader)?;
            let is_empty = input.nodes.is_empty() && input.events().is_empty() && input.discovery.is_none();
            if is_empty && purpose == Purpose::Run {
                return Err(section
                    .about("nodes", "is missing; the command `opcua browse` lists those of the server"));
            }
            inputs.push(input);
        }
        if inputs.is_empty() {
            return Err("the map has no [[inputs.opcua]] or [[inputs.opcua_listener]]".into());
        }
        assign_topics(&mut inputs, &mut loader.warnings);
        check_writable(inputs.iter().zip(sections.iter().map(|(_, section)| section)))?;
        Ok(Map { inputs, warnings: loader.warnings, misplaced })
    })
}

/// Names each input by its name, and by its server too where that is ambiguous.
fn assign_topics(inputs: &mut [Input], warnings: &mut Vec<String>) {
    let servers: Vec<_> =
        inputs.iter().map(|input| (input.name.clone(), input.server.endpoint.to_string())).collect();
    for (input, (_, server)) in inputs.iter_mut().zip(&servers) {
        input.topic = topic_level(&input.name);
        if servers.iter().any(|(name, other)| *name == input.name && other != server) {
            input.topic = format!("{}@{}", input.topic, topic_level(server));
            input.style.endpoint_tag = Some(server.clone());
            warnings.push(format!(
                "several servers have an input named {:?}: one is {} in topics",
                input.name, input.topic
            ));
        }
    }
}

/// A command's topic must name one node.
fn check_writable<'a, 'b: 'a>(inputs: impl Iterator<Item = (&'a Input, &'a Section<'b>)>) -> Result<()> {
    let mut seen = HashSet::new();
    for (input, section) in inputs {
        for node in input.writable() {
            if !seen.insert((&input.topic, &node.name)) {
                return Err(section.about(
                    "name",
                    &format!("{:?} has two writable nodes named {:?}", input.name, node.name),
                ));
            }
        }
    }
    Ok(())
}

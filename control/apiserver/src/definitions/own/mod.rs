//! The kinds of the group `sampan.dev` that are described by custom resource definitions.
//!
//! The definitions are part of the program and are not stored: a server serves them from its start, nobody can change
//! or delete them, and they leave nothing behind for an older server. No default role but `cluster-admin` covers them.

use sampan_api::codec::yaml;
use sampan_api::custom::Definition;

/// The definitions. Nothing fills in defaults: they must state `singular` and `listKind`.
const SOURCES: &[&str] = &[
    include_str!("delegations.yaml"),
    include_str!("plans.yaml"),
    include_str!("releases.yaml"),
    include_str!("sitereleases.yaml"),
    include_str!("sites.yaml"),
    include_str!("snapshotfiles.yaml"),
    include_str!("snapshotschedules.yaml"),
];

/// Reads the definitions.
pub(super) fn definitions() -> Vec<Definition> {
    SOURCES.iter().filter_map(|source| Definition::read(&yaml::decode(source).ok()?.value)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_embedded_definition_can_be_read() {
        assert_eq!(definitions().len(), SOURCES.len());
    }
}

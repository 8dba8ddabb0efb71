//! The table of the files in a data directory, with their checks and their answers to damage.
//!
//! A test damages every file of a working server and agent, and fails for one that is not listed here. The manual's
//! table is generated from this one.

use std::path::Path;

/// Files with the same check and the same answers.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// Their paths in the data directory. `*` stands for a part of a name, and a final `**` for all that is below.
    pub patterns: &'static [&'static str],
    /// How damage is found.
    pub check: &'static str,
    /// How such a file comes back, if it can.
    pub repair: Option<&'static str>,
    /// What is lost otherwise, and the cure.
    pub loss: Option<&'static str>,
}

/// The files that sampan reads again. The first row that matches counts.
pub const CHECKED: &[Row] = &[
    Row {
        patterns: &["db/wal/*.wal", "db/wal"],
        check: "a checksum for each record, and a record of the log's end",
        repair: Some(
            "a single wrong bit is corrected, a part that the tables hold is skipped, and one of several servers is rebuilt from the others",
        ),
        loss: Some("a sole server goes on without the writes from the damage on; apply these again"),
    },
    Row {
        patterns: &[
            "db/wal/end",
            "db/sealed",
            "db/members.json",
            "db/rebuilding.json",
            "db/restored.json",
            "db/sole",
            "db/joining",
        ],
        check: "a checksum, or a comparison with the database",
        repair: Some("it is written again"),
        loss: None,
    },
    Row {
        patterns: &["db/format", "db/forced.json"],
        check: "its form",
        repair: Some("it is written again"),
        loss: Some(
            "if it names a newer format, or is needed for --force-new-cluster, the server stops; remove it",
        ),
    },
    Row {
        patterns: &["db/state.redb"],
        check: "a checksum for each page and record",
        repair: Some("one of several servers is rebuilt from the others"),
        loss: Some(
            "a sole server cannot use its database; 'sampan snapshot restore' goes back to a snapshot, and --snapshot-auto-restore does so by itself",
        ),
    },
    Row {
        patterns: &["db/last-good.snapshot"],
        check: "a hash, at each start",
        repair: Some("it is written again"),
        loss: None,
    },
    Row {
        patterns: &["snapshots/*", "runtime/upgrade/before.snapshot"],
        check: "a hash, when it is restored",
        repair: None,
        loss: Some("the snapshot cannot be restored; use another one"),
    },
    Row {
        patterns: &["db/seal.keys", "tls/seal.keys"],
        check: "a value that is sealed with each key",
        repair: Some("its second copy is used"),
        loss: Some(
            "without both copies the server stops; copy the file from another server, or restore a snapshot that has the keys",
        ),
    },
    Row {
        patterns: &["tls/machine.key"],
        check: "the public key in it",
        repair: Some("its second copy is used; without both, a sole server makes a new key"),
        loss: Some(
            "any other machine stops without both copies; put back a copy, or remove the machine and let it join again",
        ),
    },
    Row {
        patterns: &["tls/service-account.key"],
        check: "the public key in it",
        repair: Some(
            "its second copy is used; without both, a sole server makes a new key, and earlier tokens become invalid",
        ),
        loss: Some("one of several servers stops without both copies; copy the file from another server"),
    },
    Row {
        patterns: &["tls/*-ca.crt", "tls/*-ca.key", "tls/authorities.json", "tls/cluster.json"],
        check: "a signature or a checksum",
        repair: Some("it is restored from its second copy, from the database or from a server"),
        loss: None,
    },
    Row {
        patterns: &["tls/*.crt", "tls/*.key", "agent/local-tls/*"],
        check: "a signature",
        repair: Some("it is issued again"),
        loss: None,
    },
    Row {
        patterns: &["tls/revoked.json", "tls/issued-*.json"],
        check: "a checksum",
        repair: Some("it is restored from the database"),
        loss: None,
    },
    Row {
        patterns: &["tls/time", "tls/node-name", "tls/server-url", "tls/joined-with"],
        check: "a checksum, or a second copy",
        repair: Some("it is written again from the machine's clock, name and options"),
        loss: None,
    },
    Row {
        patterns: &[
            "server",
            "kubeconfig.yaml",
            "agent/kubeconfig.yaml",
            "runtime/releases/disk-reserve",
            "logs/process.json",
            "kubelet/used-volumes/**",
        ],
        check: "a comparison with what it should hold",
        repair: Some("it is written again"),
        loss: None,
    },
    Row {
        patterns: &["agent/mirror*"],
        check: "authenticated encryption",
        repair: Some("it is fetched again, and pods start when a server is connected"),
        loss: None,
    },
    Row {
        patterns: &["agent/*.json"],
        check: "a checksum",
        repair: Some("it is made or fetched again"),
        loss: None,
    },
    Row {
        patterns: &[
            "images/index.json",
            "images/index.copy.json",
            "images/volumes/index.json",
            "images/volumes/index.copy.json",
            "images/index.lost",
            "images/volumes/index.lost",
        ],
        check: "a checksum",
        repair: Some("it is restored from its second copy"),
        loss: Some(
            "without both copies the names of images are lost; bring imported ones back with 'sampan image import', or remove index.lost if there were none",
        ),
    },
    Row {
        patterns: &["images/blobs/**", "images/volumes/**"],
        check: "a digest, at the first use after a start",
        repair: Some("it is pulled again, or copied from a stored bundle"),
        loss: Some(
            "the image was imported, and no pod gets the damaged files; bring it back with 'sampan image import', and --volume for a volume",
        ),
    },
    Row {
        patterns: &["images/compiled/**", "images/served/**", "images/signatures/*"],
        check: "an authentication code, a digest or a signature",
        repair: Some("it is compiled or fetched again"),
        loss: None,
    },
    Row {
        patterns: &["runtime/bundles/**"],
        check: "the digests in the bundle's signed table",
        repair: Some("it is fetched again with its bundle"),
        loss: Some(
            "the bundle cannot be installed from this machine; run 'sampan bundle apply' with its file again",
        ),
    },
    Row {
        patterns: &[
            "runtime/containers/*",
            "runtime/sandboxes/*",
            "kubelet/interrupted.json",
            "kubelet/linux/interrupted.json",
            "kubelet/devices.json",
        ],
        check: "a checksum",
        repair: Some("it is dropped, and its containers start again"),
        loss: None,
    },
    Row {
        patterns: &["kubelet/journal/*.wal", "kubelet/journal/end", "kubelet/journal"],
        check: "a checksum for each record",
        repair: Some(
            "a damaged record is dropped, or all if the journal cannot be opened: its container starts again, its short log is gone, or its run may be repeated after a restore",
        ),
        loss: None,
    },
    Row {
        patterns: &["runtime/restore.json"],
        check: "a checksum",
        repair: None,
        loss: Some(
            "an interrupted restore cannot be finished, so the server stops; run 'sampan snapshot restore' again",
        ),
    },
    Row {
        patterns: &["runtime/factory/*"],
        check: "a checksum and authenticated encryption, at a factory reset",
        repair: None,
        loss: Some(
            "the reset is refused; remove the directory, and the next start takes the present files for the factory's",
        ),
    },
    Row {
        patterns: &["runtime/messages/**"],
        check: "a checksum",
        repair: Some("a session's record is written again"),
        loss: Some("its message is lost; have it sent again, and remove the file"),
    },
    Row {
        patterns: &["runtime/ingress/default.pem"],
        check: "a checksum",
        repair: Some("it is issued again, and browsers ask about it again"),
        loss: None,
    },
    Row {
        patterns: &["runtime/meter/*"],
        check: "a checksum",
        repair: Some("the month's bytes and the back-offs are counted from zero"),
        loss: None,
    },
    Row {
        patterns: &[
            "runtime/releases/**",
            "runtime/restored.json",
            "kubelet/linux/runtime.json",
            "runtime/upgrade/*.json",
            "logs/otlp/**",
        ],
        check: "a checksum",
        repair: Some("it is dropped or written again"),
        loss: None,
    },
];

/// The files whose content sampan never relies on: locks, probes, reserves, evidence, logs, and what belongs to users and
/// their pods.
pub const UNCHECKED: &[&str] = &[
    "db/lock",
    "db/wal/*.spare",
    "db/damaged-*/**",
    "db/*.damaged",
    "tls/*.damaged",
    "replaced-*/**",
    "images/lock",
    "images/volumes/lock",
    "runtime/bundles/*lock",
    "runtime/upgrade/*.lock",
    "runtime/upgrade/reserve",
    "runtime/files/**",
    "runtime/containerd/**",
    "runtime/input/*",
    "kubelet/disk-probe",
    "kubelet/journal/*.spare",
    "kubelet/pods/**",
    "kubelet/linux/*/hosts",
    "kubelet/logs/**",
    "logs/*.log",
    "logs/*.1",
    "storage/**",
    "manifests/**",
    "static-pods/**",
    "registries.yaml",
];

/// The row of a file, given by a path that may begin anywhere above the data directory. A second copy has its file's row.
#[must_use]
pub fn find(path: &Path) -> Option<&'static Row> {
    let path = path.to_string_lossy();
    let names: Vec<&str> = path.trim_end_matches(".copy").split('/').collect();
    // The shortest end comes first, because the directories above may have any name.
    (0..names.len())
        .rev()
        .filter_map(|start| names.get(start..))
        .find_map(|end| CHECKED.iter().find(|row| row.patterns.iter().any(|pattern| matches(pattern, end))))
}

/// Whether a path in the data directory is one of [`UNCHECKED`].
#[must_use]
pub fn is_unchecked(path: &Path) -> bool {
    let path = path.to_string_lossy();
    let names: Vec<&str> = path.split('/').collect();
    UNCHECKED.iter().any(|pattern| matches(pattern, &names))
}

fn matches(pattern: &str, names: &[&str]) -> bool {
    let mut names = names.iter();
    for part in pattern.split('/') {
        let Some(name) = names.next() else { return false };
        if part == "**" {
            return true;
        }
        let fits = match part.split_once('*') {
            Some((start, end)) => name.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)),
            None => *name == part,
        };
        if !fits {
            return false;
        }
    }
    names.next().is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_found_wherever_its_data_directory_is() {
        let first_pattern = |path: &str| find(Path::new(path)).map(|row| row.patterns[0]);
        assert_eq!(first_pattern("/images/blobs/data/tls/machine.key.copy"), Some("tls/machine.key"));
        assert_eq!(first_pattern("tls/client-ca.key"), Some("tls/*-ca.crt"));
        assert_eq!(first_pattern("/data/images/volumes/index.json"), Some("images/index.json"));
        assert_eq!(first_pattern("/data/images/volumes/00/a/b"), Some("images/blobs/**"));
        assert_eq!(first_pattern("/data/tls/unknown"), None);
    }

    #[test]
    fn the_manual_has_this_table() {
        const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/files.md");
        const HEAD: &str = "| file | check | repair | if that is not possible |\n|---|---|---|---|\n";
        let mut table = String::new();
        for row in CHECKED {
            let [repair, loss] = [row.repair, row.loss]
                .map(|text| text.unwrap_or_default().replace(" '", " `").replace("' ", "` "));
            let loss = loss.replace("',", "`,");
            table += &format!("| `{}` | {} | {repair} | {loss} |\n", row.patterns.join("`, `"), row.check);
        }
        let page = std::fs::read_to_string(PAGE).unwrap();
        let (before, rest) = page.split_once(HEAD).unwrap();
        let after = rest.find("\n\n").map_or("", |end| &rest[end + 1..]);
        let current = format!("{before}{HEAD}{table}{after}");
        if std::env::var_os("SAMPAN_UPDATE_DOCS").is_some() {
            std::fs::write(PAGE, &current).unwrap();
        } else {
            assert!(page == current, "docs/files.md is out of date: run this test with SAMPAN_UPDATE_DOCS=1");
        }
    }
}

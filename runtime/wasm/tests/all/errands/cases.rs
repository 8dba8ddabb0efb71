//! Reads `cases.txt`, whose header describes its format, and writes Linux' outcomes into it.

use std::fs;

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/errands/cases.txt");

/// The file of cases.
pub(super) struct Table {
    lines: Vec<String>,
    pub(super) cases: Vec<Case>,
}

/// One container with its errands.
#[derive(Default)]
pub(super) struct Case {
    /// The number of its first line.
    pub(super) line: usize,
    pub(super) name: String,
    pub(super) host_files: Vec<HostFile>,
    pub(super) mounts: Vec<CaseMount>,
    pub(super) working_dir: Option<String>,
    pub(super) user: Option<i64>,
    pub(super) group: Option<i64>,
    pub(super) groups: Vec<i64>,
    pub(super) read_only_root: bool,
    pub(super) env: Vec<(String, String)>,
    pub(super) service_links: Vec<String>,
    pub(super) memory_limit_bytes: Option<u64>,
    needs_sockets: bool,
    pub(super) errands: Vec<Errand>,
}

/// A file that is on the host before the container starts.
pub(super) struct HostFile {
    /// Its path in the case's directory.
    pub(super) path: String,
    pub(super) content: Content,
    pub(super) mode: u32,
    /// Its user and group; `None`: those of the test.
    pub(super) owner: Option<(u32, u32)>,
}

pub(super) enum Content {
    Directory,
    Text(String),
    Link(String),
}

pub(super) struct CaseMount {
    pub(super) container_path: String,
    /// Its path in the case's directory.
    pub(super) source: String,
    pub(super) read_only: bool,
    pub(super) is_host_path: bool,
}

pub(super) struct Errand {
    pub(super) line: usize,
    pub(super) text: String,
    /// The recorded outcome.
    pub(super) linux: String,
    pub(super) differences: Vec<Difference>,
}

/// An outcome that differs from Linux' on purpose.
pub(super) struct Difference {
    platforms: Vec<Platform>,
    /// The first cell of its row in `docs/compatibility.md`.
    pub(super) name: String,
    pub(super) outcome: String,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Platform {
    Linux,
    Preview1,
    Wasi02,
}

impl Table {
    pub(super) fn read() -> Self {
        let lines: Vec<String> = fs::read_to_string(PATH).unwrap().lines().map(str::to_owned).collect();
        let mut cases = Vec::new();
        for (line, text) in (1..).zip(&lines) {
            let text = text.trim();
            if let Some(name) = text.strip_prefix("case ") {
                cases.push(Case { line, name: name.to_owned(), ..Case::default() });
            } else if !text.is_empty() && !text.starts_with('#') {
                let parsed = cases.last_mut().and_then(|case| case.parse_line(line, text));
                assert!(parsed.is_some(), "cases.txt:{line}: invalid line: {text}");
            }
        }
        Self { lines, cases }
    }

    /// Replaces the recorded outcomes. `outcomes` has those of each case's errands.
    pub(super) fn record(mut self, outcomes: &[Vec<String>]) {
        for (case, outcomes) in self.cases.iter().zip(outcomes) {
            let width = case.errands.iter().map(|errand| errand.text.len()).max().unwrap_or(0);
            for (errand, outcome) in case.errands.iter().zip(outcomes) {
                self.lines[errand.line - 1] = format!("  {:width$} => {outcome}", errand.text);
            }
        }
        fs::write(PATH, self.lines.join("\n") + "\n").unwrap();
    }
}

impl Case {
    pub(super) fn needs_root(&self) -> bool {
        self.host_files.iter().any(|file| file.owner.is_some())
    }

    pub(super) fn runs_on(&self, platform: Platform) -> bool {
        !self.needs_sockets || platform != Platform::Preview1
    }

    /// Adds a setting, an errand or a difference; `None` if the line is invalid.
    fn parse_line(&mut self, line: usize, text: &str) -> Option<()> {
        let Some((text, outcome)) = text.split_once(" =>") else {
            return self.parse_setting(text);
        };
        let text = text.trim().to_owned();
        let outcome = outcome.trim().to_owned();
        match text.strip_prefix("but ") {
            Some(difference) => {
                self.errands.last_mut()?.differences.push(Difference::parse(difference, outcome)?)
            }
            None => self.errands.push(Errand { line, text, linux: outcome, differences: Vec::new() }),
        }
        Some(())
    }

    fn parse_setting(&mut self, text: &str) -> Option<()> {
        let words: Vec<&str> = text.split_whitespace().collect();
        match *words {
            ["host-directory", path, ref options @ ..] => {
                self.host_files.push(HostFile::parse(path, Content::Directory, options)?);
            }
            ["host-file", path, text, ref options @ ..] => {
                self.host_files.push(HostFile::parse(path, Content::Text(text.to_owned()), options)?);
            }
            ["host-link", path, target] => {
                self.host_files.push(HostFile::parse(path, Content::Link(target.to_owned()), &[])?);
            }
            ["mount", path, source, ref options @ ..] => {
                self.mounts.push(CaseMount::parse(path, source, options)?)
            }
            ["workingDir", path] => self.working_dir = Some(path.to_owned()),
            ["runAsUser", user] => self.user = Some(user.parse().ok()?),
            ["runAsGroup", group] => self.group = Some(group.parse().ok()?),
            ["supplementalGroup", group] => self.groups.push(group.parse().ok()?),
            ["readOnlyRootFilesystem"] => self.read_only_root = true,
            ["variable", name, value] => self.env.push((name.to_owned(), value.to_owned())),
            ["service-links", count, prefix, value] => {
                for name in (0..count.parse::<u32>().ok()?).map(|number| format!("{prefix}{number}")) {
                    self.env.push((name.clone(), value.to_owned()));
                    self.service_links.push(name);
                }
            }
            ["memory", mebibytes, "MiB"] => {
                self.memory_limit_bytes = Some(mebibytes.parse::<u64>().ok()? << 20)
            }
            ["sockets"] => self.needs_sockets = true,
            _ => return None,
        }
        Some(())
    }
}

impl HostFile {
    fn parse(path: &str, content: Content, options: &[&str]) -> Option<Self> {
        let mode = if matches!(content, Content::Directory) { 0o755 } else { 0o644 };
        let mut file = Self { path: path.to_owned(), content, mode, owner: None };
        for option in options {
            match option.split_once('=')? {
                ("mode", mode) => file.mode = u32::from_str_radix(mode, 8).ok()?,
                ("owner", owner) => {
                    let (user, group) = owner.split_once(':')?;
                    file.owner = Some((user.parse().ok()?, group.parse().ok()?));
                }
                _ => return None,
            }
        }
        Some(file)
    }
}

impl CaseMount {
    fn parse(container_path: &str, source: &str, options: &[&str]) -> Option<Self> {
        let mut mount = Self {
            container_path: container_path.to_owned(),
            source: source.to_owned(),
            read_only: false,
            is_host_path: false,
        };
        for &option in options {
            match option {
                "readOnly" => mount.read_only = true,
                "hostPath" => mount.is_host_path = true,
                _ => return None,
            }
        }
        Some(mount)
    }
}

impl Errand {
    /// The difference that applies on a platform.
    pub(super) fn difference(&self, platform: Platform) -> Option<&Difference> {
        self.differences.iter().find(|difference| difference.platforms.contains(&platform))
    }
}

impl Difference {
    fn parse(text: &str, outcome: String) -> Option<Self> {
        let (platforms, name) = text.split_once(": ")?;
        let platforms = match platforms {
            "WASI" => vec![Platform::Preview1, Platform::Wasi02],
            "preview 1" => vec![Platform::Preview1],
            "WASI 0.2" => vec![Platform::Wasi02],
            _ => return None,
        };
        Some(Self { platforms, name: name.to_owned(), outcome })
    }
}

//! Reads the service's unit and its drop-in files, and knows where systemd keeps units and how it names them. It does not
//! ask systemd, which need not run.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use super::definition::{Definition, Files};
use super::words::{self, Quoting};

/// The directories of units. A file hides those of the same name in later directories.
pub const UNIT_DIRECTORIES: [&str; 5] = [
    "/etc/systemd/system",
    "/run/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
];
/// The specifiers that occur in paths, with their values for this unit.
const SPECIFIERS: [(char, &str); 7] = [
    ('%', "%"),
    ('E', "/etc"),
    ('L', "/var/log"),
    ('N', "sampan"),
    ('p', "sampan"),
    ('S', "/var/lib"),
    ('t', "/run"),
];

/// The name of the unit for an absolute mount point, as `systemd-escape --path --suffix=mount` makes it.
#[must_use]
pub fn mount_unit_name(point: &Path) -> String {
    let mut name = String::new();
    for component in point.components().skip(1) {
        if !name.is_empty() {
            name.push('-');
        }
        for &byte in component.as_os_str().as_encoded_bytes() {
            let is_leading_dot = byte == b'.' && name.is_empty();
            if (byte.is_ascii_alphanumeric() || b":_.".contains(&byte)) && !is_leading_dot {
                name.push(char::from(byte));
            } else {
                // Writing to a String cannot fail.
                let _ = write!(name, "\\x{byte:02x}");
            }
        }
    }
    name + ".mount"
}

/// `None` if there is no unit.
pub(super) fn read(files: &Files<'_>) -> Option<Definition> {
    let (file, unit) = UNIT_DIRECTORIES.iter().find_map(|directory| {
        let path = Path::new(directory).join("sampan.service");
        let text = files.read(&path).ok()?;
        Some((path, text))
    })?;
    let mut all_settings = settings(&unit);
    for path in drop_ins(files) {
        all_settings.extend(settings(&files.read(&path).unwrap_or_default()));
    }

    let mut definition = Definition { file: Some(file), ..Definition::default() };
    let mut variable_files = Vec::new();
    for (name, value) in all_settings {
        let words = words::split(&value, Quoting::Systemd);
        match name.as_str() {
            // The prefixes say how the program is run.
            "ExecStart" => {
                let command = value.trim_start_matches(['-', '@', ':', '+', '!']);
                definition.command = words::split(command, Quoting::Systemd);
            }
            "Environment" if value.is_empty() => definition.variables.clear(),
            "Environment" => {
                for (name, value) in words.iter().filter_map(|word| word.split_once('=')) {
                    definition.variables.insert(name.to_owned(), value.to_owned());
                }
            }
            "EnvironmentFile" if value.is_empty() => variable_files.clear(),
            "EnvironmentFile" => variable_files.push(PathBuf::from(value.trim_start_matches('-'))),
            "User" => definition.user = Some(value),
            "WorkingDirectory" => definition.working_directory = value.trim_start_matches('-').into(),
            "RequiresMountsFor" => definition.required_mounts.extend(words.into_iter().map(PathBuf::from)),
            _ => {}
        }
    }
    // These files override `Environment=`, wherever that stands.
    for path in variable_files {
        definition.read_variables(files, &path);
    }
    definition.command = words::expand(&definition.command, &definition.variables);
    Some(definition)
}

/// The drop-in files in the order in which they apply, which is that of their names.
fn drop_ins(files: &Files<'_>) -> Vec<PathBuf> {
    let mut by_name = BTreeMap::new();
    for directory in UNIT_DIRECTORIES {
        let directory = Path::new(directory).join("sampan.service.d");
        let Ok(entries) = std::fs::read_dir(files.locate(&directory)) else { continue };
        for entry in entries.flatten() {
            let path = directory.join(entry.file_name());
            if path.extension().is_some_and(|extension| extension == "conf") {
                by_name.entry(entry.file_name()).or_insert(path);
            }
        }
    }
    by_name.into_values().collect()
}

/// The names and values of a file's settings. No name that matters here occurs in two sections.
fn settings(text: &str) -> Vec<(String, String)> {
    let mut settings = Vec::new();
    let mut joined = String::new();
    for line in text.lines().map(str::trim) {
        if line.starts_with(['#', ';']) {
            continue;
        }
        if let Some(continued) = line.strip_suffix('\\') {
            joined.push_str(continued);
            joined.push(' ');
            continue;
        }
        joined.push_str(line);
        if let Some((name, value)) = joined.split_once('=') {
            settings.push((name.trim().to_owned(), replace_specifiers(value.trim())));
        }
        joined.clear();
    }
    settings
}

fn replace_specifiers(value: &str) -> String {
    let mut text = String::new();
    let mut rest = value;
    while let Some((before, after)) = rest.split_once('%') {
        text.push_str(before);
        let known =
            SPECIFIERS.iter().find_map(|(letter, value)| Some((*value, after.strip_prefix(*letter)?)));
        let (replacement, after) = known.unwrap_or(("%", after));
        text.push_str(replacement);
        rest = after;
    }
    text + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_points_unit_has_its_escaped_name() {
        for (point, name) in [
            ("/mnt/my-disk.1", r"mnt-my\x2ddisk.1.mount"),
            ("/.a/.b", r"\x2ea-.b.mount"),
            ("/mnt//ssd/", "mnt-ssd.mount"),
        ] {
            assert_eq!(mount_unit_name(Path::new(point)), name);
        }
    }
}

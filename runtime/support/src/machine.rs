//! The machine and the process: settings, resources, the system's log, and the output of `sampan check`.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use sampan_util::bounded;
use serde_json::{Map, Value, json};

use crate::archive::{Archive, MissingParts};
use crate::bundle::Request;
use crate::logs::{self, MAX_LOG};
use crate::mask::Masker;
use crate::process::Process;
use crate::settings;

/// The size limit of other files than logs.
const MAX_FILE: u64 = 256 << 10;
const CONFIG_FILE: &str = "/etc/sampan/config.yaml";
const SERVICE_VARIABLES: &str = "/etc/sampan/sampan.env";
/// The service's log under an init system without a journal.
const SERVICE_LOG: &str = "/var/log/sampan.log";
const JOURNAL_TIMEOUT: Duration = Duration::from_secs(5);

fn read(path: &Path) -> io::Result<Vec<u8>> {
    sampan_util::bounded::read_to_end(File::open(path)?.take(MAX_FILE), MAX_FILE)
}

/// Learns the secrets in flags, variables and configuration files, and returns the settings without them.
pub(crate) fn settings(
    missing: &mut MissingParts,
    request: &Request,
    process: &Process,
    masker: &mut Masker,
) -> Value {
    let mut environment = read(Path::new(SERVICE_VARIABLES)).unwrap_or_default();
    let running = process.running();
    if let Some((directory, arguments)) = &running {
        settings::learn_arguments(arguments, masker);
        environment.push(b'\n');
        environment.extend(read(&directory.join("environ")).unwrap_or_default());
    }
    let (environment, mut names) = (String::from_utf8_lossy(&environment), Vec::new());
    for (name, value) in environment.split(['\n', '\0']).filter_map(|line| line.split_once('=')) {
        let is_ours = ["SAMPAN_", "OTEL_", "AWS_"].iter().any(|prefix| name.starts_with(*prefix));
        if is_ours || name.to_ascii_uppercase().ends_with("_PROXY") {
            settings::learn(name, value.trim_matches('\''), masker);
            names.push(name);
        }
    }
    let config = PathBuf::from(process.flag("--config").unwrap_or(CONFIG_FILE));
    let registries = process
        .flag("--private-registry")
        .map_or_else(|| request.data_dir.join("registries.yaml"), PathBuf::from);
    let mut files = Map::new();
    let mut paths = std::collections::BTreeSet::from([config, registries]);
    paths.extend(request.service_files.iter().cloned());
    for path in paths.into_iter().filter(|path| !matches!(path.try_exists(), Ok(false))) {
        // The parser's message would quote the file.
        let parsed = read(&path).map_err(|error| error.to_string()).and_then(|bytes| {
            serde_saphyr::from_str::<Value>(
                &sampan_util::text::decode(&bytes).map_err(|error| error.to_string())?,
            )
            .map_err(|_| "invalid YAML".to_owned())
        });
        match parsed {
            Ok(mut file) if file.is_object() => {
                settings::redact_file(&mut file, "", masker);
                files.insert(path.display().to_string(), file);
            }
            Ok(_) => {}
            Err(reason) => missing.add(&path.display().to_string(), &reason),
        }
    }
    // Where processes cannot be inspected, it is unknown whether this one runs.
    let runs = crate::system::process_directory(process.pid).map(|_| running.is_some());
    json!({"lastStart": process, "running": runs, "variables": names, "files": files})
}

pub(crate) fn write(archive: &mut Archive, request: &Request, process: &Process) {
    let files = crate::system::machine_files();
    archive.add_text("machine/system.txt", Ok(sections(&files)));
    if let Some((directory, _)) = process.running() {
        let mut files = Vec::from(["status", "limits", "cgroup", "io"].map(|name| directory.join(name)));
        for thread in fs::read_dir(directory.join("task")).into_iter().flatten().flatten().take(256) {
            files.extend(["stat", "wchan"].map(|name| thread.path().join(name)));
        }
        archive.add_text("machine/process.txt", Ok(sections(&files)));
    }
    archive.add_text("machine/data-directory.txt", listing(&request.data_dir));
    let export = request.data_dir.join("logs/otlp/state.json");
    if export.exists() {
        archive.add_text("otlp.json", read(&export));
    }
    let size = MAX_LOG.min(archive.room / 8);
    let service = if Path::new(SERVICE_LOG).exists() {
        logs::tail(&[SERVICE_LOG.into()], size)
    } else {
        let arguments = ["--unit=sampan", "--lines=3000", "--no-pager", "--output=short-iso"].map(OsStr::new);
        run(
            Path::new("journalctl"),
            &arguments,
            &request.scratch,
            JOURNAL_TIMEOUT.min(archive.time_left()),
            size,
        )
    };
    archive.add_text("logs/service.log", service);
}

/// Runs `sampan check` with the port of the last run.
pub(crate) fn check(archive: &mut Archive, request: &Request) {
    let url = bounded::read_small_string(request.data_dir.join("server")).unwrap_or_default();
    let port = url.trim().rsplit(':').next().filter(|port| port.parse::<u16>().is_ok()).unwrap_or("6443");
    let mut arguments = Vec::from(["check", "--https-listen-port", port, "--data-dir"].map(OsStr::new));
    arguments.push(request.data_dir.as_os_str());
    let timeout = archive.time_left() / 2;
    let output = std::env::current_exe()
        .and_then(|program| run(&program, &arguments, &request.scratch, timeout, MAX_FILE));
    archive.add_text("check.txt", output);
}

/// Small files, each under its path, or with the reason why it cannot be read.
fn sections(files: &[PathBuf]) -> Vec<u8> {
    let mut text = Vec::new();
    for path in files {
        text.extend(format!("==> {} <==\n", path.display()).into_bytes());
        text.extend(read(path).unwrap_or_else(|error| error.to_string().into_bytes()));
        text.push(b'\n');
    }
    text
}

/// The disk's space, and the names, sizes and modes of the first two levels.
fn listing(data_dir: &Path) -> io::Result<Vec<u8>> {
    use std::os::unix::fs::MetadataExt as _;
    let disk = sampan_util::disk::DiskUsage::of(data_dir)?;
    let [total, available] = [disk.capacity >> 20, disk.available >> 20];
    let mut lines = vec![format!(
        "{available} of {total} MiB and {} of {} inodes are available",
        disk.inodes_available, disk.inodes
    )];
    let entries = |directory: &Path| -> Vec<PathBuf> {
        fs::read_dir(directory).into_iter().flatten().flatten().take(100).map(|entry| entry.path()).collect()
    };
    let mut paths = entries(data_dir);
    let below: Vec<PathBuf> = paths.iter().flat_map(|path| entries(path)).collect();
    paths.extend(below);
    paths.sort();
    lines.extend(paths.iter().filter_map(|path| {
        let file = fs::symlink_metadata(path).ok()?;
        Some(format!("{:6o} {:5} {:12} {}", file.mode(), file.uid(), file.len(), path.display()))
    }));
    Ok((lines.join("\n") + "\n").into_bytes())
}

/// The end of a program's output, whatever its exit status. After `timeout` it is killed, and a last line says so.
fn run(
    program: &Path,
    arguments: &[&OsStr],
    scratch: &Path,
    timeout: Duration,
    size: u64,
) -> io::Result<Vec<u8>> {
    let output = tempfile::Builder::new().prefix(".sampan-support-").tempfile_in(scratch)?;
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null());
    command.stdout(output.as_file().try_clone()?).stderr(output.as_file().try_clone()?);
    let mut child =
        command.spawn().map_err(|error| io::Error::other(format!("{}: {error}", program.display())))?;
    let deadline = Instant::now() + timeout;
    while child.try_wait()?.is_none() {
        if Instant::now() >= deadline {
            // It is not waited for: it may hang in the kernel.
            child.kill()?;
            writeln!(output.as_file(), "\n{} did not end within {timeout:.0?}", program.display())?;
            break;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    logs::tail(&[output.path().to_owned()], size)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_of_a_program_that_does_not_end_is_kept() {
        let scratch = tempfile::tempdir().unwrap();
        let arguments = ["-c", "echo first; kill -STOP $$"].map(OsStr::new);
        let output = run(Path::new("sh"), &arguments, scratch.path(), Duration::from_secs(5), MAX_FILE);
        assert_eq!(output.unwrap(), b"first\n\nsh did not end within 5s\n");
    }
}

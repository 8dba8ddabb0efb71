//! The `sampan` binary as opposed to a program that embeds the library: only its server or agent can be upgraded. It
//! follows the journal of upgrades before it starts, and can restart without the init system.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use sampan_store::Level;
use sampan_upgrade::{Directory, Launch};

use sampan_base::data_dir;
use sampan_base::mode::Mode;
use sampan_config::{config_file, installed};
use sampan_process::standalone::{is_restarting, set_launched};
use sampan_roles::server::store;

/// The `main` of the `sampan` binary. Other programs call [`crate::main`], and are never replaced by an upgrade.
#[doc(hidden)]
pub fn standalone_main() -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    let data_dir = service_data_dir(&arguments);
    // A node's compiler must have that node's version.
    if data_dir.is_none() && arguments.first().is_none_or(|command| command != "compile") {
        sampan_upgrade::forward_command();
    }
    let launch = data_dir.and_then(|path| {
        sampan_upgrade::launch(&Directory::new(&path), &|| store::level(&path).map(Level::number)).ok()
    });
    let launched = match launch {
        Some(Launch::Run(launched)) => set_launched(launched),
        Some(Launch::Exit(code)) => return code,
        None => return crate::main(),
    };
    let code = crate::main();
    if is_restarting() { launched.restart() } else { code }
}

/// The data directory, if the arguments start a server or an agent. They are not parsed in full: they may have options
/// that only the upgraded binary knows.
pub(crate) fn service_data_dir(arguments: &[OsString]) -> Option<PathBuf> {
    let (command, options) = arguments.split_first()?;
    let command = command.to_str().filter(|command| ["server", "agent"].contains(command))?;
    // The refusal is printed later, and must find no upgrade begun.
    sampan_base::system::require_linux(command).ok()?;
    if options.iter().any(|word| word == "--help" || word == "-h") {
        return None;
    }
    let configured = || {
        let options = config_file::load_one(&config_file::named_file(options, command)?).ok()?;
        Some(PathBuf::from(options.get("data-dir")?.as_str()?))
    };
    let words: Vec<String> = options.iter().map(|word| word.to_string_lossy().into_owned()).collect();
    let given = installed::option_value(&words, "data-dir", Some('d')).map(PathBuf::from).or_else(configured);
    data_dir::choose(Mode::Server, given.or_else(|| std::env::var_os("SAMPAN_DATA_DIR").map(PathBuf::from)))
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_data_directory_is_found_among_unknown_options() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "data-dir: /file\nof-a-later-version: true\n").unwrap();
        for (line, expected) in [
            ("server --later x --data-dir /a", Some("/a")),
            ("agent -d /a --data-dir=/b", Some("/b")),
            ("server -d/a --disable-agent", Some("/a")),
            ("server --config FILE", Some("/file")),
            ("server --config FILE -d /a", Some("/a")),
            ("server -d /a --help", None),
            ("dev -d /a", None),
        ] {
            let words =
                line.split(' ').map(|word| if word == "FILE" { file.path().into() } else { word.into() });
            assert_eq!(
                service_data_dir(&words.collect::<Vec<OsString>>()),
                expected.map(PathBuf::from),
                "{line}"
            );
        }
    }
}

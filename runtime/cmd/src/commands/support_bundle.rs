//! `sampan support-bundle`: writes one archive of this machine's state, logs, events and checks.

use std::fs::File;
use std::io::{self, Seek as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use sampan_support::Request;
use sampan_util::file::{AtomicFile, Durability, Mode};

use sampan_base::error::{CommandError, WithContext};
use sampan_config::args::SupportBundleArgs;
use sampan_config::installed::InstalledService;
use sampan_dev::selected_dir;
use sampan_roles::server::store;

pub(super) fn run(args: SupportBundleArgs) -> Result<ExitCode, CommandError> {
    let data_dir = selected_dir::of_machine(args.data.data_dir)?;
    let default = || {
        PathBuf::from(format!("sampan-support-{}.tar.gz", jiff::Timestamp::now().strftime("%Y%m%d-%H%M%S")))
    };
    let output = args.output.unwrap_or_else(default);
    let to_stdout = output == Path::new("-");
    let failed = || format!("failed to write the support bundle {}", output.display());
    if !to_stdout && output.symlink_metadata().is_ok_and(|existing| !existing.is_file()) {
        return Err(CommandError::new(format!(
            "{} is not a regular file; name one with --output",
            output.display()
        )));
    }
    let mut scratch = if to_stdout {
        std::env::temp_dir().join("-")
    } else {
        std::path::absolute(&output).with_context(failed)?
    };
    scratch.pop();
    // The file gets its name only when it is complete. Only its owner can read it.
    let partial = AtomicFile::create_in(&scratch, &output, Mode::PRIVATE).with_context(failed)?;
    let joined = sampan_join::joined(&data_dir.join("tls")).ok().flatten();
    let host = || rustix::system::uname().nodename().to_string_lossy().to_lowercase();
    let mut service_files = Vec::new();
    if let Some(service) = InstalledService::with_data_dir(&data_dir) {
        service_files.extend(service.path("private-registry"));
        service_files.push(service.config_file);
    }
    let asked = sampan_base::runtime::current_thread()?
        .block_on(super::health::ask(&sampan_upgrade::Directory::new(&data_dir)));
    let problems = asked.map(|status| status.list.iter().map(|problem| serde_json::json!(problem)).collect());
    let request = Request {
        problems: problems.map_err(|error| format!("the service does not respond: {error}")),
        service_files,
        store: store::config(&data_dir),
        kubeconfig: sampan_dev::clusters::target::stored_kubeconfig(&data_dir)
            .map_err(|error| sampan_util::error::chain(&error)),
        node: joined.map_or_else(host, |joined| joined.name),
        data_dir,
        scratch,
        max_size: args.max_size,
        timeout: args.timeout,
    };
    let file: File = partial.file().try_clone().with_context(failed)?;
    let missing = sampan_support::write(&request, file).with_context(failed)?;
    if to_stdout {
        partial
            .file()
            .rewind()
            .and_then(|()| io::copy(&mut partial.file(), &mut io::stdout().lock()))
            .with_context(failed)?;
        return Ok(ExitCode::SUCCESS);
    }
    // The archive has synced the file.
    partial.commit(Durability::Unsynced).with_context(failed)?;
    super::print(&format!("wrote {}\n", output.display()));
    if !missing.is_empty() {
        super::print(&format!(
            "parts that were not collected: {}; not-collected.txt in it says why\n",
            missing.len()
        ));
    }
    Ok(ExitCode::SUCCESS)
}

//! The way from the factory and back: the bundle that `sampan install` keeps, and `sampan factory-reset`.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use sampan_util::file::{AtomicFile, Durability, Mode};

use super::Machine;
use super::options::ServiceOptions;
use sampan_base::data_dir;
use sampan_base::error::{CommandError, WithContext};
use sampan_base::output::print;
use sampan_config::args::FactoryResetArgs;
use sampan_config::installed::{Init, InstalledService};
use sampan_config::settings::FactoryBundle;
use sampan_roles::server::factory_bundle::verify;
use sampan_roles::stopped::check_unused;
use sampan_roles::{factory_files, factory_reset};

/// Where the service finds the factory's bundle, and the default of the key that verifies it.
const BUNDLE: &str = "/etc/sampan/factory.bundle";
const KEY: &str = "/etc/sampan/bundle.pub";
const OPTION: &str = "--factory-bundle=";

/// Verifies the bundle that the options name, and makes them name its copy. Returns the file that is to be copied there.
pub(super) fn take_bundle(
    machine: &Machine,
    service: &InstalledService,
    options: &mut ServiceOptions,
) -> Result<Option<PathBuf>, CommandError> {
    let Some(argument) = options.arguments.iter_mut().find(|argument| argument.starts_with(OPTION)) else {
        return Ok(None);
    };
    let given = PathBuf::from(argument.trim_start_matches(OPTION));
    *argument = format!("{OPTION}{BUNDLE}");
    // Unlike other paths, this one is of the machine that installs, unless it names the copy.
    let file = if given == Path::new(BUNDLE) { machine.path(&given) } else { given };
    verify(&FactoryBundle { file: file.clone(), key: machine.path(&key_of(service)) })?;
    Ok(Some(file))
}

fn key_of(service: &InstalledService) -> PathBuf {
    service.path("factory-key").unwrap_or_else(|| KEY.into())
}

/// Copies the factory's bundle to the machine. It may have Secrets, so only the service's user can read it.
pub(super) fn keep_bundle(machine: &Machine, file: &Path, user: Option<&str>) -> Result<(), CommandError> {
    let to = machine.entry(Path::new(BUNDLE));
    let copy = || {
        super::create_parent(&to)?;
        let new = AtomicFile::create(&to, Mode::PRIVATE)?;
        std::io::copy(&mut std::fs::File::open(file)?, &mut new.file())?;
        new.commit(Durability::Content)
    };
    copy().with_context(|| format!("failed to copy {} to {}", file.display(), to.display()))?;
    user.map_or(Ok(()), |name| super::user::chown_to(&machine.root, name, &to))
}

/// `sampan factory-reset`
pub(crate) fn reset(args: &FactoryResetArgs) -> Result<ExitCode, CommandError> {
    sampan_base::system::require_linux("'sampan factory-reset'")?;
    let (data_dir, service) = find_target(args.data_dir.as_deref())?;
    let storage_dir = match (&args.default_local_storage_path, &service) {
        (Some(given), _) => given.clone(),
        (None, Some(service)) => service.storage_dir(),
        (None, None) => usual_storage_dir(&data_dir)?,
    };
    if !args.delete_all_data {
        return Err(CommandError::new(format!(
            "this would delete all objects, keys, images, snapshots and added manifests in {}, and all claims in {}; --delete-all-data confirms that",
            data_dir.display(),
            storage_dir.display()
        )));
    }
    // Without its bundle or its settings, the machine would not start again.
    if let Some((service, file)) = service.as_ref().and_then(|it| Some((it, it.path("factory-bundle")?))) {
        verify(&FactoryBundle { file, key: key_of(service) })
            .with_context(|| "nothing was deleted".to_owned())?;
    }
    if let Some(file) = service.as_ref().and_then(|service| service.path("device-settings")) {
        sampan_bundle::read_variables(&file).with_context(|| "nothing was deleted".to_owned())?;
    }
    // A service that is stuck in its start, or restarts again and again, is stopped too.
    let installed = service.filter(|service| service.definition.is_some()).map(|_| Machine::new(None));
    let machine = installed.transpose()?.filter(Machine::is_init_running);
    if machine.is_none() {
        check_unused(&data_dir)?;
    }

    as_owner(&data_dir, || factory_reset::begin(&data_dir, &storage_dir))?;
    machine.iter().try_for_each(Machine::stop)?;
    // Files that were copied there with sudo are root's. If this fails, so does the next step, with the cause.
    drop(factory_files::remove_changed(&data_dir));
    let finished = as_owner(&data_dir, || factory_reset::finish(&data_dir, &storage_dir));
    // After a failure, that start tries again.
    let started = machine.iter().try_for_each(|machine| {
        machine.run(match machine.init {
            Init::Systemd => &["systemctl", "start", "--no-block", "sampan"],
            Init::OpenRc => &["rc-service", "sampan", "start"],
        })
    });
    finished?;
    print(&format!("The data and the keys in {} are deleted.\n", data_dir.display()));
    started?;
    if machine.is_some() {
        print("The service is starting again.\n");
    }
    Ok(ExitCode::SUCCESS)
}

/// The default directory of claims, unless the node has used claims and none is there.
fn usual_storage_dir(data_dir: &Path) -> Result<PathBuf, CommandError> {
    let has_claims = |directory: &Path| {
        let mut entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
        entries
            .any(|entry| entry.file_name().to_string_lossy().starts_with(sampan_volumes::directory::PREFIX))
    };
    let usual = data_dir.join("storage");
    let records = sampan_kubelet::paths::Paths::new(&data_dir.join("kubelet")).used_volumes();
    if has_claims(&records) && !has_claims(&usual) {
        return Err(CommandError::new(format!(
            "the node's claims are not in {}; name their directory with --default-local-storage-path",
            usual.display()
        )));
    }
    Ok(usual)
}

/// The data directory to reset, with the service that uses it. No variable or kubeconfig chooses it: that could be any cluster.
fn find_target(given: Option<&Path>) -> Result<(PathBuf, Option<InstalledService>), CommandError> {
    if let Some(given) = given {
        let data_dir = data_dir::choose(sampan_base::mode::Mode::Server, Some(given.to_owned()))?;
        let service = InstalledService::with_data_dir(&data_dir).filter(|it| it.config_error.is_none());
        // The names that a reset deletes, such as `db` and `logs`, are common ones.
        let has = |name: &str| data_dir.join(name).exists();
        if service.is_none() && !has("tls/machine.key") && !has("images/blobs") && !has(data_dir::RESET_FILE)
        {
            return Err(CommandError::new(format!(
                "{} is not a data directory of sampan",
                data_dir.display()
            )));
        }
        return Ok((data_dir, service));
    }
    let service = InstalledService::of_this_machine();
    if let Some(error) = service.config_error.clone() {
        return Err(CommandError::caused(
            "the service's data directory is unknown; name it with --data-dir",
            error,
        ));
    }
    if service.definition.is_none() || service.is_data_dir_assumed {
        return Err(CommandError::new(
            "no service with a known data directory is installed; name one with --data-dir",
        ));
    }
    Ok((service.data_dir.clone(), Some(service)))
}

/// Does work as the owner of the data directory. That takes a thread of its own, because the init system needs root.
fn as_owner(
    data_dir: &Path,
    work: impl FnOnce() -> Result<(), CommandError> + Send,
) -> Result<(), CommandError> {
    let outcome = std::thread::scope(|scope| {
        scope.spawn(|| crate::owner::become_owner(data_dir).and_then(|()| work())).join()
    });
    outcome.map_err(|_| CommandError::new("the reset has panicked"))?
}

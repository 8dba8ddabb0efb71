//! `sampan upgrade`: replaces the binary of this machine's server or agent; and the checks that a new binary runs for it.

use std::fs::File;
use std::io::Seek as _;
use std::path::Path;
use std::process::ExitCode;

use k8s_openapi::api::core::v1::Node;
use kube::api::{Api, ListParams};
use sampan_bundle::{PrivateKey, PublicKey};
use sampan_images::{Digest, Library};
use sampan_upgrade::{
    Directory, Downgrade, Offline, Options, Signed, Source, State, Upgrade, UpgradeError, Upgrader, control,
    signature_of,
};
use sampan_util::release::Release;
use sampan_wasm::artifact::ArtifactError;
use sampan_wasm::engine::Engines;
use sampan_wasm::{HAS_COMPILERS, ImageStore};

use super::print;
use crate::owner::become_owner_of_upgrades;
use sampan_base::error::{CommandError, WithContext};
use sampan_base::features::CONTROL_PLANE;
use sampan_config::args::{self, Command, ConnectionArgs, UpgradeArgs, UpgradeCommand, UpgradeTrialArgs};
use sampan_config::installed::InstalledService;
use sampan_config::pod_settings;
use sampan_config::settings::{AgentSettings, NodeSettings, Settings};
use sampan_dev::api_client::Retry;
use sampan_dev::clusters::select::Access;
use sampan_dev::clusters::target::Target;
use sampan_dev::selected_dir;
use sampan_roles::server::store;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const DEFAULT_KEY: &str = "/etc/sampan/bundle.pub";
const ROLLED_BACK: u8 = 2;
const PENDING: u8 = 3;

pub(super) fn run(args: &UpgradeArgs) -> Result<ExitCode, CommandError> {
    let directory = || selected_dir::of_machine(args.data.data_dir.clone()).map(|path| Directory::new(&path));
    // After an option, the parser takes the subcommand for a file's name.
    match (&args.command, args.binary.as_deref().filter(|binary| *binary != "status")) {
        (Some(UpgradeCommand::Sign { file, key }), _) => sign(file, key),
        (None, Some(binary)) => {
            sampan_base::system::require_linux("'sampan upgrade'")?;
            upgrade(args, binary, &directory()?)
        }
        (Some(UpgradeCommand::Status), _) | (None, None) => Ok(report(directory()?.last_upgrade())),
    }
}

fn read_key(file: &Path) -> Result<String, CommandError> {
    sampan_util::text::read(file)
        .with_context(|| format!("failed to read the key {} (--key)", file.display()))
}

fn sign(file: &Path, key: &Path) -> Result<ExitCode, CommandError> {
    let key = PrivateKey::parse(&read_key(key)?).with_context(|| format!("--key {}", key.display()))?;
    let signature = sampan_upgrade::sign(file, &key).with_context(|| "failed to sign".to_owned())?;
    let path = file.with_added_extension("sig");
    sampan_util::file::replace(&path, signature.as_bytes(), 0o644)
        .with_context(|| format!("failed to write {}", path.display()))?;
    print(&format!("{}\n", path.display()));
    Ok(ExitCode::SUCCESS)
}

fn is_url(text: &str) -> bool {
    text.starts_with("http://") || text.starts_with("https://")
}

fn read_signature(path: &str) -> Result<String, CommandError> {
    let text = sampan_util::bounded::read_file(path, Signed::MAX_FILE).with_context(|| {
        format!("failed to read the signature {path}, which 'sampan upgrade sign' writes")
    })?;
    Ok(sampan_upgrade::signature_text(&text))
}

fn upgrade(args: &UpgradeArgs, binary: &str, directory: &Directory) -> Result<ExitCode, CommandError> {
    let of_service = || InstalledService::with_data_dir(directory.data_dir())?.path("upgrade-key");
    let key = args.key.clone().or_else(of_service).unwrap_or_else(|| DEFAULT_KEY.into());
    let keys = PublicKey::parse_all(&read_key(&key)?).with_context(|| format!("--key {}", key.display()))?;
    let source = match is_url(binary) {
        true => Source::Url(binary.to_owned()),
        false => Source::File(File::open(binary).with_context(|| format!("failed to read {binary}"))?),
    };
    let place = args.signature.clone().unwrap_or_else(|| signature_of(binary));
    let local = if is_url(&place) { None } else { Some(read_signature(&place)?) };
    if !args.dry_run {
        sampan_dev::clusters::target::announce(directory.data_dir());
    }
    become_owner_of_upgrades(directory.data_dir())?;
    let upgraded = sampan_base::runtime::current_thread()?.block_on(async {
        let signature = match local {
            Some(text) => text,
            None => sampan_upgrade::fetch_signature(&place).await?,
        };
        Box::pin(stage_and_start(args, directory, Signed::verify(&signature, &keys)?, source)).await
    });
    upgraded.map_err(|error| {
        let cure = match error {
            UpgradeError::Older { .. } => "; --allow-downgrade accepts it",
            UpgradeError::Download { .. } => "; the same command continues the download",
            _ => "",
        };
        CommandError::new(format!("upgrade refused: {}{cure}", sampan_util::error::chain(&error)))
    })
}

async fn stage_and_start(
    args: &UpgradeArgs,
    directory: &Directory,
    signed: Signed,
    source: Source,
) -> Result<ExitCode, UpgradeError> {
    let upgrader = Upgrader::new(directory.clone(), signed.clone()).await?;
    if upgrader.is_current().await && !differs(&source, &signed) {
        print("the service has this binary already\n");
        return Ok(ExitCode::SUCCESS);
    }
    let options = Options {
        timeout: args.timeout,
        settle: args.settle,
        downgrade: if args.allow_downgrade { Downgrade::Allow } else { Downgrade::Refuse },
        offline: if args.allow_offline { Offline::Allow } else { Offline::IfBefore },
    };
    print("staging and checking the new binary\n");
    let checked = upgrader.check(source, options).await?;
    print(&format!("version {} has passed all checks\n", checked.version()));
    if args.dry_run {
        checked.discard();
        return Ok(ExitCode::SUCCESS);
    }
    let is_running = control::is_running(directory);
    checked.begin().await?;
    if !is_running {
        return Ok(report(directory.last_upgrade()));
    }
    print("restarting the service; the upgrade goes on if this command is interrupted\n");
    Ok(report(checked.outcome().await))
}

/// Whether the source is a file that is not the signed one. Its check then says why.
fn differs(source: &Source, signed: &Signed) -> bool {
    let Source::File(file) = source else { return false };
    let digest = Digest::of_reader(&mut &*file);
    // A pipe cannot be read again, and is refused as too short.
    drop((&*file).rewind());
    !digest.is_ok_and(|(digest, _)| digest.hex() == signed.sha256())
}

/// Prints the outcome of an upgrade; returns its exit code.
fn report(upgrade: Option<Upgrade>) -> ExitCode {
    let Some(upgrade) = upgrade else {
        print("no upgrade is recorded\n");
        return ExitCode::SUCCESS;
    };
    print(&format!("{upgrade}\n"));
    match upgrade.state {
        State::Confirmed => ExitCode::SUCCESS,
        State::RolledBack { .. } => ExitCode::from(ROLLED_BACK),
        State::Pending { .. } => ExitCode::from(PENDING),
    }
}

/// `sampan upgrade-trial`: whether this binary can run a service, checked while the old one still does.
pub(super) fn trial(args: UpgradeTrialArgs) -> Result<ExitCode, CommandError> {
    let words = std::iter::once("sampan".into()).chain(args.arguments);
    let command = args::parse(words.collect())?.command;
    let is_server = matches!(command, Command::Server(_));
    let (node, has_pods) = match command {
        Command::Server(args) => {
            CONTROL_PLANE.require("sampan server")?;
            Settings::server(args).map(|settings| (settings.node, settings.agent))?
        }
        Command::Agent(args) => (AgentSettings::new(args)?.node, true),
        _ => return Err(CommandError::new("only servers and agents are upgraded")),
    };
    store::check_format(&node.data_dir, node.level)?;
    if args.compile.is_none() {
        sampan_base::runtime::current_thread()?.block_on(Box::pin(check_window(&node, is_server)))?;
    }
    match args.compile {
        Some(image) => sampan_base::runtime::current_thread()?.block_on(compile(&node, &image))?,
        None if has_pods => {
            self_test(&node)?;
            if !HAS_COMPILERS {
                sampan_base::runtime::current_thread()?.block_on(check_code(&node))?;
            }
        }
        None => {}
    }
    Ok(ExitCode::SUCCESS)
}

/// How long the check of versions waits for a server that is not healthy.
const UNHEALTHY_LIST_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);

/// Fails if this version would refuse a machine that the running service knows. No Plan could reach that one again.
async fn check_window(node: &NodeSettings, is_server: bool) -> Result<(), CommandError> {
    let Ok(status) = control::call(&Directory::new(&node.data_dir), control::Request::Status).await else {
        return Ok(());
    };
    let mut others = Vec::from_iter(
        status.server_version.and_then(|it| Release::of_version(&it)).map(|it| ("its server".to_owned(), it)),
    );
    if is_server && status.problems.is_empty() {
        others = releases_of_nodes(&node.data_dir).await?;
    } else if is_server {
        // A server without a quorum cannot list its nodes, and may need this upgrade to get one.
        let listed = tokio::time::timeout(UNHEALTHY_LIST_TIMEOUT, releases_of_nodes(&node.data_dir)).await;
        others = listed.ok().and_then(Result::ok).unwrap_or_default();
    }
    others.retain(|(name, release)| *name != node.name && release.is_too_old_for(VERSION));
    let Some((name, release)) = others.first() else { return Ok(()) };
    let more =
        if others.len() > 1 { format!(" (and {} more machines)", others.len() - 1) } else { String::new() };
    Err(CommandError::new(format!(
        "{name}{more} runs sampan {release}, which is too old for {VERSION}: upgrade it first, or delete its Node if it is gone"
    )))
}

async fn releases_of_nodes(data_dir: &Path) -> Result<Vec<(String, Release)>, CommandError> {
    let connection = ConnectionArgs {
        kubeconfig: None,
        context: None,
        data_dir: Some(data_dir.to_owned()),
        cluster: None,
    };
    let client = Target::select(Access::Read, connection)?.client(Retry::WhenBusy)?;
    let nodes = Api::<Node>::all(client).list(&ListParams::default()).await;
    let nodes = nodes.with_context(|| "failed to read the versions of the nodes".to_owned())?;
    let release = |node: Node| {
        Some((node.metadata.name?, Release::of_kubelet(&node.status?.node_info?.kubelet_version)?))
    };
    Ok(nodes.into_iter().filter_map(release).collect())
}

fn open_images(node: &NodeSettings) -> Result<ImageStore, CommandError> {
    let engines = Engines::new().with_context(|| "WebAssembly cannot run here".to_owned())?;
    ImageStore::open_shared(&node.data_dir.join("images"), engines, node.compiler.clone())
        .with_context(|| "the images cannot be used".to_owned())
}

/// Whether the running agent is known to have no server that compiles for this version.
fn lacks_compiling_server(status: &control::Status) -> bool {
    status.server_version.as_deref() != Some(VERSION)
}

/// A build without compilers needs a server of its version for each image whose code it lacks. The trial would notice
/// that only for pods that run, and not for a CronJob.
async fn check_code(node: &NodeSettings) -> Result<(), CommandError> {
    let status = control::call(&Directory::new(&node.data_dir), control::Request::Status).await;
    // Nothing is known about the servers of an agent that is stopped.
    if status.is_ok_and(|status| !lacks_compiling_server(&status)) {
        return Ok(());
    }
    let images = open_images(node)?;
    let stored = images.library().list().with_context(|| "the images cannot be listed".to_owned())?;
    for image in stored {
        // The program has the code of these.
        if Library::built_in().any(|built_in| built_in.info.id == image.info.id) {
            continue;
        }
        if let Err(error @ ArtifactError::NoCompiler) = images.load(&image.info.id).await {
            let name = image.info.names.first().unwrap_or(&image.info.id);
            return Err(CommandError::new(format!(
                "image {name}: {error}; upgrade while the agent is connected to a server of version {VERSION}, or remove the image"
            )));
        }
    }
    Ok(())
}

async fn compile(node: &NodeSettings, image: &str) -> Result<(), CommandError> {
    match open_images(node)?.load(image).await {
        // It is an image for Linux, or was removed meanwhile.
        Ok(_) | Err(ArtifactError::NotFound(_)) => Ok(()),
        // The node asks a server once it runs. If its pods get no code then, the trial fails.
        Err(ArtifactError::NoCompiler) => Ok(()),
        Err(error) => Err(CommandError::caused("the module cannot be compiled", error)),
    }
}

fn self_test(node: &NodeSettings) -> Result<(), CommandError> {
    let path = node.data_dir.join(Directory::NAME).join("self-test");
    // An earlier test may have been killed.
    drop(std::fs::remove_dir_all(&path));
    sampan_util::file::make_private_dir(&path)
        .with_context(|| format!("failed to create {}", path.display()))?;
    let budget = pod_settings::budget(&node.pods.reserved, &node.pods.eviction);
    let tested = sampan_base::runtime::current_thread()?.block_on(sampan_wasm::self_test(
        &path,
        node.compiler.clone(),
        budget,
    ));
    drop(std::fs::remove_dir_all(&path));
    tested.map(drop).with_context(|| "failed to run a test pod".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_signature_lies_beside_the_binary() {
        assert_eq!(signature_of("sampan-1.2?"), "sampan-1.2?.sig");
        assert_eq!(
            signature_of("https://example.com/sampan?arch=arm"),
            "https://example.com/sampan.sig?arch=arm"
        );
    }
}

//! `sampan dev`: starts a cluster on this machine and applies manifests, if any are given.

use std::process::ExitCode;
use std::time::Duration;

use sampan_images::SPIN_VARIABLE;

use sampan_base::error::CommandError;
use sampan_base::features::LINUX_CONTAINERS;
use sampan_config::args::DevArgs;
use sampan_config::settings::Settings;
use sampan_dev::clusters::{Session, detached, has_linux, options, throwaway};
use sampan_dev::local_registry::LocalRegistry;
use sampan_dev::pods::{Foreground, Logs};
use sampan_dev::rootless::inside::Inside;
use sampan_dev::rootless::{Machine, outside};
use sampan_dev::server::DevServer;
use sampan_dev::sources::Sources;
use sampan_process::supervisor::Supervisor;

/// With `--watch`, a build is optimised only if no save has replaced it for so long.
const WATCHED_OPTIMISE_AFTER: Duration = Duration::from_secs(300);

pub(super) fn run(args: DevArgs) -> Result<ExitCode, CommandError> {
    check(&args)?;
    let (mut args, kept_options) = options::complete(args)?;
    if let Some(directory) = args.session.inside.take()
        && LINUX_CONTAINERS.is_built
    {
        return serve_inside(args, &Inside::connect(directory)?);
    }
    if args.session.child_dir.is_none() {
        if let Some((program, arguments)) = args.session.command.split_first() {
            return throwaway::run(&args, program, arguments);
        }
        if args.session.detach {
            return detached::run(&args);
        }
    }
    let session = Session::open(&args.session, &mut args.cluster)?;
    let outcome = serve(args, session.as_ref(), kept_options);
    if let Some(session) = session {
        session.close();
    }
    outcome
}

/// Refuses the combinations of arguments that clap cannot.
fn check(args: &DevArgs) -> Result<(), CommandError> {
    let has_command = !args.session.command.is_empty();
    let starts_child = has_command || args.session.detach;
    let mistake = if !has_command && std::env::args_os().next_back().is_some_and(|last| last == "--") {
        "a command is missing after '--'"
    } else if args.session.wait.is_some() && !starts_child {
        "--wait needs --detach or a command"
    } else {
        return Ok(());
    };
    Err(CommandError::new(mistake))
}

/// Runs the cluster in this process, or for `--linux` in namespaces below it.
fn serve(
    args: DevArgs,
    session: Option<&Session>,
    kept_options: Vec<String>,
) -> Result<ExitCode, CommandError> {
    let mut machine = None;
    if has_linux(&args.session, &args.cluster)? {
        outside::check(&args.cluster)?;
        machine = Some(Machine::examine()?);
    }
    let settings = settings(&args)?;
    // Manifests are read before the cluster starts, so that mistakes in them are reported immediately.
    let sources = if args.watch && args.session.child_dir.is_none() {
        Sources::retrying(args.paths.clone(), spin_variables())?
    } else {
        Sources::new(args.paths.clone(), args.watch, spin_variables())?
    };
    if let Some(session) = session {
        session.record(&settings, kept_options)?;
    }
    match machine {
        Some(machine) if const { LINUX_CONTAINERS.is_built } => {
            outside::run(machine, &settings.node.data_dir, session.and_then(Session::slot), &sources)
        }
        _ => server(&args, sources, session, None).serve(&settings, Supervisor::System),
    }
}

/// Runs the cluster in the namespaces that another `sampan dev` has started.
fn serve_inside(mut args: DevArgs, inside: &Inside) -> Result<ExitCode, CommandError> {
    let session = Session::inherit(inside, &args.session, &mut args.cluster)?;
    let mut settings = settings(&args)?;
    let sources = inside.sources(args.paths.clone(), args.watch)?;
    inside.prepare(&mut settings)?;
    server(&args, sources, Some(&session), Some(inside)).serve(&settings, Supervisor::System)
}

fn settings(args: &DevArgs) -> Result<Settings, CommandError> {
    let mut settings = Settings::dev(args.cluster.clone())?;
    settings.node.opens_host = true;
    if let Some(name) = &args.session.name {
        settings.title.clone_from(name);
    }
    if args.loopback_only {
        settings.node.keep_on_loopback();
    }
    if args.watch {
        settings.node.optimise_after = WATCHED_OPTIMISE_AFTER;
    }
    Ok(settings)
}

fn server<'a>(
    args: &DevArgs,
    sources: Sources,
    session: Option<&'a Session>,
    inside: Option<&Inside>,
) -> DevServer<'a> {
    let logs = if args.no_logs { Logs::Hidden } else { Logs::Printed };
    DevServer {
        registry: LocalRegistry::new(&args.registry),
        sources,
        session,
        foreground: args.session.child_dir.is_none().then(|| Foreground::new(logs)),
        shared_ports: inside.map(Inside::ports),
    }
}

/// The variables of Spin applications in this process's environment.
fn spin_variables() -> Vec<(String, String)> {
    let all =
        std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let mut variables: Vec<_> = all.filter(|(name, _)| name.starts_with(SPIN_VARIABLE)).collect();
    variables.sort();
    variables
}

//! The commands, a file each.

mod admin;
mod bundle;
mod bundle_apply;
mod certificates;
mod check;
mod cluster;
mod completions;
mod dashboard;
mod dashboard_token;
mod dev;
mod health;
mod image;
mod install;
mod kubeconfig;
mod kubectl;
pub(crate) mod kubectl_advice;
mod new;
mod node_replace;
mod proxy_variables;
mod release;
mod snapshot;
mod support_bundle;
mod upgrade;
mod volume;

use std::process::ExitCode;

use sampan_base::error::CommandError;
use sampan_base::features::{CONTROL_PLANE, DASHBOARD, DEVELOPMENT};
use sampan_base::output::print;
use sampan_config::args::{Cli, Command};
use sampan_config::settings::{AgentSettings, Settings};
use sampan_process::supervisor::Supervisor;
use sampan_roles::{agent, server};

/// Runs the command of the command line.
pub(crate) fn run(cli: Cli) -> Result<ExitCode, CommandError> {
    match cli.command {
        Command::Dev(args) if const { DEVELOPMENT.is_built } => dev::run(args),
        Command::Dev(_) => Err(DEVELOPMENT.refusal("sampan dev")),
        Command::Cluster(args) if const { DEVELOPMENT.is_built } => cluster::run(&args),
        Command::Cluster(_) => Err(DEVELOPMENT.refusal("sampan cluster")),
        Command::New(args) if const { DEVELOPMENT.is_built } => new::run(&args),
        Command::New(_) => Err(DEVELOPMENT.refusal("sampan new")),
        Command::Sdk(args) if const { DEVELOPMENT.is_built } => new::sdk(&args),
        Command::Sdk(_) => Err(DEVELOPMENT.refusal("sampan sdk")),
        Command::Server(args) if const { CONTROL_PLANE.is_built } => {
            server::run(&Settings::server(args)?, Supervisor::System, None)
        }
        Command::Server(_) => Err(CONTROL_PLANE.refusal("sampan server")),
        Command::Agent(args) => agent::run(&AgentSettings::new(args)?, Supervisor::System),
        Command::Get(args) => kubectl::run(&sampan_kubectl::Command::Get(args.command), args.connection),
        Command::Logs(args) => kubectl::run(&sampan_kubectl::Command::Logs(args.command), args.connection),
        Command::Describe(args) => {
            kubectl::run(&sampan_kubectl::Command::Describe(args.command), args.connection)
        }
        Command::Exec(args) => kubectl::run(&sampan_kubectl::Command::Exec(args.command), args.connection),
        Command::PortForward(args) => {
            kubectl::run(&sampan_kubectl::Command::PortForward(args.command), args.connection)
        }
        Command::Apply(args) => kubectl::run(&sampan_kubectl::Command::Apply(args.command), args.connection),
        Command::Delete(args) => {
            kubectl::run(&sampan_kubectl::Command::Delete(args.command), args.connection)
        }
        Command::Install(args) => install::install(args),
        Command::Uninstall(args) => install::uninstall(args),
        Command::FactoryReset(args) => install::factory::reset(&args),
        Command::Upgrade(args) => upgrade::run(&args),
        Command::UpgradeTrial(args) => upgrade::trial(args),
        Command::Health(args) => health::run(&args),
        Command::Token(args) => admin::token(args),
        Command::Member(args) => admin::member(args),
        Command::Node(args) => admin::node(args),
        Command::Certificate(args) => admin::certificate(args),
        Command::Kubeconfig(args) => kubeconfig::run(args),
        Command::Dashboard(args) if const { DASHBOARD.is_built } => dashboard::run(args),
        Command::Dashboard(_) => Err(DASHBOARD.refusal("sampan dashboard")),
        Command::Image(args) => image::run(args),
        Command::Bundle(args) => bundle::run(args),
        Command::Release(args) => release::run(args),
        Command::Snapshot(args) if const { CONTROL_PLANE.is_built } => snapshot::run(args),
        Command::Snapshot(_) => Err(CONTROL_PLANE.refusal("sampan snapshot")),
        Command::Volume(args) => volume::run(args),
        Command::Check(args) => check::run(args),
        Command::SupportBundle(args) => support_bundle::run(args),
        Command::Completions { shell } => completions::run(shell),
        Command::Compile { arguments } => Ok(sampan_wasm::compile_child_main(arguments)),
    }
}

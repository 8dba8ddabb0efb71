//! The server of `sampan dev`: a server that also has an image registry, applies the user's manifests, and reports to
//! the process that waits for it.

use std::process::ExitCode;
use std::time::Duration;

use async_trait::async_trait;
use sampan_apiserver::{ApiServer, UserInfo};

use crate::bring_up;
use crate::clusters::Session;
use crate::local_registry::{self, LocalRegistry};
use crate::pods::{self, Foreground, Selection};
use crate::rootless::{self, SharedPorts};
use crate::sources::{READY, Sources};
use sampan_base::error::CommandError;
use sampan_base::{output, shell};
use sampan_config::settings::Settings;
use sampan_process::components::Components;
use sampan_process::running::RunningServices;
use sampan_process::supervisor::Supervisor;
use sampan_roles::server::{self, Extension, look_up};
use sampan_roles::ui;

/// What `sampan dev` adds to a server.
pub struct DevServer<'a> {
    /// The image registry on loopback.
    pub registry: LocalRegistry,
    /// The manifests to apply when the cluster is ready.
    pub sources: Sources,
    /// `None` unless this is a named, detached or throwaway cluster.
    pub session: Option<&'a Session>,
    /// `None` if another process or a program waits for this cluster.
    pub foreground: Option<Foreground>,
    /// `None` unless the cluster runs in the namespaces of `--linux`.
    pub shared_ports: Option<SharedPorts>,
}

impl DevServer<'_> {
    /// Runs the cluster until it is stopped or fails.
    pub fn serve(&self, settings: &Settings, supervisor: Supervisor) -> Result<ExitCode, CommandError> {
        server::run(settings, supervisor, Some(self))
    }
}

#[async_trait(?Send)]
impl Extension for DevServer<'_> {
    async fn start(
        &self,
        components: &mut Components,
        settings: &Settings,
        api: &ApiServer,
    ) -> Result<(), CommandError> {
        self.session.iter().for_each(|session| session.keep_context_current(components, settings));
        let data_dir = &settings.node.data_dir;
        if self.shared_ports.is_some() {
            rootless::enable(data_dir)?;
        }
        local_registry::start(components, &self.registry, data_dir, self.shared_ports.as_ref(), api).await?;
        if let Some(ports) = self.shared_ports.clone() {
            components.start("shared ports", Duration::from_secs(5), |shutdown| async move {
                shutdown.run_until_cancelled(ports.run()).await;
            });
        }
        Ok(())
    }

    async fn announce(&self, settings: &Settings, url: &str) -> Result<(), CommandError> {
        if let Some(ports) = &self.shared_ports {
            ports.require_api(url).await?;
        }
        let lifetime = match self.session {
            Some(session) => session.publish(settings)?,
            None => {
                Some(format!("Ctrl-C stops it; the state stays in {}\n", settings.node.data_dir.display()))
            }
        };
        let Some(lifetime) = lifetime else { return Ok(()) };
        let file = shell::path(&settings.kubeconfig);
        let has_kubectl = shell::has_program("kubectl");
        let client = shell::api_client();
        // Users who give manifests do not need the example, and sampan itself has no command `run`.
        let first_steps = match self.sources.is_empty() && settings.agent && has_kubectl {
            true => "  kubectl run hello --image=sampan/hello --restart=Never\n  kubectl logs hello\n",
            false => "",
        };
        let page = if settings.ui { format!("  {url}{}\n", ui::PATH) } else { String::new() };
        let registry = self.registry.announcement();
        output::print(&format!(
            "{READY} {url}\n{registry}\n{page}  export KUBECONFIG={file}\n  {client} get nodes\n{first_steps}\n\
             {lifetime}\n"
        ));
        let address = settings.node.address();
        if settings.agent && !address.is_loopback() && !sampan_resources::ports::has_only_localhost() {
            output::print_notice(&format!(
                "Ingresses, load balancers and node ports also answer other machines, at {address} and all addresses of this one; --loopback-only prevents that"
            ));
        }
        Ok(())
    }

    fn announce_slow_stop(&self) {
        if self.foreground.is_some() {
            output::print_notice("waiting for the pods to end; Ctrl-C now ends them at once");
        }
    }

    /// Applies the user's manifests, and tells the process that waits for them.
    async fn run(
        &self,
        settings: &Settings,
        process: &RunningServices,
        api: &ApiServer,
    ) -> Result<(), CommandError> {
        let client = || kube::Client::new(api.service(UserInfo::admin("sampan:dev")), "default");
        let (progress, observed) = tokio::sync::watch::channel(bring_up::Progress::Applying);
        let (selection, selected) = tokio::sync::watch::channel(Selection::default());
        let applied = async {
            if self.sources.is_empty() {
                progress.send_replace(bring_up::Progress::Ready);
                return Ok(());
            }
            let images = settings.node.data_dir.join("images");
            let node = bring_up::NodeAddresses {
                own: settings.node.address(),
                services: process.loopback.services(),
                local_ports: process.loopback.local_ports(),
                ingress_port: settings.node.ingress.http,
            };
            let bring_up = bring_up::BringUp {
                sources: &self.sources,
                images: &images,
                node,
                health: &process.health,
                linux: linux_images(settings),
                linux_runtime: sampan_node::linux::images(&settings.node),
                shared_ports: self.shared_ports.clone(),
                port_record: process.loopback.port_record(),
                progress: &progress,
                selection: &selection,
                foreground: self.foreground,
                started: k8s_openapi::jiff::Timestamp::now(),
            };
            Box::pin(bring_up.run(client())).await
        };
        let watched = async {
            if let Some(foreground) = self.foreground.filter(|_| !self.sources.is_empty()) {
                Box::pin(pods::run(client(), foreground, selected)).await;
            }
            Ok(())
        };
        let reported = async {
            let Some(session) = self.session else { return Ok(()) };
            Box::pin(session.report_ready(settings, client(), observed)).await
        };
        tokio::try_join!(applied, watched, reported).map(drop)
    }
}

/// The check for images of Linux programs, if the node cannot run them.
fn linux_images(settings: &Settings) -> Option<bring_up::LinuxImages> {
    let node = &settings.node;
    let runs_them = sampan_node::linux::images(node).is_some() && sampan_network::can_route().is_ok();
    (settings.agent && !runs_them).then(|| {
        let images = look_up::Images::new(node.data_dir.join("images"), &node.registries);
        bring_up::LinuxImages::new(images.for_admission(), node.stand_ins)
    })
}

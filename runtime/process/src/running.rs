//! The running services that all parts of a server or an agent share, and the frame in which it runs.

use std::process::ExitCode;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use sampan_meter::Meter;
use sampan_network::LoopbackRanges;
use sampan_plans::{Executor, ExecutorConfig};

use crate::health::Health;
use crate::supervisor::Supervisor;
use crate::{diagnosis, logging, standalone};
use sampan_base::error::CommandError;
use sampan_base::mode::Mode;
use sampan_config::settings::NodeSettings;

/// What lives as long as one server or agent, and changes while it runs. Clones share the services.
#[derive(Clone)]
pub struct RunningServices {
    /// What is notified of the state, and requests the stop.
    pub supervisor: Supervisor,
    /// The parts whose health counts.
    pub health: Health,
    /// Upgrades this machine when the leader calls about a Plan.
    pub plans: Executor,
    /// The addresses of pods and services if the machine cannot have the cluster's.
    pub loopback: LoopbackRanges,
    /// The bytes of the node's month, and the back-offs that outlast restarts.
    pub meter: Meter,
}

impl RunningServices {
    /// The services of a machine with these settings. No task starts before [`Self::run`].
    pub fn new(mode: Mode, settings: &NodeSettings, supervisor: Supervisor) -> Self {
        let meter = Meter::default();
        Self {
            supervisor,
            health: Health::default(),
            plans: executor(mode, settings, &meter),
            loopback: LoopbackRanges::new(settings.data_dir.join("agent/loopback.json")),
            meter,
        }
    }

    /// Starts the services that have files, once the data directory exists: the meter, and the diagnosis.
    pub fn start(&self, settings: &NodeSettings) {
        self.meter.open(sampan_meter::Options {
            directory: settings.data_dir.join("runtime/meter"),
            flags: settings.data_plan,
            is_metered: settings.metered,
        });
        sampan_util::spawn(self.meter.clone().run());
        diagnosis::start(settings, &self.supervisor, &self.meter);
    }

    /// Starts logging and the async runtime, runs `serve` on this thread, and writes the rest of the log.
    pub fn run(
        &self,
        settings: &NodeSettings,
        serve: LocalBoxFuture<'_, Result<ExitCode, CommandError>>,
    ) -> Result<ExitCode, CommandError> {
        // A program that embeds sampan has its own logging.
        if self.supervisor.owns_process() {
            logging::init(&settings.log_level)?;
        }
        let runtime = sampan_base::runtime::multi_thread()?;
        let outcome = runtime.block_on(serve);
        runtime.block_on(diagnosis::finish(&outcome, &settings.data_dir));
        let meter = self.meter.clone();
        let saved = runtime.spawn_blocking(move || meter.save());
        runtime.block_on(async { drop(tokio::time::timeout(Duration::from_secs(2), saved).await) });
        if !self.supervisor.owns_process() {
            // What is dropped with the parts may still need the runtime.
            let _runtime = runtime.enter();
            self.health.clear();
        }
        // Blocked disk operations must not keep the process from ending.
        runtime.shutdown_timeout(Duration::from_secs(2));
        outcome
    }
}

/// The executor of this machine.
fn executor(mode: Mode, settings: &NodeSettings, meter: &Meter) -> Executor {
    let obstacle = "'sampan dev' and programs that embed sampan are replaced by hand";
    let mut arch = sampan_kubelet::node::describe::architecture().to_owned();
    if !sampan_base::features::CONTROL_PLANE.is_built {
        // The machine may have no room for the whole program.
        arch.push_str("-agent");
    }
    Executor::new(ExecutorConfig {
        data_dir: settings.data_dir.clone(),
        key: settings.upgrade_key.clone(),
        version: env!("CARGO_PKG_VERSION"),
        arch,
        obstacle: standalone::installed().is_none().then_some(obstacle),
        is_server: mode != Mode::Agent,
        meter: meter.clone(),
    })
}

//! `sampan:lifecycle`: notifies a guest of the request to end its container (WASI has no signals), and lets it
//! declare whether it is ready, whether it holds updates, and what is wrong.

use std::path::Path;

use sampan_cri::ProblemCause;
use sampan_wasi::Slot;
use tokio_util::sync::CancellationToken;
use wasmtime::Result;
use wasmtime::component::{Accessor, HasSelf, Resource};
use wasmtime_wasi::p2::{DynPollable, Pollable, subscribe};

use self::bindings::sampan::lifecycle::{problems, readiness, shutdown, updates};
use crate::container::problems::one_line;
use crate::guest::Guest;

/// The types and traits that wasmtime generates.
#[allow(unreachable_pub, dead_code, reason = "generated code")]
pub(super) mod bindings {
    wasmtime::component::bindgen!({
        path: "../../sdk/wit",
        interfaces: "
            import sampan:lifecycle/problems@0.1.0;
            import sampan:lifecycle/readiness@0.1.0;
            import sampan:lifecycle/shutdown@0.1.0;
            import sampan:lifecycle/updates@0.1.0;
        ",
        imports: { default: async | trappable },
        with: {
            "wasi:io": wasmtime_wasi::p2::bindings::io,
        },
    });
}

/// A guest's pollable that is ready once its token is cancelled.
struct Cancellation(CancellationToken);

#[async_trait::async_trait]
impl Pollable for Cancellation {
    async fn ready(&mut self) {
        self.0.cancelled().await;
    }
}

/// Gives a guest a pollable that is ready once a token is cancelled.
pub(super) fn pollable(guest: &mut Guest, token: CancellationToken) -> Result<Resource<DynPollable>> {
    let resource = guest.table().push(Cancellation(token))?;
    subscribe(guest.table(), resource)
}

impl shutdown::Host for Guest {
    async fn requested(&mut self) -> Result<bool> {
        Ok(self.container().stop.is_cancelled())
    }

    async fn grace_left(&mut self) -> Result<Option<u64>> {
        let left = self.host.as_ref().and_then(|host| host.lifecycle.grace_left());
        Ok(left.map(|left| u64::try_from(left.as_millis()).unwrap_or(u64::MAX)))
    }

    async fn subscribe(&mut self) -> Result<Resource<DynPollable>> {
        let stop = self.container().stop.clone();
        pollable(self, stop)
    }
}

impl shutdown::HostWithStore<Slot> for HasSelf<Guest> {
    async fn wait(host: &Accessor<Slot, Self>) -> Result<()> {
        let stop = host.with(|mut access| access.get().container().stop.clone());
        stop.cancelled().await;
        Ok(())
    }
}

impl readiness::Host for Guest {
    async fn set_ready(&mut self, ready: bool) -> Result<()> {
        let Some(host) = &self.host else {
            wasmtime::bail!("the container's own program does not import sampan:lifecycle/readiness");
        };
        host.lifecycle.declare(ready, self.container());
        Ok(())
    }
}

impl updates::Host for Guest {
    async fn hold(&mut self, held: bool) -> Result<()> {
        let Some(host) = &self.host else {
            wasmtime::bail!("the container's own program does not import sampan:lifecycle/updates");
        };
        host.lifecycle.hold_updates(held);
        Ok(())
    }
}

impl problems::Host for Guest {
    async fn report(&mut self, reason: String, cause: problems::Cause, message: String) -> Result<()> {
        if self.host.is_none() {
            wasmtime::bail!("the container's own program does not import sampan:lifecycle/problems");
        }
        let cause = match cause {
            problems::Cause::Settings => ProblemCause::Settings,
            problems::Cause::Peer => ProblemCause::Peer,
            problems::Cause::Other => ProblemCause::Other,
        };
        self.container().report_problem(&reason, cause, &message);
        Ok(())
    }

    async fn clear(&mut self, reason: String) -> Result<()> {
        if self.host.is_some() {
            self.container().clear_problem(&reason);
        }
        Ok(())
    }

    async fn keeps_data(&mut self, directory: String, what: String) -> Result<()> {
        let directory = Path::new(self.launch.working_dir()).join(one_line(&directory));
        self.container().check_persistence(&directory, &one_line(&what));
        Ok(())
    }
}

//! Creates the short-lived instances of one component of a container, for requests, messages and schedules. They all
//! wait in one queue until the container's account has room for them.

use std::io;
use std::sync::Arc;

use sampan_wasi::Slot;
use wasmtime::Store;
use wasmtime::component::Instance;

use super::instance::InstanceContext;
use super::program::Program;
use super::{HasGuest as _, HostState};
use crate::account::{InstanceAccount, Priority, Shortage, WaitQueue};
use crate::container::{Container, Launch};
use crate::record::Records;
use crate::stdio::Stdin;

/// See the module's description.
pub(crate) struct Instantiator {
    /// The container.
    pub container: Arc<Container>,
    /// What the container's instances share.
    pub host: Option<Arc<HostState>>,
    /// The component.
    pub program: Arc<Program>,
    /// The callers that wait until an instance fits.
    pub wait_queue: WaitQueue,
    index: usize,
    records: Records,
}

impl Instantiator {
    /// One for each component of a container's program, in their order.
    pub(crate) fn of(
        container: &Arc<Container>,
        host: Option<&Arc<HostState>>,
        program: &Arc<Program>,
        records: &Records,
    ) -> Vec<Arc<Self>> {
        let components = program.components().cloned().enumerate().map(|(index, program)| {
            Arc::new(Self {
                container: container.clone(),
                host: host.cloned(),
                program,
                wait_queue: WaitQueue::default(),
                index,
                records: records.clone(),
            })
        });
        components.collect()
    }

    /// The data that its instances are started with.
    ///
    /// # Errors
    /// When the component's files cannot be created.
    pub(crate) async fn launch(&self) -> io::Result<Arc<Launch>> {
        self.container.launch_component(&self.records, &self.program.config, self.index).await
    }

    /// The account of another instance, if one fits.
    ///
    /// # Errors
    /// What the container is short of.
    pub(crate) fn try_reserve(
        &self,
        launch: &Launch,
        priority: Priority,
    ) -> Result<InstanceAccount, Shortage> {
        InstanceAccount::handler(&self.container.account, launch.descriptors(), priority)
    }

    /// Waits until another instance fits.
    ///
    /// # Errors
    /// When an urgent one does not fit soon.
    pub(crate) async fn wait_for_room(
        &self,
        launch: &Launch,
        priority: Priority,
    ) -> Result<InstanceAccount, Shortage> {
        self.wait_queue
            .with_priority(&self.container.account, priority, || self.try_reserve(launch, priority))
            .await
    }

    /// What an instance is created from: it has no input, and writes to the container's log.
    pub(crate) fn start<'a>(
        &'a self,
        launch: &'a Arc<Launch>,
        account: InstanceAccount,
    ) -> InstanceContext<'a> {
        let streams = self.container.streams(Stdin::closed());
        InstanceContext::new(&self.container, self.host.clone(), launch, account, streams)
    }

    /// A new instance, as soon as one fits. The caller runs this and its calls inside a [`crate::account::CpuMetered`].
    ///
    /// # Errors
    /// When the program is a core module, or its instantiation fails.
    pub(crate) async fn instantiate(&self) -> wasmtime::Result<(Store<Slot>, Instance)> {
        let launch = self.launch().await?;
        let account = self.wait_for_room(&launch, Priority::Normal).await?;
        let Some(pre) = &self.program.fastest().pre else { wasmtime::bail!("the module is not a component") };
        let mut store = self.start(&launch, account).into_store(pre.engine())?;
        let instance = pre.instantiate_async(&mut store).await?;
        store.data_mut().guest_mut().account.started();
        Ok((store, instance))
    }
}

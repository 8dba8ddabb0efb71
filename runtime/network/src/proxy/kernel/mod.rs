//! Lets the kernel forward connections and datagrams in the proxy's place, by translating their destination. Then nothing
//! stands between client and endpoint: resets, refusals and keep-alives pass, and the endpoint sees its client's address.
//!
//! [`targets`] decides what the kernel can forward, [`table`] keeps that in nftables, and [`rules`] has the table's rules. The
//! proxy's sockets stay open, and serve the rest.

mod conntrack;
mod rules;
mod table;
mod targets;

use std::io;
use std::time::Duration;

use super::frontends::Frontends;
use super::{Inner, Proxy};
use crate::netfilter::{self, Lifetime};
use crate::notifications::Notifications;
use crate::service::Frontend;
use crate::{Family, upkeep};
use table::Table;
pub(super) use targets::Place;
use targets::Targets;

/// How often to check for a firewall. The kernel does not report the changes of iptables-legacy.
const FIREWALL_CHECK: Duration = Duration::from_secs(10);

/// Who forwards connections to services.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyMode {
    /// The kernel where it can, otherwise this process.
    Kernel,
    /// This process.
    Userspace,
}

/// What the table depends on, beside the services.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Machine {
    /// A firewall's rules allow the services' addresses and ports, and not those of the endpoints.
    has_firewall: bool,
    /// Linux pods outlive this process, and so must their services.
    has_linux_pods: bool,
}

/// The kernel's part, while it has one.
pub(super) struct Kernel {
    table: Table,
    machine: Machine,
}

impl Proxy {
    /// Keeps the kernel's part up to date, for as long as it is polled. It must begin when all services and endpoints have
    /// been listed: until then, the table that the last run has left serves the Linux pods.
    pub async fn forward_by_kernel(&self, mode: ProxyMode) {
        let inner = &self.0;
        if inner.config.own_pods.first().addr().is_loopback() {
            return;
        }
        if mode == ProxyMode::Kernel {
            inner.config.policies.known().await;
            if let Err(error) = inner.follow_machine().await {
                tracing::warn!(%error, "the kernel does not forward connections to services: the node's proxy does, and pods see the node as their client");
            }
        }
        inner.remove_table();
    }
}

impl Inner {
    fn open_table(&self) -> io::Result<Table> {
        Table::open(self.config.pods, self.config.own_pods, self.config.services.range())
    }

    /// Leaves all clients to the proxy.
    fn remove_table(&self) {
        let former = self.kernel.lock().take();
        // A table that belongs to a socket can be deleted only through that socket.
        let table = former.map_or_else(|| self.open_table(), |kernel| Ok(kernel.table));
        if let Err(error) = table.and_then(Table::remove) {
            tracing::debug!(%error, "failed to remove the nftables table of services");
        }
    }

    /// Writes the whole table at first, and again whenever the machine has changed or the table is damaged. It gives up only
    /// if the first attempt fails: a later error, such as a lack of descriptors, may pass.
    async fn follow_machine(&self) -> io::Result<()> {
        let routing = Notifications::of_routing()?;
        let nftables = Notifications::of_nftables()?;
        let mut machine = self.read_machine()?;
        self.repair_table(machine)?;
        let mut is_failing = false;
        loop {
            tokio::select! {
                changed = routing.changed() => changed?,
                changed = nftables.changed() => changed?,
                () = self.table_damaged.notified() => {}
                () = tokio::time::sleep(FIREWALL_CHECK) => {}
            }

            machine = self.read_machine().unwrap_or(machine);
            let Err(error) = self.repair_table(machine) else {
                is_failing = false;
                continue;
            };
            if !std::mem::replace(&mut is_failing, true) {
                tracing::warn!(%error, "failed to write the nftables table of services: the node's proxy forwards until that succeeds");
            }
            // The old table would lead to endpoints that are gone.
            self.remove_table();
            tokio::time::sleep(FIREWALL_CHECK).await;
        }
    }

    fn read_machine(&self) -> io::Result<Machine> {
        let pods = self.config.own_pods;
        Ok(Machine {
            has_firewall: netfilter::has_firewall(&netfilter::open()?)?,
            has_linux_pods: upkeep::has_linux_pods(pods, Family::of(pods.first().addr()))?,
        })
    }

    fn repair_table(&self, machine: Machine) -> io::Result<()> {
        let frontends = self.frontends.lock();
        let mut state = self.kernel.lock();
        if state.as_ref().is_some_and(|kernel| kernel.machine == machine && kernel.table.is_intact()) {
            return Ok(());
        }
        let kernel = match state.take() {
            Some(kernel) => Kernel { machine, ..kernel },
            None => Kernel { machine, table: self.open_table()? },
        };
        let kernel = state.insert(kernel);
        let lifetime = if machine.has_linux_pods { Lifetime::Unlimited } else { Lifetime::Socket };
        kernel.table.replace(self.prepare_targets(machine, &frontends, frontends.all()), lifetime)
    }

    /// Brings the kernel up to date about these frontends.
    pub(super) fn update_kernel<'a>(
        &self,
        frontends: &Frontends,
        changed: impl Iterator<Item = &'a Frontend>,
    ) {
        let mut state = self.kernel.lock();
        let Some(kernel) = state.as_mut() else { return };
        if let Err(error) = kernel.table.update(self.prepare_targets(kernel.machine, frontends, changed)) {
            tracing::debug!(%error, "failed to change the nftables table of services; writing it anew");
            self.table_damaged.notify_one();
        }
    }

    /// The targets of frontends. If clients from outside must be forwarded to another machine, it turns forwarding on.
    fn prepare_targets<'a>(
        &self,
        machine: Machine,
        frontends: &Frontends,
        of: impl Iterator<Item = &'a Frontend>,
    ) -> Vec<(Frontend, Targets)> {
        let mut prepared = Vec::new();
        for frontend in of {
            let mut targets = self.targets(machine.has_firewall, frontends, frontend);
            targets.retain(|target| {
                let family = Family::of(target.address.ip());
                !target.crosses_machine() || self.config.services.forward_clients(family)
            });
            prepared.push((*frontend, targets));
        }
        prepared
    }

    /// Removes the table, unless Linux pods go on running.
    pub(super) fn release_kernel(&self) {
        let Some(kernel) = self.kernel.lock().take() else { return };
        let has_linux_pods = self.read_machine().is_ok_and(|machine| machine.has_linux_pods);
        let released = if has_linux_pods { kernel.table.leave() } else { kernel.table.remove() };
        if let Err(error) = released {
            tracing::warn!(%error, "failed to release the nftables table of services");
        }
    }
}

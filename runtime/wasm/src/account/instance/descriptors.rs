//! The files and sockets that an instance has open.
//!
//! Each function that opens one first takes it from the container's share. WASI's implementation does not tell when
//! it closes one, so that number is an upper bound, which a census of the instance's resources lowers: regularly, and
//! before a refusal.
//!
//! The regular census runs in the store's call hook, which cannot see the streams of WASI 0.3. An instance that uses
//! these therefore has a task in its event loop, which the hook wakes.

use std::any::Any;
use std::sync::Arc;

use parking_lot::Mutex;
use sampan_resources::{Lease, Share};
use tokio::sync::Notify;
use wasmtime::component::Accessor;
use wasmtime::{AsContextMut as _, StoreContextMut};
use wasmtime_wasi::p2::bindings::sockets::udp::{IncomingDatagramStream, OutgoingDatagramStream};
use wasmtime_wasi::p2::{DynInputStream, DynOutputStream};
use wasmtime_wasi::sockets;

use super::{Accounted, InstanceAccount};
use crate::account::{DESCRIPTOR_BYTES, Shortage};

/// The least and the most host calls between two censuses; within these, as many as the instance has resources.
const CENSUS_INTERVAL: (u64, u64) = (64, 256);
/// How many entries of wasmtime's table of asynchronous state a stream of WASI 0.3 and its result have.
const ENTRIES_PER_STREAM: u64 = 6;
/// Stands for a number of streams that is not known. It is above any share, so a census with it lowers no lease.
const UNKNOWN_STREAMS: u64 = u32::MAX as u64;
/// What a file's stream is assumed to buffer: other threads allocate that, uncounted.
const READ_BUFFER_BYTES: u64 = 64 << 10;

/// The descriptors of an instance.
pub(super) struct Descriptors {
    preopens: Lease,
    /// Shared with the check of incoming connections.
    opened: Arc<Mutex<Lease>>,
    /// The host calls until the next census.
    until_census: u64,
    /// The bytes of their buffers, as the last census estimated them.
    estimated_buffers: u64,
    /// The bytes that the account has for these buffers.
    charged_buffers: u64,
    /// Wakes the task of [`count_asynchronous_streams`], if the instance has one.
    full_census: Option<Arc<Notify>>,
    /// Whether the hook has asked for a full census since the last one.
    is_full_census_due: bool,
}

impl Descriptors {
    pub(super) fn new(preopens: Lease, share: &Share) -> Self {
        let opened = Arc::new(Mutex::new(share.empty_lease()));
        Self {
            preopens,
            opened,
            until_census: CENSUS_INTERVAL.0,
            estimated_buffers: 0,
            charged_buffers: 0,
            full_census: None,
            is_full_census_due: false,
        }
    }

    /// Counts a host call.
    #[inline]
    pub(super) fn is_census_due(&mut self) -> bool {
        self.until_census = self.until_census.saturating_sub(1);
        self.until_census == 0
    }

    /// Makes the next census due after at most `calls` host calls.
    pub(super) fn advance_census(&mut self, calls: u64) {
        self.until_census = self.until_census.min(calls);
    }

    /// The bytes that were added to the buffers and removed from them since the last call.
    #[inline]
    pub(super) fn buffer_change(&mut self) -> (u64, u64) {
        let added = self.estimated_buffers.saturating_sub(self.charged_buffers);
        let removed = self.charged_buffers.saturating_sub(self.estimated_buffers);
        self.charged_buffers = self.estimated_buffers;
        (added, removed)
    }
}

impl InstanceAccount {
    /// A function that takes a descriptor for an incoming connection, and returns whether the guest may have it.
    pub(crate) fn connection_gate(&self) -> impl Fn() -> bool + Send + Sync + 'static {
        let opened = self.descriptors.opened.clone();
        let account = self.container().clone();
        move || {
            let is_allowed = opened.lock().grow(1);
            if !is_allowed {
                account.report(Shortage::Descriptors);
            }
            is_allowed
        }
    }
}

/// The resources of an instance, by what they hold.
#[derive(Debug, Default)]
struct Census {
    all: u64,
    /// Files, directories and sockets.
    handles: u64,
    /// Streams, which keep a descriptor open after its handle was dropped.
    streams: u64,
    inputs: u64,
}

impl Census {
    fn count(&mut self, resource: &dyn Any) {
        self.all += 1;
        if resource.is::<DynInputStream>() {
            self.inputs += 1;
            self.streams += 1;
        } else if resource.is::<DynOutputStream>()
            || resource.is::<IncomingDatagramStream>()
            || resource.is::<OutgoingDatagramStream>()
        {
            self.streams += 1;
        } else if resource.is::<wasmtime_wasi::p2::TcpSocket>()
            || resource.is::<wasmtime_wasi::p2::UdpSocket>()
            || resource.is::<sockets::TcpSocket>()
            || resource.is::<sockets::UdpSocket>()
        {
            self.handles += 1;
        }
    }

    /// How many descriptors may be open: a handle explains two streams, and each further stream may have its own.
    fn descriptors(&self) -> u64 {
        self.handles + self.streams.saturating_sub(2 * self.handles)
    }

    /// How many read buffers there may be beyond those of the handles, standard input and a request's body.
    fn read_buffers(&self) -> u64 {
        self.inputs.saturating_sub(self.handles + 2)
    }
}

/// The census of the call hook. If the instance may have streams of WASI 0.3, it keeps all descriptors leased, and asks for a
/// [`full_census`].
pub(super) fn regular_census<T: Accounted>(guest: &mut T) {
    let Some(full_census) = &guest.accounted().0.descriptors.full_census else { return census(guest, 0) };
    full_census.notify_one();
    guest.accounted().0.descriptors.is_full_census_due = true;
    census(guest, UNKNOWN_STREAMS);
}

/// A census that also counts the streams of WASI 0.3, for which it needs the whole store.
fn full_census<T: Accounted>(store: &mut StoreContextMut<'_, T>) {
    let entries = store.concurrent_resource_table().map_or(0, |table| table.len() as u64);
    store.data_mut().accounted().0.descriptors.is_full_census_due = false;
    census(store.data_mut(), entries / ENTRIES_PER_STREAM);
}

/// Takes the census for which the hook has asked. The task gets no turn while the guest finds work without waiting, or waits in
/// a call of WASI 0.2.
pub(crate) fn take_due_census<T: Accounted>(store: &mut StoreContextMut<'_, T>) {
    if store.data_mut().accounted().0.descriptors.is_full_census_due {
        full_census(store);
    }
}

/// Makes the instance's censuses count the streams of WASI 0.3. Each function of that version that opens a descriptor calls it.
pub(crate) fn count_asynchronous_streams<T: Accounted>(
    store: &mut StoreContextMut<'_, T>,
) -> wasmtime::Result<()> {
    let descriptors = &mut store.data_mut().accounted().0.descriptors;
    if descriptors.full_census.is_some() {
        return Ok(());
    }
    let due = descriptors.full_census.insert(Arc::default()).clone();
    store.as_context_mut().spawn(async move |accessor: &Accessor<T>| {
        loop {
            due.notified().await;
            accessor.with(|mut access| full_census(&mut access.as_context_mut()));
        }
    })?;
    Ok(())
}

/// Counts what an instance has open, with at most so many streams of WASI 0.3, and returns the rest to the container's share.
fn census<T: Accounted>(guest: &mut T, streams: u64) {
    let mut census = Census { handles: guest.open_files() as u64, streams, ..Census::default() };
    let (instance, resources) = guest.accounted();
    for (_, resource) in resources.iter_mut() {
        census.count(resource.into_entry_mut());
    }
    let descriptors = &mut instance.descriptors;
    let mut opened = descriptors.opened.lock();
    // The handles of preopened directories share their descriptors, which are counted already.
    let open = census.descriptors().saturating_sub(descriptors.preopens.amount()).min(opened.amount());
    opened.set(open);
    descriptors.estimated_buffers = open * DESCRIPTOR_BYTES + census.read_buffers() * READ_BUFFER_BYTES;
    descriptors.until_census = census.all.clamp(CENSUS_INTERVAL.0, CENSUS_INTERVAL.1);
}

/// Takes a descriptor that the guest is about to open; returns whether it may. A refusal is reported.
pub(crate) fn reserve_descriptor<T: Accounted>(store: &mut StoreContextMut<'_, T>) -> bool {
    take_due_census(store);
    let take = |guest: &mut T| guest.accounted().0.descriptors.opened.lock().grow(1);
    if take(store.data_mut()) {
        return true;
    }
    full_census(store);
    let is_allowed = take(store.data_mut());
    if !is_allowed {
        store.data_mut().accounted().0.container().report(Shortage::Descriptors);
    }
    is_allowed
}

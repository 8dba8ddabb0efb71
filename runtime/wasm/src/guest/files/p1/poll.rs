//! Waits for clocks and standard streams. All other descriptors count as ready, as regular files always do.

use std::task::Poll;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use wasmtime::Linker;
use wasmtime_wasi::p1::types::{
    Clockid, Errno, Event, EventFdReadwrite, Eventrwflags, Eventtype, Subclockflags, Subscription,
    SubscriptionClock, SubscriptionU,
};
use wasmtime_wasi::p1::wasi_snapshot_preview1::WasiSnapshotPreview1 as _;
use wiggle::GuestPtr;

use super::super::descriptor::Object;
use super::super::device::OpenDevice;
use super::{Call, Failure, define};
use crate::guest::{CoreGuest, MAX_RESOURCES};

type Wait = BoxFuture<'static, ()>;

pub(super) fn add_to_linker(linker: &mut Linker<CoreGuest>) -> wasmtime::Result<()> {
    define!(linker, poll_oneoff(subscriptions: u32, events: u32, count: u32, result: u32), |call| {
        if count == 0 || count as usize > MAX_RESOURCES {
            return Err(Errno::Inval.into());
        }
        crate::account::yield_if_due().await;
        let mut waits = Vec::new();
        for element in GuestPtr::<[Subscription]>::new((subscriptions, count)).iter() {
            let subscription = call.memory.read(element?)?;
            waits.push(call.subscribe(subscription)?);
        }
        let ready = first_ready(waits).await;
        let count = ready.len();
        for (event, place) in
            ready.into_iter().zip(GuestPtr::<[Event]>::new((events, u32::try_from(count)?)).iter())
        {
            call.memory.write(place?, event)?;
        }
        call.set_count(result, count)
    });
    Ok(())
}

/// The events of all waits that are over when the first one is.
async fn first_ready(mut waits: Vec<(Event, Wait)>) -> Vec<Event> {
    std::future::poll_fn(move |cx| {
        let over = waits.extract_if(.., |(_, wait)| wait.poll_unpin(cx).is_ready());
        let events: Vec<Event> = over.map(|(event, _)| event).collect();
        if events.is_empty() { Poll::Pending } else { Poll::Ready(events) }
    })
    .await
}

impl Call<'_> {
    /// The event of a subscription, and the wait for it.
    fn subscribe(&mut self, Subscription { userdata, u }: Subscription) -> Result<(Event, Wait), Failure> {
        let (type_, wait) = match u {
            SubscriptionU::Clock(clock) => (Eventtype::Clock, self.sleep(&clock)?),
            SubscriptionU::FdRead(file) => {
                let input = self.device(file.file_descriptor.into())?.and_then(OpenDevice::input);
                let wait = input.map(|mut input| async move { input.ready().await }.boxed());
                (Eventtype::FdRead, wait.unwrap_or_else(|| async {}.boxed()))
            }
            SubscriptionU::FdWrite(file) => {
                let output = self.device(file.file_descriptor.into())?.and_then(OpenDevice::output);
                let wait = output.map(|mut output| async move { output.ready().await }.boxed());
                (Eventtype::FdWrite, wait.unwrap_or_else(|| async {}.boxed()))
            }
        };
        let fd_readwrite =
            EventFdReadwrite { nbytes: u64::from(type_ != Eventtype::Clock), flags: Eventrwflags::empty() };
        Ok((Event { userdata, error: Errno::Success, type_, fd_readwrite }, wait))
    }

    fn device(&mut self, fd: u32) -> Result<Option<&OpenDevice>, Failure> {
        Ok(match &self.slot(fd)?.descriptor.object {
            Object::Device(device) => Some(device),
            Object::File(_) => None,
        })
    }

    fn sleep(&mut self, clock: &SubscriptionClock) -> Result<Wait, Failure> {
        if !matches!(clock.id, Clockid::Monotonic | Clockid::Realtime) {
            return Err(Errno::Inval.into());
        }
        let is_absolute = clock.flags.contains(Subclockflags::SUBSCRIPTION_CLOCK_ABSTIME);
        let start = if is_absolute { self.wasi.clock_time_get(&mut self.memory, clock.id, 0)? } else { 0 };
        Ok(match clock.timeout.saturating_sub(start) {
            // A timer would wait for the next millisecond.
            0 => tokio::task::yield_now().boxed(),
            nanoseconds => tokio::time::sleep(Duration::from_nanos(nanoseconds)).boxed(),
        })
    }
}

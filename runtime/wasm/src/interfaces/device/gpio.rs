//! `sampan:device/gpio`: single lines of a GPIO chip.

use std::fs::File;
use std::io;
use std::sync::Arc;

use sampan_resources::Lease;
use tokio::io::unix::AsyncFd;
use wasmtime::Result;
use wasmtime::component::Resource;

use super::bindings::sampan::device::gpio::{self, Bias, Edge, Mode, Settings};
use super::{open, read, register};
use crate::guest::Guest;
use crate::interfaces::{delete, push_resource, wit_error};
use crate::system;

// `GPIO_V2_LINE_FLAG_*`.
const ACTIVE_LOW: u64 = 1 << 1;
const INPUT: u64 = 1 << 2;
const OUTPUT: u64 = 1 << 3;
const BOTH_EDGES: u64 = 1 << 4 | 1 << 5;
const OPEN_DRAIN: u64 = 1 << 6;
const PULL_UP: u64 = 1 << 8;
const PULL_DOWN: u64 = 1 << 9;
const BIAS_DISABLED: u64 = 1 << 10;
/// The size of `gpio_v2_line_event`, and its `id` for a change to active.
const EVENT_BYTES: usize = 48;
const RISING_EDGE: u32 = 1;

#[allow(unreachable_pub, reason = "the generated bindings export it")]
pub struct Line {
    file: Arc<AsyncFd<File>>,
    mode: Mode,
    _descriptor: Lease,
}

fn request(chip: &File, offset: u32, settings: Settings) -> io::Result<File> {
    let mode = match settings.mode {
        Mode::Input => INPUT,
        Mode::Edges => INPUT | BOTH_EDGES,
        Mode::Output => OUTPUT,
        Mode::OpenDrain => OUTPUT | OPEN_DRAIN,
    };
    let bias = match settings.bias {
        Bias::Unchanged => 0,
        Bias::Disabled => BIAS_DISABLED,
        Bias::PullUp => PULL_UP,
        Bias::PullDown => PULL_DOWN,
    };
    let polarity = if settings.active_low { ACTIVE_LOW } else { 0 };
    let flags = mode | bias | polarity;
    let line = system::request_line(chip, offset, flags, settings.initial, settings.debounce_micros)?;
    rustix::fs::fcntl_setfl(&line, rustix::fs::OFlags::NONBLOCK)?;
    Ok(line)
}

/// Decodes a `gpio_v2_line_event`: `timestamp_ns` is at offset 0, `id` at 8, and `line_seqno` at 20.
fn edge(event: &[u8]) -> Option<Edge> {
    let word = |at: usize| Some(u32::from_ne_bytes(*event.get(at..)?.first_chunk()?));
    Some(Edge {
        nanos: u64::from_ne_bytes(*event.first_chunk()?),
        active: word(8)? == RISING_EDGE,
        sequence: word(20)?,
    })
}

impl gpio::Host for Guest {}

impl gpio::HostLine for Guest {
    async fn open(
        &mut self,
        name: String,
        offset: u32,
        settings: Settings,
    ) -> Result<Result<Resource<Line>, String>> {
        let opened =
            open(self.container(), &name, Box::new(move |chip| request(&chip, offset, settings))).await;
        let line = opened.and_then(|(file, descriptor)| {
            Ok(Line { file: Arc::new(register(file)?), mode: settings.mode, _descriptor: descriptor })
        });
        push_resource(self, line.map_err(wit_error))
    }

    // This call and the next block if the chip is behind a slow bus.
    async fn get(&mut self, line: Resource<Line>) -> Result<Result<bool, String>> {
        let file = self.table().get(&line)?.file.clone();
        Ok(self.container().threads.run(move || system::get_line(file.get_ref())).await.map_err(wit_error))
    }

    async fn set(&mut self, line: Resource<Line>, active: bool) -> Result<Result<(), String>> {
        let file = self.table().get(&line)?.file.clone();
        Ok(self
            .container()
            .threads
            .run(move || system::set_line(file.get_ref(), active))
            .await
            .map_err(wit_error))
    }

    async fn next_edge(&mut self, line: Resource<Line>, millis: u32) -> Result<Result<Option<Edge>, String>> {
        Ok(match self.table().get(&line)? {
            Line { file, mode: Mode::Edges, .. } => {
                read(file, EVENT_BYTES, millis).await.map(|event| edge(&event)).map_err(wit_error)
            }
            _ => Err("the line was not opened in the mode `edges`".to_owned()),
        })
    }

    async fn drop(&mut self, resource: Resource<Line>) -> Result<()> {
        delete(self, resource)
    }
}

//! `sampan:device/gpio`: single lines of a GPIO chip.

use std::fs::File;
use std::io;
use std::sync::Arc;

use sampan_resources::Lease;
use tokio::io::unix::AsyncFd;
use wasmtime::component::{ComponentType, Lift, Lower, Resource};

use super::{kernel, message, open, read, register};
use crate::host::{Instance, blocking, define_resource, function, give};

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

#[derive(Clone, Copy, PartialEq, ComponentType, Lift)]
#[component(enum)]
#[repr(u8)]
#[allow(dead_code, reason = "guests construct them")]
enum Mode {
    #[component(name = "input")]
    Input,
    #[component(name = "edges")]
    Edges,
    #[component(name = "output")]
    Output,
    #[component(name = "open-drain")]
    OpenDrain,
}

#[derive(Clone, Copy, PartialEq, ComponentType, Lift)]
#[component(enum)]
#[repr(u8)]
#[allow(dead_code, reason = "guests construct them")]
enum Bias {
    #[component(name = "unchanged")]
    Unchanged,
    #[component(name = "disabled")]
    Disabled,
    #[component(name = "pull-up")]
    PullUp,
    #[component(name = "pull-down")]
    PullDown,
}

#[derive(Clone, Copy, ComponentType, Lift)]
#[component(record)]
struct Settings {
    mode: Mode,
    bias: Bias,
    #[component(name = "active-low")]
    active_low: bool,
    initial: bool,
    #[component(name = "debounce-micros")]
    debounce_micros: u32,
}

#[derive(ComponentType, Lower)]
#[component(record)]
struct Edge {
    active: bool,
    nanos: u64,
    sequence: u32,
}

struct Line {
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
    let flags = mode | bias | if settings.active_low { ACTIVE_LOW } else { 0 };
    let line = kernel::request_line(chip, offset, flags, settings.initial, settings.debounce_micros)?;
    rustix::fs::fcntl_setfl(&line, rustix::fs::OFlags::NONBLOCK)?;
    Ok(line)
}

fn edge(event: &[u8]) -> Option<Edge> {
    let word = |at: usize| Some(u32::from_ne_bytes(*event.get(at..)?.first_chunk()?));
    Some(Edge {
        nanos: u64::from_ne_bytes(*event.first_chunk()?),
        active: word(8)? == RISING_EDGE,
        sequence: word(20)?,
    })
}

pub(crate) fn define(instance: &mut Instance<'_>) -> wasmtime::Result<()> {
    define_resource::<Line>(instance, "line")?;
    function!(instance, "[static]line.open", |guest, name: String, offset: u32, settings: Settings| {
        let file =
            open(guest.container(), &name, Box::new(move |chip| request(&chip, offset, settings))).await;
        let file = file.and_then(|(file, descriptor)| Ok((register(file)?, descriptor)));
        give(
            guest,
            file.map(|(file, descriptor)| Line {
                file: Arc::new(file),
                mode: settings.mode,
                _descriptor: descriptor,
            }),
        )?
    })?;
    // These calls block if the chip is behind a slow bus.
    function!(instance, "[method]line.get", |guest, line: Resource<Line>| {
        let file = guest.table().get(&line)?.file.clone();
        blocking(move || kernel::get_line(file.get_ref())).await.map_err(message)
    })?;
    function!(instance, "[method]line.set", |guest, line: Resource<Line>, active: bool| {
        let file = guest.table().get(&line)?.file.clone();
        blocking(move || kernel::set_line(file.get_ref(), active)).await.map_err(message)
    })?;
    function!(instance, "[method]line.next-edge", |guest, line: Resource<Line>, millis: u32| {
        match guest.table().get(&line)? {
            Line { file, mode: Mode::Edges, .. } => {
                read(file, EVENT_BYTES, millis).await.map(|event| edge(&event))
            }
            _ => Err("the line was not opened in the mode `edges`".to_owned()),
        }
    })
}

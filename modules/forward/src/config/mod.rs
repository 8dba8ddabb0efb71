//! Telegraf's configuration, checked and turned into inputs, processors, aggregators and outputs. Pure.

mod exporter;
mod input;
mod json_v2;
mod keys;
mod output;
mod parser;
mod processor;
#[cfg(test)]
pub mod tests;

use std::time::Duration;

use sampan_telegraf::Tags;
use sampan_telegraf::config::{self, Budget, Document, Files, Filter, Result, Section, Variables};

pub use self::exporter::Exporter;
pub use self::input::{Broker, Input};
pub use self::output::{Api, Choice, Format, Output};
use crate::processors::Processors;
use crate::windows::Statistic;

/// Each output may have a request in memory.
const MAX_OUTPUTS: usize = 8;
/// How many windows a series keeps without `grace`, and at most.
const KEPT_WINDOWS: (u32, u32) = (3, 64);

pub struct Config {
    pub broker: Broker,
    pub inputs: Vec<Input>,
    pub processors: Processors,
    pub aggregators: Vec<Aggregator>,
    pub outputs: Vec<Output>,
    pub exporters: Vec<Exporter>,
    /// The settings that have no effect, and other things that the user should know.
    pub warnings: Vec<String>,
    /// Why the first processor or aggregator that cannot run is left out, with its line.
    pub skipped: Option<String>,
}

pub struct Aggregator {
    pub filter: Filter<'static>,
    pub period: Duration,
    /// How long after its end a window is sent.
    pub delay: Duration,
    /// How many windows of a series can take late readings.
    pub kept_windows: usize,
    pub drops_original: bool,
    pub statistics: Vec<Statistic>,
}

/// When an output sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Batching {
    pub interval: Duration,
    pub size: usize,
}

/// What the readers of all sections need.
struct Context<'a> {
    variables: Variables<'a>,
    warnings: Vec<String>,
}

/// The configuration of these files, or its first error.
pub fn parse(files: &Files, variables: Variables<'_>, budget: &Budget) -> Result<Config> {
    config::read(files, variables, budget, |document| {
        read(document, Context { variables, warnings: Vec::new() })
    })
}

fn read(document: &Document<'_>, mut context: Context<'_>) -> Result<Config> {
    let mut batching = Batching { interval: Duration::from_secs(10), size: 1000 };
    for agent in document.group("agent") {
        batching = batching.overridden_by(agent)?;
    }
    let mut aggregators = Vec::new();
    for section in document.plugins("aggregators", "basicstats")? {
        aggregators.push(aggregator(&section, &mut context)?);
    }
    let outputs = output::read_all(document, batching, &mut context)?;
    let mut exporters: Vec<Exporter> = Vec::new();
    for section in document.plugins("outputs", "prometheus_client")? {
        let exporter = Exporter::read(&section, &mut context)?;
        if exporters.iter().any(|other| other.port == exporter.port) {
            return Err(section.about("listen", "has the port of another output"));
        }
        exporters.push(exporter);
    }
    match outputs.len() + exporters.len() {
        0 => {
            let kinds = "[[outputs.influxdb]], [[outputs.influxdb_v2]], [[outputs.http]] or [[outputs.prometheus_client]]";
            return Err(format!("there is no {kinds}"));
        }
        1..=MAX_OUTPUTS => {}
        _ => return Err(format!("there are more than {MAX_OUTPUTS} outputs")),
    }
    let (broker, inputs) = input::read_all(document, &mut context)?;
    let (processors, mistakes) = processor::read_all(document, &mut context);
    let consequence =
        if processors.is_incomplete { "; readings wait until you mend or remove it" } else { "" };
    let skipped = mistakes.first().map(|mistake| format!("{mistake}{consequence}"));
    let mut warnings = context.warnings;
    warnings.extend(mistakes);
    warnings.extend(document.ignored());
    Ok(Config { broker, inputs, processors, aggregators, outputs, exporters, warnings, skipped })
}

fn aggregator(section: &Section<'_>, context: &mut Context<'_>) -> Result<Aggregator> {
    let period = section.duration("period")?.unwrap_or(Duration::from_secs(30));
    if period < Duration::from_millis(100) {
        return Err(section.about("period", "must be at least 100ms"));
    }
    let delay = section.duration("delay")?.unwrap_or(Duration::from_millis(100));
    let lateness = delay + section.duration("grace")?.unwrap_or_default();
    let kept_windows = u128::from(KEPT_WINDOWS.0) + lateness.as_nanos() / period.as_nanos();
    if kept_windows > KEPT_WINDOWS.1.into() {
        let most = KEPT_WINDOWS.1 - KEPT_WINDOWS.0;
        return Err(section.about("grace", &format!("and delay may together be at most {most} periods")));
    }
    let mut statistics = if section.has("stats") { Vec::new() } else { Statistic::DEFAULT.to_vec() };
    for name in section.strings("stats")? {
        let unknown = || section.about("stats", &format!("has {name:?}, which is no statistic"));
        let statistic = Statistic::from_name(name).ok_or_else(unknown)?;
        if !statistics.contains(&statistic) {
            statistics.push(statistic);
        }
    }
    let drops_original = section.flag("drop_original")?;
    if statistics.is_empty() {
        context.warnings.push(section.about("stats", "is empty, so the aggregator sends nothing"));
    }
    let filter = Filter::read(section, &Tags::new())?.into_owned();
    context.finish(section, "")?;
    Ok(Aggregator { filter, period, delay, kept_windows: kept_windows as usize, drops_original, statistics })
}

impl Batching {
    fn overridden_by(mut self, section: &Section<'_>) -> Result<Self> {
        // As in Telegraf, zero stands for the default.
        if let Some(interval) = section.duration("flush_interval")?.filter(|interval| !interval.is_zero()) {
            self.interval = interval;
        }
        if let Some(size @ 1..) = section.integer("metric_batch_size", u32::MAX)? {
            self.size = size as usize;
        }
        Ok(self)
    }
}

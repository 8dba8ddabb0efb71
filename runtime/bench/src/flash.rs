//! What a sole server writes to its device under the workloads of a gateway. The data directory is on an ext4 of its own.

mod example;
mod pods;

use std::path::Path;
use std::time::Duration;

use tokio::time::Instant;

use crate::disk::PrivateDisk;
use crate::node::{BenchError, NodeProcess};
use crate::report::{megabytes, row};

const MINUTE: Duration = Duration::from_secs(60);
const MINUTES_A_DAY: u64 = 24 * 60;
/// By then the CronJob has its three old Jobs, and deletes one for each new one, and the images are compiled. The
/// store has also written its daily snapshot, which a count of some minutes would multiply.
const WARM_UP: Duration = Duration::from_secs(6 * 60);

/// What runs on the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Workload {
    /// Nine probed pods, one that logs, and a CronJob each minute
    Pods,
    /// examples/gateway, with a meter that raises no alarm
    Online,
    /// The same without a link to the cloud
    Offline,
    /// examples/gateway online, with the example's own meter, which raises alarms each minute
    Alarms,
}

/// Counts for `minutes`. Every `writeback` the file system is synced, as the kernel does after `vm.dirty_expire_centisecs`.
pub(crate) async fn run(
    sampan: &Path,
    workloads: &[Workload],
    minutes: u32,
    writeback: Duration,
    options: &[String],
) -> Result<(), BenchError> {
    let fixed = ["--bind-address=127.0.0.1", "--container-runtime-endpoint=none", "--log-level=warn"];
    let options: Vec<&str> = fixed.into_iter().chain(options.iter().map(String::as_str)).collect();
    for &workload in workloads {
        let disk = PrivateDisk::mount()?;
        let mut node = NodeProcess::spawn_as("server", sampan, &disk.path(), &options)?;
        node.wait_ready().await?;
        node.wait_account().await?;
        let client = node.client().await?;
        match workload {
            Workload::Pods => pods::create(&client).await?,
            _ => example::create(&client, sampan, &disk.path(), workload).await?,
        }
        tokio::time::sleep(WARM_UP).await;
        let counts = count(&disk, MINUTE * minutes, writeback).await?;
        match workload {
            Workload::Pods => pods::check(&client).await?,
            _ => example::check(&client, workload, WARM_UP + MINUTE * minutes).await?,
        }
        report(workload, counts.map(|count| count * MINUTES_A_DAY / u64::from(minutes.max(1))));
        node.stop()?;
    }
    Ok(())
}

/// The bytes and the flushes that reach the device in this time.
async fn count(disk: &PrivateDisk, time: Duration, writeback: Duration) -> Result<[u64; 2], BenchError> {
    disk.sync()?;
    let (bytes, flushes) = (disk.written()?, disk.flushes()?);
    let end = Instant::now() + time;
    while Instant::now() < end {
        tokio::time::sleep_until(end.min(Instant::now() + writeback)).await;
        disk.sync()?;
    }
    Ok([disk.written()? - bytes, disk.flushes()? - flushes])
}

fn report(workload: Workload, [bytes, flushes]: [u64; 2]) {
    let (what, budget) = match workload {
        Workload::Pods => ("a working gateway's writes a day", "100 MB"),
        Workload::Online => ("writes a day of examples/gateway, online without alarms", "50 MB"),
        Workload::Offline => ("writes a day of examples/gateway, offline", "—"),
        Workload::Alarms => ("writes a day of examples/gateway, online with alarms", "50 MB"),
    };
    row(what, megabytes(bytes), budget);
    row("its flushes a day", flushes, "—");
}

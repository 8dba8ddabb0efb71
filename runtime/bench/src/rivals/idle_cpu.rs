//! The CPU usage of three servers that have nothing to do.

use std::time::Duration;

use super::Options;
use super::cluster::{Cluster, System};
use crate::node::BenchError;
use crate::report::row;

/// How long servers have for the work that follows their start.
const SETTLE: Duration = Duration::from_secs(10);

pub(crate) async fn run(options: &Options) -> Result<(), BenchError> {
    let sampan = Cluster::start(System::Sampan, &options.sampan, 3).await?;
    let etcd = Cluster::start(System::Etcd, &options.etcd, 3).await?;
    tokio::time::sleep(SETTLE).await;
    let time = Duration::from_secs(options.idle_seconds);
    let (ours, theirs) = tokio::try_join!(percents(&sampan, time), percents(&etcd, time))?;
    for ((role, ours), theirs) in ["leader", "busier follower"].into_iter().zip(ours).zip(theirs) {
        let measured = format!("{ours:.2} % of a core (etcd alone: {theirs:.2} %)");
        row(&format!("idle server of three, {role}"), measured, "0.5 %");
    }
    sampan.stop()?;
    etcd.stop()
}

/// The usage of the leader and of the busier follower, in percent of a core.
async fn percents(cluster: &Cluster, time: Duration) -> Result<[f64; 2], BenchError> {
    let leader = cluster.leader().await?;
    let before = cluster.cpu_of_each()?;
    tokio::time::sleep(time).await;
    let used = cluster.cpu_of_each()?.into_iter().zip(before);
    let mut used: Vec<f64> =
        used.map(|(now, before)| (now - before).div_duration_f64(time) * 100.0).collect();
    Ok([used.remove(leader), used.into_iter().fold(0.0, f64::max)])
}

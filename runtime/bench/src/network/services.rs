//! Thousands of services with one endpoint each: the memory that they take, and how soon a new one responds.

use std::path::Path;
use std::time::{Duration, Instant};

use futures::{StreamExt as _, TryStreamExt as _};

use super::site::Site;
use crate::application::nodes::{Member, first_answer_on};
use crate::node::BenchError;
use crate::report::{megabytes, millis, percentile, row};

pub(crate) async fn run(sampan: &Path, count: usize) -> Result<(), BenchError> {
    let site = Site::start(sampan).await?;
    let create = async |number: usize| site.service(&format!("s{number}"), site.web, Some("server")).await;
    let until_answer = async |number| {
        let begun = Instant::now();
        Ok::<_, BenchError>(first_answer_on(&site.agent.namespace, create(number).await?)? - begun)
    };
    let memory = async || {
        // Until the node has written its mirror, and has given the buffer back.
        tokio::time::sleep(Duration::from_secs(20)).await;
        site.processes.each_ref().map(Member::allocated)
    };
    until_answer(0).await?;
    let before = memory().await;
    futures::stream::iter(1..count).map(&create).buffer_unordered(16).try_collect::<Vec<_>>().await?;
    until_answer(count).await?;
    let names = [("an agent", "20 MB"), ("a server, with store and controllers", "—")];
    for ((before, after), (name, budget)) in before.into_iter().zip(memory().await).zip(names) {
        row(
            &format!("{count} services, added memory of {name}"),
            megabytes(after?.saturating_sub(before?)),
            budget,
        );
    }
    let mut times = Vec::new();
    for number in 1..=20 {
        times.push(until_answer(count + number).await?);
    }
    let times = [0.5, 1.0].map(|share| millis(percentile(&mut times, share))).join(" / ");
    row("one more service until it responds on the agent, p50 / max", times, "100 ms");
    Ok(())
}

//! A program sees in a WebAssembly container what it sees in a Linux container.
//!
//! `errands/cases.txt` has errands for the test guest, and their recorded outcomes in Linux pods.

mod cases;
mod linux;
mod runner;

use std::fs;

use self::cases::{Case, Platform, Table};
use self::runner::{Runner, assert_no_mismatches, mismatches};
use super::node::Node;

/// Runs cases with both versions of WASI, each in a pod with its address.
async fn compare_with_linux(cases: &[Case], addresses: [&str; 2]) {
    let node = Node::new();
    let guests = [(Platform::Preview1, "testguest-core.wasm"), (Platform::Wasi02, "testguest.wasm")];
    let mut reports = Vec::new();
    for ((platform, file), address) in guests.into_iter().zip(addresses) {
        let runner = Runner::start(&node.runtime, address, node.guest(file), Vec::new()).await;
        for case in cases.iter().filter(|case| case.runs_on(platform)) {
            reports.extend(mismatches(case, platform, &runner.run(case).await));
        }
        runner.stop().await;
    }
    assert_no_mismatches(&reports);
}

#[tokio::test]
async fn errands_have_the_outcomes_that_they_have_on_linux() {
    let mut cases = Table::read().cases;
    cases.retain(|case| !case.needs_root());
    compare_with_linux(&cases, ["127.42.90.1", "127.42.90.2"]).await;
}

#[ignore = "needs root"]
#[tokio::test]
async fn errands_with_files_of_other_users_have_the_outcomes_that_they_have_on_linux() {
    let mut cases = Table::read().cases;
    cases.retain(Case::needs_root);
    compare_with_linux(&cases, ["127.42.90.3", "127.42.90.4"]).await;
}

#[test]
fn each_difference_differs_from_linux_and_is_documented() {
    let page =
        fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/compatibility.md")).unwrap();
    let (_, section) = page.split_once("\n### Where pods differ\n").unwrap();
    let section = section.lines().take_while(|line| !line.starts_with('#'));
    let rows: Vec<&str> = section.filter_map(|line| line.strip_prefix("| ")?.split(" | ").next()).collect();
    let mut problems = Vec::new();
    for errand in Table::read().cases.iter().flat_map(|case| &case.errands) {
        for difference in &errand.differences {
            let place = format!("cases.txt:{}: {:?}", errand.line, difference.name);
            if difference.outcome == errand.linux {
                problems.push(format!("{place} has the same outcome as Linux"));
            }
            if !rows.contains(&difference.name.as_str()) {
                problems.push(format!("{place} is not in \"Where pods differ\" of docs/compatibility.md"));
            }
        }
    }
    assert!(problems.is_empty(), "\n{}", problems.join("\n"));
}

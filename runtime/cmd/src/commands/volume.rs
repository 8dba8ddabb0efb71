//! `sampan volume`: the directories that nodes keep for claims, with those that no volume names any more.

use std::io::IsTerminal as _;
use std::process::ExitCode;
use std::time::Duration;

use futures::StreamExt as _;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use kube::ResourceExt as _;
use kube::api::{Api, ListParams};
use sampan_volumes::directory::{self, Directory, Role};
use sampan_volumes::{names, volume};

use sampan_base::error::{CommandError, WithContext};
use sampan_config::args::{VolumeArgs, VolumeCommand};
use sampan_dev::api_client::Retry;
use sampan_dev::clusters::select::Access;
use sampan_dev::clusters::target::Target;

/// How many nodes are asked at a time.
const CONCURRENT_CALLS: usize = 16;
/// The time limit for a node's response.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Whether the user agrees to the loss of a copy that a rollback may need.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Consent {
    Given,
    Ask,
}

pub(super) fn run(args: VolumeArgs) -> Result<ExitCode, CommandError> {
    if let VolumeCommand::Recreate { claim } = &args.command {
        let target = Target::select(Access::Change, args.connection)?;
        return sampan_base::runtime::current_thread()?.block_on(recreate(&target, claim));
    }
    if let VolumeCommand::Rm { node, path, force } = &args.command {
        let target = Target::select(Access::Change, args.connection)?;
        let consent = if *force { Consent::Given } else { Consent::Ask };
        return sampan_base::runtime::current_thread()?
            .block_on(Box::pin(remove(&target, node, path, consent)));
    }
    let target = Target::select(Access::Read, args.connection)?;
    // Without retries, an offline node is reported at once.
    sampan_base::runtime::current_thread()?.block_on(async {
        Box::pin(list(target.client(Retry::WhenBusy)?, target.client(Retry::Never)?)).await
    })
}

async fn recreate(target: &Target, claim: &str) -> Result<ExitCode, CommandError> {
    let claim = claim.parse().map_err(CommandError::new)?;
    let recreated = Box::pin(sampan_recovery::claim::recreate(&target.client(Retry::Never)?, &claim)).await;
    let node = recreated.with_context(|| format!("the claim {claim} stays as it is"))?;
    super::print(&format!("claim {claim} begins empty on node {node}\n"));
    sampan_base::output::print_notice(
        "a pod that still runs with the lost directory gets the new one only if you delete the pod",
    );
    Ok(ExitCode::SUCCESS)
}

async fn remove(target: &Target, node: &str, path: &str, consent: Consent) -> Result<ExitCode, CommandError> {
    let client = target.client(Retry::Never)?;
    let listed = directories(&client, node).await?;
    let Some(directory) = listed.iter().find(|directory| directory.path == path.trim_end_matches('/')) else {
        return Err(CommandError::new(format!(
            "node {node} keeps no directory {path}; 'sampan volume ls' lists them"
        )));
    };
    if directory.role == Role::Copy && consent == Consent::Ask {
        let needing = sampan_releases::release_needing(&client, &directory.path).await;
        if let Some(release) = needing.with_context(|| "failed to read the Releases".to_owned())? {
            confirm(&release)?;
        }
    }
    let removed = sampan_recovery::claim::remove_kept(&client, node, directory).await;
    removed.with_context(|| format!("failed to remove {path}"))?;
    super::print(&format!("removed {path} from node {node}\n"));
    if directory.role == Role::Replaced {
        // Otherwise the leader finds it gone a little later.
        drop(sampan_releases::forget_kept_data(&client, node, &directory.path).await);
    }
    Ok(ExitCode::SUCCESS)
}

/// Goes on only if the user says that a Release may lose its way back.
fn confirm(release: &str) -> Result<(), CommandError> {
    let risk = format!(
        "this is the only copy from before the update of release {release}; without it, a rollback leaves the previous \
         version on the new version's data"
    );
    if !std::io::stdin().is_terminal() {
        return Err(CommandError::new(format!("{risk}. --force deletes it nevertheless")));
    }
    sampan_base::output::print_notice(&risk);
    super::print("Delete it? [y/N] ");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer).with_context(|| "failed to read the answer".to_owned())?;
    if !matches!(answer.trim().to_lowercase().as_str(), "y" | "yes") {
        return Err(CommandError::new("the copy stays"));
    }
    Ok(())
}

/// Prints the table. It fails if that lacks a node. `patient` reads objects, and `client` calls nodes.
async fn list(patient: kube::Client, client: kube::Client) -> Result<ExitCode, CommandError> {
    let all = ListParams::default();
    let nodes = Api::<Node>::all(patient.clone())
        .list(&all)
        .await
        .with_context(|| "failed to list nodes".to_owned())?;
    let nodes = nodes.iter().filter(|node| node.annotations().contains_key(names::STORAGE_PATH));
    let calls = nodes.map(|node| async { (node.name_any(), directories(&client, &node.name_any()).await) });
    let listings: Vec<_> = futures::stream::iter(calls).buffered(CONCURRENT_CALLS).collect().await;
    let volumes = Api::<PersistentVolume>::all(patient).list(&all).await;
    let volumes = volumes.with_context(|| "failed to list volumes".to_owned())?.items;
    let mut rows = vec![["NODE", "CLAIM", "STATUS", "MODIFIED", "PATH"].map(str::to_owned)];
    let mut code = ExitCode::SUCCESS;
    for (node, listing) in listings {
        match listing {
            Ok(found) => rows.extend(found.iter().map(|directory| row(&node, directory, &volumes))),
            Err(error) => {
                error.print();
                code = ExitCode::FAILURE;
            }
        }
    }
    let width = |column: usize| rows.iter().filter_map(|row| row.get(column)).map(String::len).max();
    let [a, b, c, d] = [0, 1, 2, 3].map(|column| width(column).unwrap_or(0));
    for [node, claim, status, modified, path] in &rows {
        super::print(&format!("{node:a$}   {claim:b$}   {status:c$}   {modified:d$}   {path}\n"));
    }
    Ok(code)
}

async fn directories(client: &kube::Client, node: &str) -> Result<Vec<Directory>, CommandError> {
    let failed = || format!("failed to list the directories of node {node}");
    let request = http::Request::get(format!("{}?{}", directory::list_path(node), directory::WITH_KEPT))
        .body(Vec::new())
        .with_context(failed)?;
    let response = tokio::time::timeout(TIMEOUT, client.request_text(request)).await.with_context(failed)?;
    serde_json::from_str(&response.with_context(failed)?).with_context(failed)
}

fn row(node: &str, directory: &Directory, volumes: &[PersistentVolume]) -> [String; 5] {
    let held =
        volumes.iter().find(|held| directory.role == Role::Volume && directory.is_named_by(node, held));
    let bound =
        held.and_then(volume::claim_ref).and_then(|it| it.namespace.as_deref().zip(it.name.as_deref()));
    let claim = bound.or(directory.claim()).map(|(namespace, name)| format!("{namespace}/{name}"));
    let status = match (held, directory.role) {
        (Some(held), _) => {
            held.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or("Pending")
        }
        (None, Role::Volume) => "Unclaimed",
        (None, Role::Copy) => "Copy",
        (None, Role::Replaced) => "Replaced",
        (None, Role::Database) => "Database",
        (None, Role::Keys) => "Keys",
        (None, Role::Messages) => "Messages",
    };
    let modified = Timestamp::from_second(directory.modified).unwrap_or_default().to_string();
    [
        node.to_owned(),
        claim.unwrap_or_else(|| {
            if directory.role == Role::Volume { "<unknown>" } else { "<none>" }.to_owned()
        }),
        status.to_owned(),
        modified,
        directory.path.clone(),
    ]
}

//! `logs`: chooses pods and containers, and copies their logs to standard output.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use sampan_api::selector::LabelSelector;
use serde_json::Value;

use crate::args::LogsArgs;
use crate::discovery::Discovery;
use crate::error::{Error, Refusal};
use crate::print::{items, text};
use crate::query::{self, Query};
use crate::session::{JSON, Session};
use crate::{get, output};

const DEFAULT_CONTAINER: &str = "/metadata/annotations/kubectl.kubernetes.io~1default-container";
/// The lists of a pod's containers in the order of their starts, with the marks that their names get in messages.
const CONTAINERS: [(&str, &str); 3] = [
    ("/spec/initContainers", " (init)"),
    ("/spec/containers", ""),
    ("/spec/ephemeralContainers", " (ephem)"),
];
/// How long a workload may take to create its first pod.
const POD_TIMEOUT: Duration = Duration::from_secs(20);
/// Longer lines are written in parts, between which lines of other containers may appear.
const MAX_LINE: usize = 64 << 10;

pub(crate) async fn run(session: &Session, args: &LogsArgs) -> Result<(), Error> {
    let container = requested_container(args)?;
    let mut discovery = Discovery::default();
    let resource = discovery.by_name(session, "pods").await?.pop().unwrap_or_default();
    let all = Query::new(resource, session.namespace());
    let pods = match (&args.pod, args.selector.as_ref().filter(|selector| !selector.is_empty())) {
        (Some(name), None) => vec![Box::pin(named_pod(session, &mut discovery, &all, name)).await?],
        (None, Some(selector)) => list(session, &all, selector).await?,
        (Some(_), Some(_)) => return Err(Error::input("only a selector (-l) or a POD name is allowed")),
        (None, None) => {
            return Err(Error::input("POD or TYPE/NAME is a required argument for the logs command"));
        }
    };
    if pods.is_empty() {
        output::notice(&format!("No resources found in {} namespace.", session.namespace()));
    }
    let mut urls = Vec::new();
    for pod in &pods {
        let path = format!("{}/log", all.of_item(pod)?.path());
        if args.all_containers {
            urls.extend(containers(pod).into_iter().map(|name| url(&path, name, args)));
        } else {
            let (name, notice) = choose_container(pod, container)?;
            if let Some(notice) = notice {
                output::notice(&notice);
            }
            urls.push(url(&path, name, args));
        }
    }
    if args.follow {
        return futures::future::try_join_all(urls.iter().map(|url| copy(session, url))).await.map(drop);
    }
    for url in &urls {
        copy(session, url).await?;
    }
    Ok(())
}

/// Validates the arguments, and returns the container that they name.
fn requested_container(args: &LogsArgs) -> Result<Option<&str>, Error> {
    if args.tail.is_some_and(|lines| lines < -1) {
        return Err(Error::input("--tail must be greater than or equal to -1"));
    }
    if args.container.is_some() && args.inline_container.is_some() {
        return Err(Error::input("only one of -c or an inline [CONTAINER] arg is allowed"));
    }
    match args.container.as_deref().or(args.inline_container.as_deref()).filter(|name| !name.is_empty()) {
        Some(name) if args.all_containers => Err(Error::input(format!(
            "--all-containers=true should not be specified with container name {name}"
        ))),
        name => Ok(name),
    }
}

fn url(path: &str, container: &str, args: &LogsArgs) -> String {
    let flag = |is_set: bool| if is_set { "true" } else { "" };
    let tail = args.tail.unwrap_or(if args.pod.is_some() { -1 } else { 10 });
    let tail = if tail < 0 { String::new() } else { tail.to_string() };
    let since =
        args.since.filter(|seconds| *seconds > 0).map(|seconds| seconds.to_string()).unwrap_or_default();
    let parameters = [
        ("container", container),
        ("follow", flag(args.follow)),
        ("previous", flag(args.previous)),
        ("timestamps", flag(args.timestamps)),
        ("tailLines", tail.as_str()),
        ("sinceSeconds", since.as_str()),
    ];
    query::with_parameters(path, &parameters)
}

async fn copy(session: &Session, url: &str) -> Result<(), Error> {
    let mut log = match session.stream(url, "application/json, */*").await {
        Ok(log) => log,
        Err(error) => return session.report(error),
    };
    while let Some(lines) = log.read(MAX_LINE).await? {
        output::write(&lines)?;
    }
    Ok(())
}

async fn list(session: &Session, all: &Query, selector: &str) -> Result<Vec<Value>, Error> {
    let query = Query { labels: selector.to_owned(), ..all.clone() };
    Ok(get::objects(&query, query.fetch(session, JSON).await?))
}

/// The pod `NAME`, or one pod of `TYPE/NAME`.
async fn named_pod(
    session: &Session,
    discovery: &mut Discovery,
    all: &Query,
    word: &str,
) -> Result<Value, Error> {
    let words =
        if word.contains('/') { vec![word.to_owned()] } else { vec!["pods".to_owned(), word.to_owned()] };
    let (resource_type, name) = query::parse(&words)?.pop().unwrap_or_default();
    let resource = discovery.by_name(session, &resource_type).await?.into_iter().next().unwrap_or_default();
    let query = Query { name, ..Query::new(resource, session.namespace()) };
    let object = query.fetch(session, JSON).await.map_err(|error| match &error {
        Error::Refused(Refusal { status, .. }) if error.is_not_found() => Error::input(format!(
            "error from server (NotFound): {} in namespace {:?}",
            text(status, "/message"),
            session.namespace()
        )),
        _ => error,
    })?;
    if query.resource == all.resource {
        return Ok(object);
    }
    let selector = pod_selector(&object).ok_or_else(|| {
        Error::input(format!("cannot get the logs from {word}: it has no selector for pods"))
    })?;
    let deadline = Instant::now() + POD_TIMEOUT;
    loop {
        let pods = list(session, all, &selector).await?;
        if let Some(pod) = best_pod(&pods) {
            if pods.len() > 1 {
                output::notice(&format!(
                    "Found {} pods, using pod/{}",
                    pods.len(),
                    text(pod, "/metadata/name")
                ));
            }
            return Ok(pod.clone());
        }
        if Instant::now() >= deadline {
            return Err(Error::input(format!("timed out waiting for a pod of {word}")));
        }
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
}

/// The selector of a workload or a Service.
fn pod_selector(object: &Value) -> Option<String> {
    let selector = object.pointer("/spec/selector")?;
    let selector = if text(object, "/apiVersion") == "v1" {
        let labels = selector.as_object()?.iter();
        LabelSelector::from_set(labels.filter_map(|(key, value)| Some((key.as_str(), value.as_str()?))))
    } else {
        LabelSelector::from_json(Some(selector)).ok()?
    };
    Some(selector.to_string()).filter(|selector| !selector.is_empty())
}

/// The pod that is most likely to have a log: scheduled, running, ready for longest, restarted most often, oldest.
fn best_pod(pods: &[Value]) -> Option<&Value> {
    pods.iter().min_by_key(|&pod| {
        let ready = items(pod, "/status/conditions")
            .iter()
            .find(|condition| text(condition, "/type") == "Ready" && text(condition, "/status") == "True");
        let statuses = items(pod, "/status/containerStatuses").iter();
        (
            text(pod, "/spec/nodeName").is_empty(),
            matches!(text(pod, "/status/phase"), "Pending" | "Unknown"),
            ready.is_none(),
            ready.map(|condition| text(condition, "/lastTransitionTime")),
            Reverse(statuses.filter_map(|status| status.get("restartCount")?.as_u64()).max()),
            text(pod, "/metadata/creationTimestamp"),
        )
    })
}

fn containers(pod: &Value) -> Vec<&str> {
    CONTAINERS
        .iter()
        .flat_map(|(list, _)| items(pod, list))
        .map(|container| text(container, "/name"))
        .collect()
}

/// The requested or the default container, and a notice if there was a choice.
fn choose_container<'a>(
    pod: &'a Value,
    requested: Option<&'a str>,
) -> Result<(&'a str, Option<String>), Error> {
    let names = containers(pod);
    let [init, regular, ephemeral] = CONTAINERS;
    let mut marked = Vec::new();
    for (list, mark) in [regular, ephemeral, init] {
        marked.extend(items(pod, list).iter().map(|container| format!("{}{mark}", text(container, "/name"))));
    }
    let (marked, annotated) = (marked.join(", "), text(pod, DEFAULT_CONTAINER));
    match requested {
        Some(name) if names.contains(&name) => Ok((name, None)),
        Some(name) => Err(Error::input(format!(
            "container {name} is not valid for pod {} out of: {marked}",
            text(pod, "/metadata/name")
        ))),
        None if names.contains(&annotated) => Ok((annotated, None)),
        None => {
            let first = text(pod, "/spec/containers/0/name");
            Ok((first, (names.len() > 1).then(|| format!("Defaulted container {first:?} out of: {marked}"))))
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_default_container_is_the_annotated_one_or_the_first() {
        let mut pod = json!({
            "metadata": {"name": "p"},
            "spec": {"initContainers": [{"name": "i"}], "containers": [{"name": "a"}, {"name": "b"}]},
        });
        let notice = "Defaulted container \"a\" out of: a, b, i (init)".to_owned();
        assert_eq!(choose_container(&pod, None).unwrap(), ("a", Some(notice)));
        assert_eq!(choose_container(&pod, Some("i")).unwrap(), ("i", None));
        assert!(choose_container(&pod, Some("z")).is_err());
        pod["metadata"]["annotations"] = json!({"kubectl.kubernetes.io/default-container": "b"});
        assert_eq!(choose_container(&pod, None).unwrap(), ("b", None));
        assert_eq!(containers(&pod), ["i", "a", "b"]);
    }

    #[test]
    fn a_ready_pod_is_preferred() {
        let pod = |phase: &str, ready: &str| {
            let conditions = json!([{"type": "Ready", "status": ready}]);
            json!({"spec": {"nodeName": "n"}, "status": {"phase": phase, "conditions": conditions}})
        };
        let pods = [pod("Pending", "False"), pod("Running", "False"), pod("Running", "True")];
        assert_eq!(best_pod(&pods), Some(&pods[2]));
        assert_eq!(best_pod(&pods[..2]), Some(&pods[1]));
    }

    #[test]
    fn workloads_and_services_select_pods() {
        let of = |version: &str, selector: Value| {
            pod_selector(&json!({"apiVersion": version, "spec": {"selector": selector}}))
        };
        assert_eq!(of("v1", json!({"app": "a"})).as_deref(), Some("app=a"));
        assert_eq!(of("apps/v1", json!({"matchLabels": {"app": "a"}})).as_deref(), Some("app=a"));
        assert_eq!(of("v1", json!({})), None);
    }
}

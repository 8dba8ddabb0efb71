//! Creates and stops a pod's sandbox and allocates its addresses.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Pod;
use sampan_client::EventType;
use sampan_cri::{LinuxSandbox, RuntimeError, SandboxConfig, SandboxId};

use super::runtime_class;
use crate::context::Context;
use crate::pod::spec;
use crate::pod::state::SandboxFacts;

/// Creates the sandbox. `None`: it failed, and an event says why.
pub async fn create(context: &Context, pod: &Pod, attempt: u32) -> Option<SandboxFacts> {
    match try_create(context, pod, attempt).await {
        Ok(facts) => Some(facts),
        Err(why) => {
            let message = format!("Failed to create pod sandbox: {why}");
            context.record_event(pod, None, EventType::Warning, "FailedCreatePodSandBox", message);
            None
        }
    }
}

async fn try_create(context: &Context, pod: &Pod, attempt: u32) -> Result<SandboxFacts, String> {
    let handler = runtime_class::handler(context, pod).await?.unwrap_or_default();
    let network = &context.config.network;
    let host_network = spec::host_network(pod);
    let addresses = if host_network {
        network.node_addresses()
    } else {
        let former = context.former_addresses.lock().remove(spec::uid(pod));
        match former {
            // These addresses were reserved for the pod when the agent started.
            Some(former) => former,
            None => network.allocate().map_err(|error| error.to_string())?,
        }
    };
    let address = *addresses.first().ok_or("the pod has no address")?;
    if let Some(policies) = context.config.policies.as_ref().filter(|_| !host_network) {
        policies.pod_starts(pod, &addresses).await;
    }
    let config = SandboxConfig {
        pod: spec::reference(pod),
        attempt,
        hostname: if host_network { context.config.node_name.clone() } else { spec::hostname(pod) },
        addresses: addresses.clone(),
        host_network,
        log_directory: context.paths.pod_logs(pod),
        host_aliases: host_aliases(pod),
        dns: context.config.dns.of_pod(pod, address),
        linux: LinuxSandbox { handler, ..super::linux::sandbox(pod) },
    };
    match context.config.runtime.run_sandbox(config).await {
        Ok(id) => Ok(SandboxFacts { id, attempt, addresses }),
        Err(error) => {
            release(context, pod, &addresses);
            Err(super::start::explain(&error))
        }
    }
}

fn host_aliases(pod: &Pod) -> Vec<(IpAddr, Vec<String>)> {
    let aliases = spec::spec(pod).and_then(|spec| spec.host_aliases.as_ref());
    aliases
        .into_iter()
        .flatten()
        .filter_map(|alias| Some((alias.ip.parse().ok()?, alias.hostnames.clone().unwrap_or_default())))
        .collect()
}

/// Stops the sandbox and releases its addresses.
pub async fn stop(context: &Context, pod: &Pod, facts: &SandboxFacts) {
    if let Err(error) = context.config.runtime.stop_sandbox(&facts.id).await
        && !matches!(error, RuntimeError::NotFound { .. })
    {
        tracing::warn!(
            sandbox = facts.id.0,
            error = super::start::explain(&error),
            "a sandbox was not stopped"
        );
    }
    release(context, pod, &facts.addresses);
}

fn release(context: &Context, pod: &Pod, addresses: &[IpAddr]) {
    if spec::host_network(pod) {
        return;
    }
    if let Some(policies) = &context.config.policies {
        policies.pod_ended(spec::uid(pod));
    }
    context.config.network.release(addresses);
}

/// Removes a sandbox of an earlier run.
pub async fn remove(context: &Context, id: &SandboxId) {
    let runtime = &context.config.runtime;
    let gone = |error: &RuntimeError| matches!(error, RuntimeError::NotFound { .. });
    for result in [runtime.stop_sandbox(id).await, runtime.remove_sandbox(id).await] {
        if let Err(error) = result
            && !gone(&error)
        {
            tracing::warn!(
                sandbox = id.0,
                error = super::start::explain(&error),
                "a sandbox was not removed"
            );
        }
    }
}

//! Runs lifecycle hooks: `postStart` right after a container's start, `preStop` before its end.

use std::time::Duration;

use k8s_openapi::api::core::v1::LifecycleHandler;

use super::probe::{self, Get, Target, UserAgent};
use super::start::explain;
use crate::context::Context;

/// Runs a hook for at most `limit`. The error says why it failed.
pub(super) async fn run(
    context: &Context,
    target: Target<'_>,
    hook: &LifecycleHandler,
    limit: Duration,
) -> Result<(), String> {
    let done = async {
        if let Some(sleep) = &hook.sleep {
            tokio::time::sleep(Duration::from_secs(u64::try_from(sleep.seconds).unwrap_or(0))).await;
            Ok(())
        } else if let Some(action) = &hook.http_get {
            let address = target.address.ok_or("the pod has no IP address")?;
            let url = probe::url(action, target.container, address)?;
            // Any HTTP response counts as success.
            probe::get(Get { url, action, user_agent: UserAgent::Lifecycle, context }).await.map(drop)
        } else if let Some(action) = &hook.exec {
            let command = action.command.clone().unwrap_or_default();
            match context.config.runtime.exec_sync(target.id, command, limit).await {
                Ok(ended) if ended.code == 0 => Ok(()),
                Ok(ended) => Err(format!("the command ended with exit code {}", ended.code)),
                Err(error) => Err(explain(&error)),
            }
        } else {
            Err("the hook has no supported action".to_owned())
        }
    };
    tokio::time::timeout(limit, done).await.unwrap_or_else(|_| Err("the hook timed out".to_owned()))
}

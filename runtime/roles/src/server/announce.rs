//! Prints how to use the cluster when the server is ready.

use sampan_join::JoinService;

use super::extension::Extension;
use sampan_base::error::{CommandError, WithContext};
use sampan_base::output;
use sampan_config::settings::Settings;
use sampan_process::supervisor::Supervisor;

/// Reports that the server is ready and, at the cluster's first start, prints how other machines join.
pub(super) async fn ready(
    settings: &Settings,
    supervisor: &Supervisor,
    extension: Option<&dyn Extension>,
    url: &str,
    join: Option<&JoinService>,
) -> Result<(), CommandError> {
    tracing::info!(url, kubeconfig = %settings.kubeconfig.display(), "ready");
    supervisor.ready();
    if !supervisor.owns_process() {
        return Ok(());
    }
    if let Some(extension) = extension {
        extension.announce(settings, url).await?;
    }
    match join.filter(|_| settings.replication.is_some_and(|replication| replication.cluster_init)) {
        Some(join) => how_to_join(settings, url, join).await,
        None => Ok(()),
    }
}

async fn how_to_join(settings: &Settings, url: &str, join: &JoinService) -> Result<(), CommandError> {
    let made = super::waiting::with_quorum(|| join.first_tokens())
        .await
        .with_context(|| "failed to create join tokens".to_owned())?;
    // The tokens are printed only at the cluster's first start; 'sampan token create' creates others.
    let Some([server, agent]) = made else { return Ok(()) };
    let port = url.rsplit_once(':').map_or("6443", |(_, port)| port);
    let address = std::net::SocketAddr::new(super::names::advertised(settings), port.parse().unwrap_or(6443));
    output::print(&format!(
        "Other machines join with these, within a day ('sampan token create' makes new ones):\n\n  \
         sampan server --server https://{address} --token {}\n  \
         sampan agent --server https://{address} --token {}\n",
        server.token, agent.token
    ));
    Ok(())
}

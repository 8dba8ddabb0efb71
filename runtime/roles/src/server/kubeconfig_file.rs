//! The administrator's kubeconfig, written when the API is ready, and again with each new certificate.

use sampan_base::data_dir::SERVER_FILE;
use sampan_base::error::{CommandError, WithContext};
use sampan_base::text_file::{refresh, replace};
use sampan_config::settings::Settings;

/// Writes the kubeconfig, and the API's URL for `sampan kubeconfig`.
pub(crate) fn write(settings: &Settings, url: &str, text: &str) -> Result<(), CommandError> {
    // Scripts wait for the kubeconfig and then run commands that need the URL, so that comes first.
    let url_file = settings.node.data_dir.join(SERVER_FILE);
    refresh(&url_file, url, 0o600).with_context(|| format!("{} cannot be written", url_file.display()))?;
    let path = &settings.kubeconfig;
    let cannot = || {
        format!(
            "the kubeconfig {} cannot be written; name another file with --write-kubeconfig",
            path.display()
        )
    };
    if let Some(directory) = path.parent() {
        std::fs::create_dir_all(directory).with_context(cannot)?;
    }
    refresh(path, text, settings.kubeconfig_mode).with_context(cannot)
}

/// Rewrites the kubeconfig whenever the administrator's certificate is renewed, or replaced after its revocation.
pub(crate) fn keep_current(settings: &Settings, url: &str, pki: &sampan_pki::Pki) {
    let (path, mode, url) = (settings.kubeconfig.clone(), settings.kubeconfig_mode, url.to_owned());
    pki.publish_admin(move |pki| {
        if let Err(error) = replace(&path, &pki.admin_kubeconfig(&url), mode) {
            tracing::error!(%error, path = %path.display(), "failed to rewrite the kubeconfig; 'sampan kubeconfig' prints the new one");
        }
    });
}

//! Tries whether the administrator can reach this server: it connects as a client with the kubeconfig would, for `sampan
//! health` at once, and for `/readyz` and the watchdog once a minute. It also repairs the administrator's files.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use parking_lot::Mutex;
use sampan_base::text_file;
use sampan_config::settings::Settings;
use sampan_join::AdminClient;
use sampan_pki::Pki;
use sampan_process::components::Components;
use sampan_process::health::{Health, WarningSource};
use sampan_util::error::chain;
use sampan_util::{bounded, kept};

use super::STOP_TIMEOUT;

const INTERVAL: Duration = Duration::from_secs(60);
/// The pause after a failure.
const RETRY: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(4);
/// After so many failures in a row `/readyz` fails, and after so many the watchdog is no longer fed. One may be overload.
const UNREADY_AFTER: u32 = 2;
const RESTART_AFTER: u32 = 12;

/// The results of the periodic attempts. Clones share them.
#[derive(Clone, Default)]
pub(super) struct AdminAccess(Arc<Mutex<Attempts>>);

#[derive(Default)]
struct Attempts {
    has_succeeded: bool,
    /// The failures since the last success, and the last one's message.
    failures: u32,
    why: String,
}

/// What an attempt needs.
struct Probe {
    pki: Arc<Pki>,
    url: String,
    file: PathBuf,
    mode: u32,
}

impl AdminAccess {
    /// The check of `/readyz`.
    pub(super) fn health_check(&self) -> sampan_apiserver::HealthCheck {
        let attempts = Arc::clone(&self.0);
        let passes = Arc::new(move || attempts.lock().failures < UNREADY_AFTER);
        sampan_apiserver::HealthCheck { name: "admin-access", passes }
    }

    /// Begins the attempts, once the kubeconfig is written.
    pub(super) fn start(
        &self,
        components: &mut Components,
        settings: &Settings,
        health: &Health,
        pki: &Arc<Pki>,
        url: &str,
    ) {
        let (file, mode) = (settings.kubeconfig.clone(), settings.kubeconfig_mode);
        let probe = Arc::new(Probe { pki: Arc::clone(pki), url: url.to_owned(), file, mode });
        let problem: Arc<WarningSource> = Arc::new(move || Arc::clone(&probe).run().boxed());
        health.set_admin_access(&problem);

        let attempts = Arc::clone(&self.0);
        health.liveness().watch_condition("the administrator's access", move || {
            let attempts = attempts.lock();
            // What has never worked in this process, as behind a firewall, would only cause one restart after another.
            (attempts.has_succeeded && attempts.failures >= RESTART_AFTER).then(|| attempts.why.clone())
        });
        let access = self.clone();
        components.start("the administrator's access", STOP_TIMEOUT, |shutdown| async move {
            shutdown.run_until_cancelled(access.repeat(&*problem)).await;
        });
    }

    async fn repeat(&self, problem: &WarningSource) {
        loop {
            let pause = self.record(problem().await);
            tokio::time::sleep(pause).await;
        }
    }

    /// Returns the pause before the next attempt.
    fn record(&self, problem: Option<String>) -> Duration {
        let mut attempts = self.0.lock();
        let Some(why) = problem else {
            *attempts = Attempts { has_succeeded: true, ..Attempts::default() };
            return INTERVAL;
        };
        attempts.failures = attempts.failures.saturating_add(1);
        if attempts.failures == UNREADY_AFTER {
            tracing::error!("{why}");
        }
        attempts.why = why;
        RETRY
    }
}

impl Probe {
    /// Returns why the administrator cannot connect, if that is so.
    async fn run(self: Arc<Self>) -> Option<String> {
        let probe = Arc::clone(&self);
        let repaired = tokio::task::spawn_blocking(move || probe.repair_files()).await;
        let why = match repaired.unwrap_or_else(|error| Err(error.to_string())) {
            Ok(kubeconfig) => Box::pin(connect(&kubeconfig)).await.err()?,
            Err(why) => why,
        };
        Some(format!("a client with {} cannot connect: {why}", self.file.display()))
    }

    /// Returns the kubeconfig as this server writes it.
    fn repair_files(&self) -> Result<String, String> {
        if let Err(error) = self.pki.repair_admin_files() {
            tracing::debug!(error = chain(&error), "failed to write the administrator's certificate again");
        }
        let expected = self.pki.admin_kubeconfig(&self.url);
        let why = match bounded::read_small(&self.file) {
            Ok(found) if is_damaged(&String::from_utf8_lossy(&found), &expected) => {
                "it is not as it was written".to_owned()
            }
            Ok(_) => return Ok(expected),
            // Users may move the file to where they need it.
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {
                return Ok(expected);
            }
            Err(error) if kept::is_media_error(&error) => error.to_string(),
            Err(error) => return Err(error.to_string()),
        };
        text_file::replace(&self.file, &expected, self.mode)
            .map_err(|error| format!("the file is damaged ({why}), and cannot be written: {error}"))?;
        tracing::warn!("{} is damaged ({why}): it is written again", self.file.display());
        Ok(expected)
    }
}

async fn connect(kubeconfig: &str) -> Result<(), String> {
    let client = AdminClient::from_kubeconfig(kubeconfig).map_err(|error| chain(&error))?;
    match tokio::time::timeout(TIMEOUT, client.ping()).await {
        Ok(pinged) => pinged.map_err(|error| chain(&error)),
        Err(_) => Err("the API does not respond".to_owned()),
    }
}

/// Tells damage from what a user or a tool has written on purpose, such as another address or another cluster's
/// credentials. Damage leaves bytes that are no text, cuts the file short, or changes a few of its bytes.
fn is_damaged(found: &str, expected: &str) -> bool {
    const MAX_CHANGED_BYTES: usize = 8;
    if found.contains(['\0', char::REPLACEMENT_CHARACTER]) {
        return true;
    }
    if found.len() != expected.len() {
        return expected.starts_with(found);
    }
    let mut changed = 0;
    for (found, expected) in found.lines().zip(expected.lines()) {
        let differences = found.bytes().zip(expected.bytes()).map(|(found, expected)| found ^ expected);
        let bits: u32 = differences.clone().map(u8::count_ones).sum();
        // Another address is an edit, unless it differs in a single bit.
        if bits == 1 || !expected.starts_with("    server: ") {
            changed += differences.filter(|difference| *difference != 0).count();
        }
    }
    (1..=MAX_CHANGED_BYTES).contains(&changed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edited_kubeconfig_stays_and_a_damaged_one_does_not() {
        let pki = Pki::in_memory(sampan_pki::ServingNames::new([], [])).unwrap();
        let expected = pki.admin_kubeconfig("https://127.0.0.1:6443");
        let edits = [
            ("127.0.0.1", "10.10.0.1"),
            ("    cluster: sampan\n", "    cluster: sampan\n    namespace: shop\n"),
        ];
        for (old, new) in edits {
            assert!(!is_damaged(&expected.replace(old, new), &expected), "{new}");
        }
        for (old, new) in [
            ("https", "httpq"),
            ("-data: LS0t", "-data: LS1t"),
            ("client-key", "client-kex"),
            ("current-context: sampan\n", ""),
        ] {
            assert!(is_damaged(&expected.replace(old, new), &expected), "{new}");
        }
        assert!(!is_damaged(&expected, &expected));
        let other = Pki::in_memory(sampan_pki::ServingNames::new([], [])).unwrap();
        assert!(!is_damaged(&other.admin_kubeconfig("https://127.0.0.1:6443"), &expected));
    }

    #[test]
    fn readiness_ends_with_the_second_failure_and_returns_with_a_success() {
        let access = AdminAccess::default();
        let passes_after = |problem: Option<&str>| {
            access.record(problem.map(str::to_owned));
            (access.health_check().passes)()
        };
        assert_eq!([Some("a"), Some("b"), None, Some("c")].map(passes_after), [true, false, true, true]);
    }
}

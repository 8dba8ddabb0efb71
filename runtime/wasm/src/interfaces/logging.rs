//! `wasi:logging`: lines on the guest's standard error, from the level that the configuration's `LOG_LEVEL` names.

use std::sync::Arc;
use std::time::{Duration, Instant};

use wasmtime_wasi::cli::WasiCliView as _;
use wasmtime_wasi::p2::bindings::cli::stderr::Host as _;

use self::bindings::wasi::logging::logging::{self, Level};
use crate::container::{Container, Launch, config};
use crate::guest::{Guest, HostState};

/// The types and traits that wasmtime generates.
#[allow(unreachable_pub, dead_code, reason = "generated code")]
pub(super) mod bindings {
    wasmtime::component::bindgen!({
        path: "../../sdk/wit",
        interfaces: "import wasi:logging/logging@0.1.0-draft;",
        imports: { default: async | trappable },
    });
}

/// The names of the levels, in their order.
const NAMES: [&str; 7] = ["TRACE", "DEBUG", "INFO", "WARN", "ERROR", "CRITICAL", "OFF"];
/// How long `LOG_LEVEL` is cached.
const MAX_AGE: Duration = Duration::from_secs(1);

/// The lowest level that a container writes.
async fn threshold(container: &Container, host: Option<&HostState>, launch: &Arc<Launch>) -> usize {
    let cache = host.map(|host| &host.log_level);
    let cached = cache.and_then(|cache| *cache.lock());
    if let Some((level, read_at)) = cached
        && read_at.elapsed() < MAX_AGE
    {
        return level;
    }
    let name = config::setting(launch, "LOG_LEVEL").await.ok().flatten();
    let name = name.as_deref().unwrap_or("info").trim().to_ascii_uppercase().replace("WARNING", "WARN");
    let known = NAMES.iter().position(|known| *known == name);
    let level = known.unwrap_or(Level::Info as usize);
    // The warning is not repeated each time that the cache expires.
    if known.is_none() && cached.is_none_or(|(before, _)| before != level) {
        container.log.line(&format!("warning: LOG_LEVEL is not one of {}; using INFO", NAMES.join(", ")));
    }
    if let Some(cache) = cache {
        *cache.lock() = Some((level, Instant::now()));
    }
    level
}

impl logging::Host for Guest {
    async fn log(&mut self, level: Level, context: String, message: String) -> wasmtime::Result<()> {
        if (level as usize) < threshold(self.container(), self.host.as_deref(), &self.launch).await {
            return Ok(());
        }
        let name = NAMES.get(level as usize).copied().unwrap_or_default();
        let colon = if context.is_empty() { "" } else { ": " };
        let line = format!("{name} {context}{colon}{}\n", message.trim_end());
        let stderr = self.cli().get_stderr()?;
        // The interface cannot report that the stream is closed.
        let _ = self.table().delete(stderr)?.blocking_write_and_flush(line.into()).await;
        Ok(())
    }
}

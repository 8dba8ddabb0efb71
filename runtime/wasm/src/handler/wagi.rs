//! Spin's WAGI executor: runs a command for each request, with the request in its environment and on its standard input,
//! and the response on its standard output.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;
use http::request::Parts;
use http::{Request, Response, StatusCode};
use wasmtime_wasi::I32Exit;
use wasmtime_wasi::p2::pipe::{MemoryInputPipe, MemoryOutputPipe};
use wasmtime_wasi_http::WasiBody;

use super::bodies::{self, full};
use super::cgi;
use super::pool::{Failure, Pool, priority};
use super::routes::RouteMatch;
use crate::account::{CpuMetered, is_overload};
use crate::guest::instance;
use crate::guest::program::RunMode;

/// A command that serves a route.
pub(super) struct Wagi {
    pool: Arc<Pool>,
    argv: String,
}

impl Wagi {
    pub(super) fn new(pool: Arc<Pool>, argv: String) -> Self {
        Self { pool, argv }
    }

    /// Runs the command for a request. Dropping the future ends it.
    pub(super) async fn call(
        &self,
        request: Request<WasiBody>,
        matched: &RouteMatch,
        client: SocketAddr,
    ) -> Result<Response<WasiBody>, Failure> {
        let pool = &self.pool;
        let has_instance = AtomicBool::new(false);
        let limit = bodies::limit(&pool.container);
        let (head, body) = request.into_parts();
        if !cgi::fits_variables(&head) {
            return Ok(bodies::plain(
                StatusCode::BAD_REQUEST,
                "the path or a header is not UTF-8, or has a NUL byte\n",
            ));
        }
        let exchange = async {
            let Some((body, _room)) = pool.bodies.read(body, limit).await else { return Ok(None) };
            let run = self.run(&head, matched, client, body, limit, &has_instance);
            CpuMetered::with_priority(run, &pool.container.account, priority(&head.extensions))
                .await
                .map(Some)
        };
        let output = match tokio::time::timeout(pool.settings.request_timeout, exchange).await {
            Ok(Ok(Some(output))) => output,
            Ok(Ok(None)) => return Ok(bodies::too_large()),
            Ok(Err(error)) => {
                pool.failed(&error, []);
                return Err(if is_overload(&error) { pool.busy() } else { Failure::Failed });
            }
            Err(_) if has_instance.load(Relaxed) => return Err(Failure::TimedOut),
            Err(_) => return Err(pool.busy()),
        };
        let (status, headers, body) = cgi::parse_response(&output).map_err(|why| {
            pool.container.log.line(&format!("error: invalid output of a WAGI command: {why}"));
            Failure::Failed
        })?;
        let mut response = full(status, body);
        *response.headers_mut() = headers;
        Ok(response)
    }

    /// Returns the command's output.
    async fn run(
        &self,
        head: &Parts,
        matched: &RouteMatch,
        client: SocketAddr,
        body: Bytes,
        limit: usize,
        has_instance: &AtomicBool,
    ) -> wasmtime::Result<Bytes> {
        let component = &self.pool.component;
        let own = component.launch().await?;
        let account = component.wait_for_room(&own, priority(&head.extensions)).await?;
        has_instance.store(true, Relaxed);
        let launch = own.of_request(
            cgi::arguments(&self.argv, &head.uri),
            cgi::environment(head, matched, client, body.len()),
        );
        let launch = Arc::new(launch);
        let output = MemoryOutputPipe::new(limit);
        let mut start = component.start(&launch, account);
        start.streams.stdin = Arc::new(MemoryInputPipe::new(body));
        start.streams.stdout = Arc::new(output.clone());
        let RunMode::Command(pre) = &component.program.fastest().run else {
            wasmtime::bail!("the component is not a command");
        };
        let ended = instance::execute(pre, start).await;
        let output = output.contents();
        if output.len() >= limit {
            wasmtime::bail!("the command's output is larger than {limit} bytes");
        }
        match ended {
            // A command that reports an error in its response often exits with a code.
            Err(error) if !error.is::<I32Exit>() || output.is_empty() => Err(error),
            _ => Ok(output),
        }
    }
}

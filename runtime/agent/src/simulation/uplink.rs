//! A site's link to the server. When it fails, requests hang, and the node notices only after a while.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt as _;
use http::{Request, Response};
use http_body_util::Full;
use sampan_apiserver::{Body, LocalService};
use sampan_transport::KeyId;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::link::{Connected, LinkState};
use crate::offline::Remote;

/// The time of a message in one direction.
const DELAY: Duration = Duration::from_millis(150);
/// A connection outlasts shorter outages.
const IDLE_TIMEOUT: Duration = Duration::from_secs(45);

/// One node's connection over a link.
#[derive(Clone)]
pub(super) struct Uplink {
    server: LocalService,
    is_up: watch::Receiver<bool>,
    pub(super) state: Arc<watch::Sender<LinkState>>,
}

impl Uplink {
    pub(super) fn new(server: LocalService, is_up: watch::Receiver<bool>) -> Self {
        Self { server, is_up, state: Arc::default() }
    }

    /// Connects and disconnects, for ever.
    pub(super) async fn run(mut self) {
        loop {
            self.is_up.wait_for(|is_up| *is_up).await.unwrap();
            sleep(DELAY * 4).await;
            self.state.send_modify(|state| {
                let remote = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
                let since = jiff::Timestamp::now();
                state.connected = Some(Connected {
                    server: "a".into(),
                    version: String::new(),
                    key: KeyId([0; 32]),
                    remote,
                    quic: true,
                    since,
                });
                state.generation += 1;
            });
            loop {
                self.is_up.wait_for(|is_up| !*is_up).await.unwrap();
                if timeout(IDLE_TIMEOUT, self.is_up.wait_for(|is_up| *is_up)).await.is_err() {
                    break;
                }
            }
            self.state.send_modify(|state| state.connected = None);
        }
    }

    /// Carries one message of a connection; false if that ends first.
    async fn carry(mut self, generation: u64) -> bool {
        sleep(DELAY).await;
        let ended = self.clone().ended(generation);
        tokio::select! {
            biased;
            () = ended => false,
            _ = self.is_up.wait_for(|is_up| *is_up) => true,
        }
    }

    async fn ended(self, generation: u64) {
        let has_ended = |state: &LinkState| state.connected.is_none() || state.generation != generation;
        self.state.subscribe().wait_for(has_ended).await.ok();
    }
}

#[async_trait]
impl Remote for Uplink {
    async fn request(
        &self,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Body>, Box<dyn std::error::Error + Send + Sync>> {
        let generation = self.state.borrow().generation;
        if !self.clone().carry(generation).await {
            return Err("the request is lost".into());
        }
        let is_watch = request.uri().query().is_some_and(|query| query.contains("watch=true"));
        let response = tower::Service::call(&mut self.server.clone(), request).await?;
        if !self.clone().carry(generation).await {
            return Err("the response is lost".into());
        }
        if !is_watch {
            return Ok(response);
        }
        let (link, ended) = (self.clone(), self.clone().ended(generation));
        Ok(response.map(|body| {
            let late = body.into_data_stream().then(move |chunk| {
                let carried = link.clone().carry(generation);
                async move { if carried.await { chunk } else { Err(axum::Error::new("the event is lost")) } }
            });
            Body::from_stream(late.take_until(ended))
        }))
    }

    fn is_distant(&self) -> bool {
        true
    }

    fn resumes_lists(&self) -> bool {
        true
    }
}

//! Requests to the certificate authority and to the webhook, through the machine's proxy if it has one.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::{HOST, USER_AGENT};
use http::{HeaderValue, Request, Response, Uri};
use instant_acme::{BodyWrapper, BytesResponse, HttpClient};
use sampan_http::connect::{Connector, Origin};
use sampan_http::tls::{self, Authorities};
use sampan_http::{Body, body};

use crate::error::{AcmeError, BoxError};
use crate::settings::{Settings, invalid};

const TIMEOUT: Duration = Duration::from_secs(60);
const MAX_RESPONSE_BYTES: u64 = 256 << 10;

#[derive(Clone)]
pub(crate) struct Http(Connector);

impl Http {
    pub(crate) fn new(settings: &Settings) -> Result<Self, AcmeError> {
        let mut authorities = Authorities::of_machine();
        if let Some(pem) = &settings.authorities {
            authorities.add_pem(pem.as_bytes()).map_err(|error| invalid("ca.crt", error))?;
        }
        let tls = tls::client_config(authorities.into(), None).map_err(|error| invalid("ca.crt", error))?;
        Ok(Self(Connector::new(tls, TIMEOUT)))
    }

    pub(crate) async fn send(&self, request: Request<Body>) -> Result<Response<Bytes>, AcmeError> {
        let url = request.uri().to_string();
        let exchanged = tokio::time::timeout(TIMEOUT, self.exchange(request)).await;
        exchanged.map_err(BoxError::from).flatten().map_err(|source| AcmeError::Request { url, source })
    }

    async fn exchange(&self, mut request: Request<Body>) -> Result<Response<Bytes>, BoxError> {
        let origin = Origin::of(request.uri()).ok_or("it is no URL of HTTP or HTTPS")?;
        *request.uri_mut() = request.uri().path_and_query().cloned().map(Uri::from).unwrap_or_default();
        request.headers_mut().insert(HOST, origin.authority().parse()?);
        request.headers_mut().insert(USER_AGENT, HeaderValue::from_static("sampan"));
        let (mut sender, driver) = sampan_http::client::http1(self.0.connect(&origin).await?).await?;
        // The connection ends when the sender is dropped.
        sampan_util::spawn(async move { drop(driver.await) });
        let (head, content) = sender.send_request(request).await?.into_parts();
        Ok(Response::from_parts(head, sampan_util::bounded::collect(content, MAX_RESPONSE_BYTES).await?))
    }
}

impl HttpClient for Http {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, instant_acme::Error>> {
        let http = self.clone();
        Box::pin(async move {
            let response = http.send(request.map(body)).await;
            // The library's error hides its source.
            let failed = |error| instant_acme::Error::Other(sampan_util::error::chain(&error).into());
            let (parts, content) = response.map_err(failed)?.into_parts();
            Ok(BytesResponse { parts, body: Box::new(content) })
        })
    }
}

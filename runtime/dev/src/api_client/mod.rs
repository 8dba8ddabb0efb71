//! Clients of the Kubernetes API from kubeconfigs, with client-go's rules for files and proxies. Which kubeconfig a
//! command uses is decided in [`crate::clusters::select`].

mod kubeconfig;
mod proxy;

use std::io;

use hyper::body::Incoming;
use hyper_rustls::{FixedServerNameResolver, HttpsConnectorBuilder};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use kube::client::ConfigExt as _;
use kube::client::retry::RetryPolicy;
use sampan_http::connect::tcp;
use sampan_http::tls::{self, Authorities};
use tower::retry::RetryLayer;
use tower::timeout::Timeout;
use tower::util::BoxCloneService;
use tower::{BoxError, ServiceBuilder, ServiceExt as _};

use self::proxy::{Proxy, TIMEOUT};
pub use kubeconfig::{Context, Kubeconfig};
pub(crate) use kubeconfig::{certificates, listed_files, user_file};
use sampan_base::error::{CommandError, WithContext};

/// Whether a client repeats requests that the server has refused for the moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// Each refusal is an error.
    Never,
    /// With kube's policy.
    WhenBusy,
}

/// How a client reaches its server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// The server runs on this machine, so no proxy applies, whichever address it has.
    Local,
    /// As the context's `proxy-url` or the proxy variables say.
    Configured,
}

/// A client for a context. Must be called inside a tokio runtime.
pub fn connect(context: &Context, route: Route, retry: Retry) -> Result<kube::Client, CommandError> {
    let unusable = || format!("{context} cannot be used");
    let config = context.config().with_context(unusable)?;
    let proxy = proxy_for(context, route)?;
    let service = service(proxy, context, route, &config).with_context(unusable)?;
    let retries = (retry == Retry::WhenBusy).then(|| RetryLayer::new(RetryPolicy::server_retry()));
    let service = ServiceBuilder::new().option_layer(retries).service(service);
    Ok(kube::Client::new(service, config.default_namespace))
}

fn proxy_for(context: &Context, route: Route) -> Result<Option<Proxy>, CommandError> {
    if route == Route::Local {
        return Ok(None);
    }
    Proxy::choose(&context.origin, context.proxy_url(), &|name| std::env::var(name).ok())
        .with_context(|| format!("{context} cannot be used"))
}

/// Sends one request whose body streams, which a [`kube::Client`] cannot.
pub(crate) async fn send_streaming(
    context: &Context,
    route: Route,
    request: http::Request<Incoming>,
) -> Result<http::Response<Incoming>, CommandError> {
    let config = context.config().with_context(|| format!("{context} cannot be used"))?;
    let proxy = proxy_for(context, route)?;
    let sent = async { service(proxy, context, route, &config)?.oneshot(request).await };
    sent.await.map_err(io::Error::other).with_context(|| "the API does not respond".to_owned())
}

/// Sends requests to a server with the credentials of a configuration. It opens its own connections: kube's proxy support
/// applies `NO_PROXY` to the wrong host, and its direct connections keep Nagle's algorithm, which stalls the small writes of
/// `exec` and `port-forward`. Reads have no time limit, since watches and followed logs may send nothing for a long time.
fn service<B>(
    proxy: Option<Proxy>,
    context: &Context,
    route: Route,
    config: &kube::Config,
) -> Result<BoxCloneService<http::Request<B>, http::Response<Incoming>, BoxError>, BoxError>
where
    B: hyper::body::Body<Data: Send, Error: Into<BoxError>> + Send + Unpin + 'static,
{
    let server = context.origin.clone();
    let tunnels = tower::service_fn(move |_: http::Uri| {
        let (proxy, server) = (proxy.clone(), server.clone());
        Box::pin(async move {
            let connection = match proxy {
                Some(proxy) => proxy.connect(&server).await?,
                None => Box::new(tcp(&server, TIMEOUT).await?),
            };
            Ok::<_, io::Error>(TokioIo::new(connection))
        })
    });
    let connector = match route {
        // kube would install rustls' default provider, which is for a program that embeds sampan to choose.
        Route::Local => {
            let trust = Authorities::from_der(config.root_cert.as_deref().unwrap_or_default());
            let tls = tls::client_config(trust.into(), context.identity()?)?;
            let mut builder = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http();
            if let Some(name) = config.tls_server_name.clone() {
                builder = builder.with_server_name_resolver(FixedServerNameResolver::new(name.try_into()?));
            }
            builder.enable_http1().wrap_connector(tunnels)
        }
        Route::Configured => {
            // This fails if a default provider is installed already, which is no error.
            drop(tls::provider().install_default());
            config.rustls_https_connector_with_connector(tunnels)?
        }
    };
    let connector = Timeout::new(connector, TIMEOUT);
    // hyper needs a future that can be moved.
    let connector = connector.map_future(Box::pin);
    let mut client = hyper_util::client::legacy::Client::builder(TokioExecutor::new());
    client.pool_timer(TokioTimer::new());
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(config.auth_layer()?)
        .layer(config.extra_headers_layer()?)
        .map_err(BoxError::from)
        .service(client.build::<_, B>(connector));
    Ok(BoxCloneService::new(service.map_err(BoxError::from)))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    /// Refuses the first request for the moment, and accepts the second.
    async fn serve_busy_once(listener: TcpListener) {
        for status in ["503 Service Unavailable", "200 OK"] {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await.unwrap());
            }
            let response = format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: 0\r\n\r\n");
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_client_repeats_a_refused_request_only_if_it_is_asked_to() {
        for (retry, expected) in [(Retry::Never, 503), (Retry::WhenBusy, 200)] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let kubeconfig = serde_json::json!({
                "current-context": "a",
                "contexts": [{"name": "a", "context": {"cluster": "c"}}],
                "clusters": [{"name": "c", "cluster": {"server": format!("http://{}", listener.local_addr().unwrap())}}],
            });
            tokio::spawn(serve_busy_once(listener));
            let kubeconfig = Kubeconfig::parse(&kubeconfig.to_string(), Path::new("config")).unwrap();
            let client = connect(&kubeconfig.context(None).unwrap(), Route::Local, retry).unwrap();
            let request = http::Request::get("/version").body(kube::client::Body::empty()).unwrap();
            assert_eq!(client.send(request).await.unwrap().status(), expected, "{retry:?}");
        }
    }
}

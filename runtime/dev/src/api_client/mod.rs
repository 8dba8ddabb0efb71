//! Clients of the Kubernetes API from kubeconfigs, with client-go's rules for files and proxies. Which kubeconfig a
//! command uses is decided in [`crate::clusters::select`].

mod kubeconfig;
mod proxy;

use std::io;
use std::time::Duration;

use hyper::body::Incoming;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use kube::client::ConfigExt as _;
use sampan_http::connect::Origin;
use tower::timeout::Timeout;
use tower::util::BoxService;
use tower::{BoxError, ServiceBuilder, ServiceExt as _};

use self::proxy::Proxy;
pub use kubeconfig::{Context, Kubeconfig};
pub(crate) use kubeconfig::{certificates, listed_files, user_file};
use sampan_base::error::{CommandError, WithContext};

/// Whether a client repeats requests that the server has refused for the moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// Each refusal is an error.
    Never,
    /// With kube's policy, on direct connections.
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
    // Fails if a default provider is installed already, which is no error.
    drop(sampan_http::tls::provider().install_default());
    let unusable = || format!("{context} cannot be used");
    let mut config = context.config().with_context(unusable)?;
    // Watches and followed logs may send nothing for a long time.
    (config.read_timeout, config.write_timeout) = (None, None);
    config.default_retry = retry == Retry::WhenBusy;
    match proxy_for(context, route)? {
        None if config.default_retry => kube::Client::try_from(config).with_context(unusable),
        proxy => own_client(proxy, context.origin.clone(), &config).with_context(unusable),
    }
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
    let sent = async { service(proxy, context.origin.clone(), &config)?.oneshot(request).await };
    sent.await.map_err(io::Error::other).with_context(|| "the API does not respond".to_owned())
}

/// A client with our own connections. kube's proxy support applies `NO_PROXY` to the wrong host, and its direct connections
/// keep Nagle's algorithm, which stalls the small writes of `exec` and `port-forward`.
fn own_client(proxy: Option<Proxy>, server: Origin, config: &kube::Config) -> Result<kube::Client, BoxError> {
    Ok(kube::Client::new(
        service::<kube::client::Body>(proxy, server, config)?,
        config.default_namespace.clone(),
    ))
}

/// Sends requests to a server with the credentials of a configuration.
fn service<B>(
    proxy: Option<Proxy>,
    server: Origin,
    config: &kube::Config,
) -> Result<BoxService<http::Request<B>, http::Response<Incoming>, BoxError>, BoxError>
where
    B: hyper::body::Body<Data: Send, Error: Into<BoxError>> + Send + Unpin + 'static,
{
    let tunnels = tower::service_fn(move |url: http::Uri| {
        let (proxy, server) = (proxy.clone(), server.clone());
        Box::pin(async move {
            let connection = match proxy {
                Some(proxy) => proxy.connect(&server).await?,
                None => {
                    let mut tcp = HttpConnector::new();
                    tcp.enforce_http(false);
                    tcp.set_nodelay(true);
                    Box::new(tcp.oneshot(url).await.map_err(io::Error::other)?.into_inner())
                }
            };
            Ok::<_, io::Error>(TokioIo::new(connection))
        })
    });
    let connector = config.rustls_https_connector_with_connector(tunnels)?;
    let connector = Timeout::new(connector, config.connect_timeout.unwrap_or(Duration::MAX));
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
    Ok(BoxService::new(service.map_err(BoxError::from)))
}

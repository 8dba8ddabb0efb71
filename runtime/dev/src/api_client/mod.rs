//! Clients of the Kubernetes API from kubeconfigs, with client-go's rules for files and proxies. Which kubeconfig a
//! command uses is decided in [`crate::clusters::select`].

mod kubeconfig;
mod proxy;

use std::io;

use hyper_util::rt::{TokioExecutor, TokioIo};
use kube::client::ConfigExt as _;
use sampan_http::connect::Origin;
use tower::{BoxError, ServiceBuilder};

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
    let proxy = match route {
        Route::Local => None,
        Route::Configured => {
            Proxy::choose(&context.origin, context.proxy_url(), &|name| std::env::var(name).ok())
                .with_context(unusable)?
        }
    };
    match proxy {
        None => kube::Client::try_from(config).with_context(unusable),
        Some(proxy) => proxied_client(proxy, context.origin.clone(), &config).with_context(unusable),
    }
}

/// A client whose connections are tunnels. kube's own proxy support applies `NO_PROXY` to the wrong host.
fn proxied_client(proxy: Proxy, server: Origin, config: &kube::Config) -> Result<kube::Client, BoxError> {
    let tunnels = tower::service_fn(move |_: http::Uri| {
        let (proxy, server) = (proxy.clone(), server.clone());
        Box::pin(async move { Ok::<_, io::Error>(TokioIo::new(proxy.connect(&server).await?)) })
    });
    let connector = config.rustls_https_connector_with_connector(tunnels)?;
    let client = hyper_util::client::legacy::Client::builder(TokioExecutor::new());
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(config.auth_layer()?)
        .layer(config.extra_headers_layer()?)
        .map_err(BoxError::from)
        .service(client.build::<_, kube::client::Body>(connector));
    Ok(kube::Client::new(service, config.default_namespace.clone()))
}

//! `sampan dashboard`: serves the dashboard on loopback, and forwards its requests to the API with the credentials of
//! the user's kubeconfig.
//!
//! Other users of the machine and other pages in the browser can connect to this port as well. So every request to
//! the API needs a token, which is generated at each start and is part of the printed address. The page uses it like
//! any other bearer token.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};
use std::sync::Arc;
use std::time::Duration;

use http::header::{AUTHORIZATION, CONTENT_TYPE, COOKIE, HOST, LOCATION, ORIGIN, REFERER};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use sampan_apiserver::{Body, take_websocket_token};
use sampan_http::server::{Protocol, Server, Service};
use sampan_util::{bounded, hex};
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};

use sampan_base::error::{CommandError, WithContext};
use sampan_config::args::{DashboardArgs, DashboardCommand};
use sampan_dev::api_client::Retry;
use sampan_dev::clusters::select::Access;
use sampan_dev::clusters::target::Target;
use sampan_process::logging;
use sampan_process::stop::Stop;
use sampan_roles::server::upload;
use sampan_roles::ui;

/// How long a browser may take to send the headers of a request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(75);

/// The largest request body: a little more than the API's own limit, so that the API itself reports bodies that are
/// too large.
const MAX_BODY: u64 = 4 << 20;

pub(super) fn run(args: DashboardArgs) -> Result<ExitCode, CommandError> {
    if let Some(DashboardCommand::Token { role, duration }) = args.command {
        return super::dashboard_token::run(args.connection, role, duration);
    }
    logging::init("warn")?;
    let runtime = sampan_base::runtime::multi_thread()?;
    let outcome = runtime.block_on(serve(args));
    // Does not wait for open requests, because followed logs never end.
    runtime.shutdown_background();
    outcome
}

async fn serve(args: DashboardArgs) -> Result<ExitCode, CommandError> {
    let mut stop = Stop::new()?;
    let target = Target::select(Access::Read, args.connection)?;
    // The page retries by itself, and must see the 429 with which a disruption budget refuses an eviction.
    let client = target.client(Retry::Never)?;
    let mut token = [0; 24];
    getrandom::fill(&mut token)
        .map_err(std::io::Error::other)
        .with_context(|| "failed to generate a token".to_owned())?;
    let dashboard = Arc::new(Dashboard { client, target, token: hex::encode(&token) });
    let wanted = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), args.port);
    let cannot = || format!("cannot listen on {wanted}; choose another port with --port");
    let listener = TcpListener::bind(wanted).await.with_context(cannot)?;
    let address = listener.local_addr().with_context(cannot)?;
    let url = format!("http://{address}{}#token={}", ui::PATH, dashboard.token);
    sampan_base::output::print_notice(&format!("the dashboard shows {}", dashboard.target.description));
    super::print(&format!("The dashboard is at\n\n  {url}\n\nCtrl-C ends it.\n"));
    let opened = if args.no_browser { None } else { open(&url) };
    tokio::select! {
        () = stop.requested() => {}
        () = accept(listener, dashboard) => {}
    }
    if let Some(file) = opened {
        drop(std::fs::remove_file(file));
    }
    Ok(ExitCode::SUCCESS)
}

async fn accept(listener: TcpListener, dashboard: Arc<Dashboard>) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => drop(sampan_util::spawn(serve_connection(stream, Arc::clone(&dashboard)))),
            Err(error) => {
                tracing::warn!(%error, "failed to accept a dashboard connection");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

async fn serve_connection(stream: TcpStream, dashboard: Arc<Dashboard>) {
    let service: Service = Box::new(move |request| {
        let dashboard = Arc::clone(&dashboard);
        Box::pin(async move { dashboard.respond(request).await.map(sampan_http::body) })
    });
    let server = Server::new(Protocol::Either, HEAD_TIMEOUT);
    if let Err(error) = server.serve(Box::new(stream), service, Box::pin(std::future::pending())).await {
        tracing::debug!(%error, "dashboard connection failed");
    }
}

/// Opens the page in the user's browser, if there is one, and returns the temporary file that redirects the browser
/// to it. The address is not passed as an argument, because every user of the machine can read the arguments of
/// processes.
fn open(url: &str) -> Option<PathBuf> {
    ["DISPLAY", "WAYLAND_DISPLAY"].iter().find(|name| std::env::var_os(name).is_some())?;
    let file = PathBuf::from(std::env::var_os("XDG_RUNTIME_DIR")?)
        .join(format!("sampan-{}.html", std::process::id()));
    let text = format!("<!doctype html><meta http-equiv=\"refresh\" content=\"0;url={url}\">");
    sampan_util::file::replace_private(&file, text.as_bytes()).ok()?;
    let mut command = Command::new("xdg-open");
    let started = command.arg(&file).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    if started.is_err() {
        drop(std::fs::remove_file(&file));
    }
    started.ok().map(|_| file)
}

struct Dashboard {
    client: kube::Client,
    target: Target,
    token: String,
}

impl Dashboard {
    async fn respond(&self, mut request: Request<Incoming>) -> Response<Body> {
        if [Method::GET, Method::HEAD].contains(request.method()) {
            if let Some(page) = ui::page(request.uri().path()) {
                return page;
            }
            if request.uri().path() == "/" {
                let mut response = status(StatusCode::TEMPORARY_REDIRECT, "the page is at /ui/");
                response.headers_mut().insert(LOCATION, HeaderValue::from_static(ui::PATH));
                return response;
            }
        }
        take_websocket_token(request.headers_mut());
        if !self.is_authorized(request.headers()) {
            return status(
                StatusCode::UNAUTHORIZED,
                "unauthorized: use the token that 'sampan dashboard' printed",
            );
        }
        if request.uri().path() == ui::CLUSTER_PATH {
            return ui::cluster_name(&self.target.name, Some(&self.target.description));
        }
        let (head, body) = request.into_parts();
        if let Some(response) = ui::from_api(&head, || self.client.clone()) {
            return response.await;
        }
        let mut request = Request::from_parts(head, body);
        for header in [AUTHORIZATION, HOST, ORIGIN, REFERER, COOKIE] {
            request.headers_mut().remove(header);
        }
        if upload::is_upload(request.uri().path()) {
            return match Box::pin(self.target.send_streaming(request)).await {
                Ok(response) => response.map(Body::new),
                Err(error) => status(StatusCode::BAD_GATEWAY, &sampan_util::error::chain(&error)),
            };
        }
        let uri = request.uri().clone();
        match self.forward(request).await {
            Ok(response)
                if uri.path() == sampan_problems::PATH && matches!(response.status().as_u16(), 403 | 404) =>
            {
                Box::pin(self.problems(&uri)).await
            }
            Ok(response) => response,
            Err(error) => status(
                StatusCode::BAD_GATEWAY,
                &format!("the API does not respond: {}", sampan_util::error::chain(&error)),
            ),
        }
    }

    /// The list of problems from an API that has none, such as an agent's.
    async fn problems(&self, uri: &http::Uri) -> Response<Body> {
        let coverage = sampan_problems::Coverage {
            kind: None,
            namespace: sampan_roles::server::problems::namespace_of(uri),
            without_pods_of: None,
            deadline: tokio::time::Instant::now() + std::time::Duration::from_secs(30),
        };
        let mut inspection = sampan_problems::Inspection::new(jiff::Timestamp::now());
        sampan_problems::collect(&self.client, coverage, &mut inspection).await;
        let mut response =
            Response::new(Body::from(serde_json::json!({"items": inspection.finish()}).to_string()));
        response
            .headers_mut()
            .insert(http::header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        response
    }

    /// Whether a request has the token. The comparison takes constant time, so that its duration reveals nothing
    /// about the token.
    fn is_authorized(&self, headers: &HeaderMap) -> bool {
        let given = headers.get(AUTHORIZATION).and_then(|value| value.as_bytes().strip_prefix(b"Bearer "));
        let (given, own) = (given.unwrap_or_default(), self.token.as_bytes());
        given.len() == own.len() && given.iter().zip(own).fold(0, |differs, (a, b)| differs | (a ^ b)) == 0
    }

    /// Forwards a request to the API, with the kubeconfig's credentials instead of the token.
    async fn forward(&self, mut request: Request<Incoming>) -> Result<Response<Body>, kube::Error> {
        let browser = request.extensions_mut().remove::<OnUpgrade>();
        let (head, body) = request.into_parts();
        let Ok(body) = bounded::collect(body, MAX_BODY).await else {
            return Ok(status(StatusCode::PAYLOAD_TOO_LARGE, "the request body is incomplete or too large"));
        };
        let request = Request::from_parts(head, kube::client::Body::from(Vec::from(body)));
        let response = self.client.send(request).await?;
        let (mut head, body) = response.into_parts();
        if head.status == StatusCode::SWITCHING_PROTOCOLS
            && let (Some(browser), Some(api)) = (browser, head.extensions.remove::<OnUpgrade>())
        {
            sampan_util::spawn(async move {
                if let (Ok(browser), Ok(api)) = (browser.await, api.await) {
                    // When one side closes its connection, the other is closed too.
                    let copied =
                        tokio::io::copy_bidirectional(&mut TokioIo::new(browser), &mut TokioIo::new(api))
                            .await;
                    tracing::debug!(?copied, "a connection to a container ended");
                }
            });
            return Ok(Response::from_parts(head, Body::empty()));
        }
        Ok(Response::from_parts(head, Body::new(body)))
    }
}

/// An error response of this proxy, in the API's format (`Status`).
fn status(code: StatusCode, message: &str) -> Response<Body> {
    let text = json!({
        "kind": "Status", "apiVersion": "v1", "status": "Failure", "code": code.as_u16(), "message": message,
    });
    let mut response = Response::new(Body::from(text.to_string()));
    *response.status_mut() = code;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

//! HTTP requests through the host, which provides TLS and the cluster's names.

use std::io;

use wasip2::http::outgoing_handler::handle;
use wasip2::http::types::{ErrorCode, Fields, Method, OutgoingBody, OutgoingRequest, Scheme};

use super::{Event, Input, Owner};
use crate::reactor;
use crate::sys::{Request, Response};

/// Sends an HTTP request.
pub async fn http(request: Request<'_>) -> io::Result<Response> {
    let invalid = |what: &str| io::Error::new(io::ErrorKind::InvalidInput, format!("invalid {what}"));
    let headers = Fields::new();
    let mut host = None;
    for (name, value) in request.headers {
        match name.to_ascii_lowercase().as_str() {
            "host" => host = Some(value.as_str()),
            // Each request has a connection of its own.
            "connection" => {}
            _ => headers.append(name, value.as_bytes()).map_err(|_| invalid(&format!("header {name}")))?,
        }
    }
    let outgoing = OutgoingRequest::new(headers);
    let method = match request.method {
        "GET" => Method::Get,
        "HEAD" => Method::Head,
        "POST" => Method::Post,
        "PUT" => Method::Put,
        "DELETE" => Method::Delete,
        "PATCH" => Method::Patch,
        other => Method::Other(other.to_owned()),
    };
    outgoing.set_method(&method).map_err(|()| invalid("method"))?;
    let scheme = if request.secure { Scheme::Https } else { Scheme::Http };
    outgoing.set_scheme(Some(&scheme)).map_err(|()| invalid("scheme"))?;
    outgoing.set_authority(Some(request.authority)).map_err(|()| invalid("host"))?;
    outgoing.set_path_with_query(Some(request.path)).map_err(|()| invalid("path"))?;
    let body = outgoing.body().map_err(|()| invalid("request"))?;
    super::container::prepare_request(host, request.tls).map_err(io::Error::other)?;
    let answer = handle(outgoing, None).map_err(error)?;
    // If sending fails, the answer has the reason.
    let _ = send(body, request.body).await;
    let response = loop {
        match answer.get() {
            Some(Ok(response)) => break response.map_err(error)?,
            Some(Err(())) => return Err(io::ErrorKind::InvalidData.into()),
            None => reactor::wait(Event(answer.subscribe())).await,
        }
    };
    let headers = response.headers().entries();
    let headers =
        headers.into_iter().map(|(name, value)| (name, String::from_utf8_lossy(&value).into_owned()));
    let headers = headers.collect();
    let body = response.consume().map_err(|()| io::ErrorKind::InvalidData)?;
    let stream = body.stream().map_err(|()| io::ErrorKind::InvalidData)?;
    Ok(Response { status: response.status(), headers, body: Input { stream, _owner: Owner::Body(body) } })
}

async fn send(body: OutgoingBody, mut bytes: &[u8]) -> io::Result<()> {
    if !bytes.is_empty() {
        let stream = body.write().map_err(|()| io::ErrorKind::BrokenPipe)?;
        while !bytes.is_empty() {
            let room = stream.check_write().map_err(super::broken)?;
            let now = bytes.get(..room as usize).unwrap_or(bytes);
            if now.is_empty() {
                reactor::wait(Event(stream.subscribe())).await;
                continue;
            }
            stream.write(now).map_err(super::broken)?;
            bytes = bytes.get(now.len()..).unwrap_or_default();
        }
        let _ = stream.blocking_flush();
    }
    OutgoingBody::finish(body, None).map_err(error)
}

fn error(code: ErrorCode) -> io::Error {
    use io::ErrorKind as K;
    match code {
        ErrorCode::DnsError(_) => io::Error::new(K::NotFound, "bad address"),
        ErrorCode::DnsTimeout | ErrorCode::ConnectionTimeout | ErrorCode::HttpResponseTimeout => {
            K::TimedOut.into()
        }
        ErrorCode::ConnectionRefused => K::ConnectionRefused.into(),
        ErrorCode::DestinationNotFound => io::Error::new(K::NotFound, "bad address"),
        ErrorCode::DestinationUnavailable | ErrorCode::DestinationIpUnroutable => K::HostUnreachable.into(),
        ErrorCode::TlsCertificateError => {
            io::Error::new(K::InvalidData, "the server's certificate is not trusted")
        }
        ErrorCode::DestinationIpProhibited => K::PermissionDenied.into(),
        other => io::Error::other(format!("{other:?}")),
    }
}

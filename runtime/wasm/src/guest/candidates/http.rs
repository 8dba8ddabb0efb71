//! `wasi:http` of the release candidates of 2023. Where the final function returns an error that the candidate's cannot
//! express, such as an invalid header, the guest traps, as it does in Spin.

use std::time::Duration;

use sampan_wasi::Slot;
use wasmtime::component::{ComponentType, Lift, Lower, Resource};
use wasmtime::{Result, format_err};
use wasmtime_wasi_http::p2::HeaderError;
use wasmtime_wasi_http::p2::bindings::LinkOptions;
use wasmtime_wasi_http::p2::bindings::http::outgoing_handler;
use wasmtime_wasi_http::p2::bindings::http::types::{
    self, ErrorCode, Fields, FutureIncomingResponse, FutureTrailers, HostFields, HostFutureIncomingResponse,
    HostFutureTrailers, HostOutgoingBody, HostOutgoingRequest, HostOutgoingResponse, HostRequestOptions,
    HostResponseOutparam, Method, OutgoingBody, OutgoingRequest, OutgoingResponse, RequestOptions,
    ResponseOutparam, Scheme,
};
use wasmtime_wasi_http::{WasiHttp, WasiHttpCtxView, WasiHttpView};

use super::{Instance, Store};
use crate::guest::borrow;

/// Defines a function whose body has the guest's HTTP state.
macro_rules! define {
    ($instance:ident, $name:expr, |$http:ident $(, $argument:ident: $type:ty)*| $body:expr) => {
        $instance.func_wrap($name, |mut store: Store<'_>, ($($argument,)*): ($($type,)*)| {
            let $http = &mut store.data_mut().http();
            $body
        })?
    };
}

/// The candidate's `error`.
#[derive(ComponentType, Lift, Lower)]
#[component(variant)]
enum Error {
    #[component(name = "invalid-url")]
    InvalidUrl(String),
    #[component(name = "timeout-error")]
    Timeout(String),
    #[component(name = "protocol-error")]
    Protocol(String),
    #[component(name = "unexpected-error")]
    Unexpected(String),
}

/// The candidate's `request-options`, in milliseconds.
#[derive(ComponentType, Lift)]
#[component(record)]
struct Timeouts {
    #[component(name = "connect-timeout-ms")]
    connect: Option<u32>,
    #[component(name = "first-byte-timeout-ms")]
    first_byte: Option<u32>,
    #[component(name = "between-bytes-timeout-ms")]
    between_bytes: Option<u32>,
}

impl From<ErrorCode> for Error {
    fn from(code: ErrorCode) -> Self {
        let kind = match code {
            ErrorCode::HttpRequestUriInvalid | ErrorCode::HttpRequestUriTooLong => Self::InvalidUrl,
            ErrorCode::DnsTimeout
            | ErrorCode::ConnectionTimeout
            | ErrorCode::ConnectionReadTimeout
            | ErrorCode::ConnectionWriteTimeout
            | ErrorCode::HttpResponseTimeout => Self::Timeout,
            ErrorCode::HttpProtocolError | ErrorCode::TlsProtocolError => Self::Protocol,
            _ => Self::Unexpected,
        };
        kind(code.to_string())
    }
}

impl From<Error> for ErrorCode {
    fn from(error: Error) -> Self {
        let (Error::InvalidUrl(text)
        | Error::Timeout(text)
        | Error::Protocol(text)
        | Error::Unexpected(text)) = error;
        Self::InternalError(Some(text))
    }
}

fn define_final_types(instance: &mut Instance<'_>) -> Result<()> {
    types::add_to_linker_instance::<_, WasiHttp>(instance, &LinkOptions::default().into(), Slot::http)?;
    crate::guest::request_headers::define(instance)
}

/// Only the names of the timeouts and the result of `future-trailers.get` differ.
pub(super) fn define_types_2023_11_10(instance: &mut Instance<'_>) -> Result<()> {
    define_final_types(instance)?;
    macro_rules! timeout {
        ($name:literal, $get:ident, $set:ident) => {
            let name = concat!("[method]request-options.", $name, "-timeout-ms");
            define!(instance, name, |http, this: Resource<RequestOptions>| Ok((http.$get(this)?,)));
            let name = concat!("[method]request-options.set-", $name, "-timeout-ms");
            define!(instance, name, |http, this: Resource<RequestOptions>, duration: Option<u64>| {
                Ok((http.$set(this, duration)?,))
            });
        };
    }
    timeout!("connect", connect_timeout, set_connect_timeout);
    timeout!("first-byte", first_byte_timeout, set_first_byte_timeout);
    timeout!("between-bytes", between_bytes_timeout, set_between_bytes_timeout);
    define!(instance, "[method]future-trailers.get", |http, this: Resource<FutureTrailers>| {
        Ok((trailers(http, this)?,))
    });
    Ok(())
}

pub(super) fn define_types_2023_10_18(instance: &mut Instance<'_>) -> Result<()> {
    define_final_types(instance)?;
    define_fields(instance)?;
    define_requests(instance)?;
    define_responses(instance)?;
    define!(
        instance,
        "[static]outgoing-body.finish",
        |http, this: Resource<OutgoingBody>, trailers: Option<Resource<Fields>>| {
            Ok(HostOutgoingBody::finish(http, this, trailers)?)
        }
    );
    define!(instance, "[method]future-trailers.get", |http, this: Resource<FutureTrailers>| {
        Ok((match trailers(http, this)? {
            None => None,
            Some(Ok(Some(fields))) => Some(Ok(fields)),
            Some(Ok(None)) => Some(Ok(HostFields::new(http)?)),
            Some(Err(code)) => Some(Err(Error::from(code))),
        },))
    });
    Ok(())
}

fn define_fields(instance: &mut Instance<'_>) -> Result<()> {
    define!(instance, "[constructor]fields", |http, entries: Vec<(String, Vec<u8>)>| {
        Ok((HostFields::from_list(http, entries).map_err(header_trap)?,))
    });
    define!(instance, "[method]fields.set", |http,
                                             this: Resource<Fields>,
                                             name: String,
                                             all: Vec<Vec<u8>>| {
        HostFields::set(http, this, name, all).map_err(header_trap)
    });
    define!(
        instance,
        "[method]fields.append",
        |http, this: Resource<Fields>, name: String, value: Vec<u8>| {
            HostFields::append(http, this, name, value).map_err(header_trap)
        }
    );
    define!(instance, "[method]fields.delete", |http, this: Resource<Fields>, name: String| {
        HostFields::delete(http, this, name).map_err(header_trap)
    });
    Ok(())
}

fn define_requests(instance: &mut Instance<'_>) -> Result<()> {
    type New = (Method, Option<String>, Option<Scheme>, Option<String>, Resource<Fields>);
    instance.func_wrap(
        "[constructor]outgoing-request",
        |mut store: Store<'_>, (method, path, scheme, authority, headers): New| {
            let http = &mut store.data_mut().http();
            let headers = HostFields::clone(http, headers)?;
            let request = HostOutgoingRequest::new(http, headers)?;
            // An empty host stands for a relative URL.
            let port = if matches!(scheme, Some(Scheme::Http)) { ":80" } else { ":443" };
            let authority = authority.unwrap_or_else(|| port.to_owned());
            valid("method", http.set_method(borrow(&request), method)?)?;
            valid("path", http.set_path_with_query(borrow(&request), path)?)?;
            valid("scheme", http.set_scheme(borrow(&request), scheme)?)?;
            valid("authority", http.set_authority(borrow(&request), Some(authority))?)?;
            Ok((request,))
        },
    )?;
    define!(instance, "[method]outgoing-request.write", |http, this: Resource<OutgoingRequest>| {
        Ok((HostOutgoingRequest::body(http, this)?,))
    });
    Ok(())
}

fn define_responses(instance: &mut Instance<'_>) -> Result<()> {
    type Outcome = Result<Resource<OutgoingResponse>, Error>;
    define!(instance, "[constructor]outgoing-response", |http, status: u16, headers: Resource<Fields>| {
        let headers = HostFields::clone(http, headers)?;
        let response = HostOutgoingResponse::new(http, headers)?;
        valid("status code", http.set_status_code(borrow(&response), status)?)?;
        Ok((response,))
    });
    define!(instance, "[method]outgoing-response.write", |http, this: Resource<OutgoingResponse>| {
        Ok((HostOutgoingResponse::body(http, this)?,))
    });
    define!(
        instance,
        "[static]response-outparam.set",
        |http, this: Resource<ResponseOutparam>, response: Outcome| {
            HostResponseOutparam::set(http, this, response.map_err(ErrorCode::from))
        }
    );
    define!(
        instance,
        "[method]future-incoming-response.get",
        |http, this: Resource<FutureIncomingResponse>| {
            let polled = HostFutureIncomingResponse::get(http, this)?;
            Ok((polled.map(|once| once.map(|response| response.map_err(Error::from))),))
        }
    );
    Ok(())
}

pub(super) fn define_outgoing_handler(instance: &mut Instance<'_>) -> Result<()> {
    define!(instance, "handle", |http, request: Resource<OutgoingRequest>, timeouts: Option<Timeouts>| {
        let options = HostRequestOptions::new(http)?;
        if let Some(Timeouts { connect, first_byte, between_bytes }) = timeouts {
            let duration = |millis: Option<u32>| millis.map(|millis| Duration::from_millis(millis.into()));
            let options = http.table.get_mut(&options)?;
            options.connect_timeout = duration(connect);
            options.first_byte_timeout = duration(first_byte);
            options.between_bytes_timeout = duration(between_bytes);
        }
        Ok((match outgoing_handler::Host::handle(http, request, Some(options)) {
            Ok(response) => Ok(response),
            Err(error) => Err(Error::from(error.downcast()?)),
        },))
    });
    Ok(())
}

type Trailers = Result<Option<Resource<Fields>>, ErrorCode>;

/// The trailers, once they have arrived.
fn trailers(http: &mut WasiHttpCtxView<'_>, this: Resource<FutureTrailers>) -> Result<Option<Trailers>> {
    let polled = HostFutureTrailers::get(http, this)?;
    polled.transpose().map_err(|()| format_err!("the trailers were already taken"))
}

fn valid(part: &str, outcome: Result<(), ()>) -> Result<()> {
    outcome.map_err(|()| format_err!("invalid {part} in an HTTP message"))
}

fn header_trap(error: HeaderError) -> wasmtime::Error {
    error.downcast().map_or_else(|trap| trap, |code| format_err!("failed to change a header: {code}"))
}

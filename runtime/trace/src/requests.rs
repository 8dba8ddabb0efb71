//! The spans of HTTP requests. They never have a query, credentials, a body, or a header other than the host.

use http::header::HOST;
use http::uri::{Authority, Scheme};
use http::{Method, Request, Response, StatusCode};
use http_body::Body;
use http_body_util::BodyExt as _;

use crate::{Context, Kind, Parent, Record, Span, TRACEPARENT, Tracer};

const METHOD: &str = "http.request.method";
const STATUS: &str = "http.response.status_code";
/// Other methods are not recorded by name, because a client can invent any number of them.
const KNOWN_METHODS: [&str; 10] =
    ["CONNECT", "DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT", "QUERY", "TRACE"];

impl Tracer {
    /// Begins the span of a request that has arrived. From then on, the request's `traceparent` names this span.
    pub fn server_span<B>(&self, request: &mut Request<B>, scheme: &Scheme) -> Span {
        let mut span = self.begin(Context::extract(request.headers()).as_ref());
        span.as_parent().context().inject(request.headers_mut());
        let Some(record) = span.record() else { return span };
        record.set_method(request.method());
        record.add_string("url.scheme", scheme.as_str());
        record.add_string("url.path", request.uri().path());
        let of_header = || Authority::try_from(request.headers().get(HOST)?.as_bytes()).ok();
        if let Some(authority) = request.uri().authority().cloned().or_else(of_header) {
            record.add_string("server.address", address(&authority));
        }
        span
    }
}

impl Parent {
    /// Begins the span of an outgoing request, and names it in the request's `traceparent`. A program that traces by itself
    /// keeps the header that it has set.
    pub fn client_span<B>(&self, request: &mut Request<B>) -> Span {
        let mut span = self.begin();
        let headers = request.headers_mut();
        let is_forwarded = Context::extract(headers).is_some_and(|set| self.context().is_forwarded_as(&set));
        if is_forwarded || !headers.contains_key(TRACEPARENT) {
            span.as_parent().context().inject(headers);
        }
        let Some(record) = span.record() else { return span };
        record.set_method(request.method());
        let uri = request.uri();
        let Some(authority) = uri.authority() else {
            record.add_string("url.path", uri.path());
            return span;
        };
        let scheme = uri.scheme_str().unwrap_or("https");
        let port = authority.port_u16().map(|port| format!(":{port}")).unwrap_or_default();
        record.add_string("url.full", &format!("{scheme}://{}{port}{}", authority.host(), uri.path()));
        record.add_string("server.address", address(authority));
        let default_port = if scheme == "http" { 80 } else { 443 };
        record.add_integer("server.port", authority.port_u16().unwrap_or(default_port));
        span
    }
}

impl Span {
    /// Records the status of the response. A status of 4xx is a failure only for the client.
    pub fn set_status(&mut self, status: StatusCode) {
        let Some(record) = self.record() else { return };
        record.add_integer(STATUS, status.as_u16());
        if status.is_server_error() || status.is_client_error() && record.kind == Kind::Client {
            self.fail(status.as_str());
        }
    }

    /// Records the status of the response, and lasts until its body is dropped.
    pub fn end_with<B: Body>(
        mut self,
        response: Response<B>,
    ) -> Response<impl Body<Data = B::Data, Error = B::Error>> {
        self.set_status(response.status());
        let record_failure = move |error| {
            self.fail("IncompleteBody");
            error
        };
        response.map(|body| body.map_err(record_failure))
    }
}

impl Record {
    /// Whether it is of an HTTP request that has got no status.
    pub(crate) fn lacks_response(&self) -> bool {
        let has = |wanted| self.attributes.iter().any(|(key, _)| *key == wanted);
        has(METHOD) && !has(STATUS)
    }

    fn set_method(&mut self, method: &Method) {
        let known = KNOWN_METHODS.into_iter().find(|known| *known == method.as_str());
        self.name = known.unwrap_or("HTTP").to_owned();
        self.add_string(METHOD, known.unwrap_or("_OTHER"));
    }
}

/// The host, without the brackets of an IPv6 address.
fn address(authority: &Authority) -> &str {
    authority.host().trim_matches(['[', ']'])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::span::MAX_STRING;
    use crate::testing::{Collector, describe};

    const CALLER: &str = "00-0123456789abcdef0123456789abcdef-00000000000000a1-01";

    fn request(method: &str, uri: &str, traceparent: Option<&str>) -> Request<()> {
        let mut request = Request::builder().method(method).uri(uri).header(HOST, "shop:8080");
        if let Some(traceparent) = traceparent {
            request = request.header(TRACEPARENT, traceparent);
        }
        request.body(()).unwrap()
    }

    fn named_span(request: &Request<()>) -> u64 {
        Context::extract(request.headers()).unwrap().span_id
    }

    #[test]
    fn spans_continue_the_callers_trace_without_queries_and_credentials() {
        let collector = Collector::default();
        let mut incoming = request("BREW", "/pot?key=secret", Some(CALLER));
        let mut server = collector.tracer().server_span(&mut incoming, &Scheme::HTTP);
        let mut outgoing = request("GET", "https://me:secret@[::1]/a?key=secret", None);
        server.as_parent().client_span(&mut outgoing).set_status(StatusCode::NOT_FOUND);
        server.set_status(StatusCode::NOT_FOUND);
        drop(server);

        let [client, server] = collector.records().try_into().unwrap();
        assert_eq!(
            describe(&server),
            "Server HTTP http.request.method=_OTHER url.scheme=http url.path=/pot server.address=shop \
             http.response.status_code=404"
        );
        assert_eq!(
            describe(&client),
            "Client GET http.request.method=GET url.full=https://[::1]/a server.address=::1 server.port=443 \
             http.response.status_code=404 error.type=404"
        );
        assert_eq!((server.has_failed, client.has_failed), (false, true));
        assert_eq!(client.context.trace_id, 0x0123_4567_89ab_cdef_0123_4567_89ab_cdef);
        assert_eq!(server.context.parent_id, Some(0xa1));
        assert_eq!(client.context.parent_id, Some(server.context.span_id));
        assert_eq!(named_span(&incoming), server.context.span_id);
        assert_eq!(named_span(&outgoing), client.context.span_id);
    }

    #[test]
    fn a_request_that_is_given_up_before_its_response_has_failed() {
        let collector = Collector::default();
        let server = collector.tracer().server_span(&mut request("GET", "/", None), &Scheme::HTTP);
        drop(server.as_parent().client_span(&mut request("GET", "http://a/", None)));
        drop(server.as_parent().sqlite_span("default", "SELECT 1"));
        drop(server);
        let [call, query, server] = collector.records().try_into().unwrap();
        assert_eq!([call.has_failed, query.has_failed, server.has_failed], [true, false, true]);
        assert!(describe(&call).ends_with("error.type=Cancelled"), "{call:?}");
    }

    #[test]
    fn a_traceparent_of_the_programs_own_stays_and_a_forwarded_one_is_replaced() {
        let mut incoming = request("GET", "/", Some(CALLER));
        let server = Collector::default().tracer().server_span(&mut incoming, &Scheme::HTTP);
        let received = incoming.headers()[TRACEPARENT].to_str().unwrap();
        let own = CALLER.replace("a1", "b2");
        for (set, stays) in [(CALLER, false), (received, false), (own.as_str(), true)] {
            let mut outgoing = request("GET", "http://a/", Some(set));
            server.as_parent().client_span(&mut outgoing);
            assert_eq!(outgoing.headers()[TRACEPARENT] == set, stays, "{set}");
        }
    }

    #[test]
    fn a_trace_that_is_not_sampled_is_only_passed_on() {
        let collector = Collector::default();
        let mut incoming = request("GET", "/", Some(&CALLER.replace("a1-01", "a1-00")));
        let mut outgoing = request("GET", "http://a/", None);
        collector.tracer().server_span(&mut incoming, &Scheme::HTTP).as_parent().client_span(&mut outgoing);
        let passed = outgoing.headers()[TRACEPARENT].to_str().unwrap();
        assert!(passed.starts_with(&CALLER[..36]) && passed.ends_with("-00"), "{passed}");
        assert!(collector.records().is_empty());
    }

    #[test]
    fn a_span_ends_with_its_responses_body_and_is_bounded() {
        let collector = Collector::default();
        let mut incoming = request("GET", &"/long".repeat(10_000), None);
        let span = collector.tracer().server_span(&mut incoming, &Scheme::HTTP);
        let response = span.end_with(Response::new(String::new()));
        assert!(collector.records().is_empty());
        drop(response);
        assert!(describe(&collector.records()[0]).len() < MAX_STRING + 200);
    }
}

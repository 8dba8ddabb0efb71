//! What a server's response means for a batch, and how it is quoted. Pure.

use crate::config::{Api, Format, Output};
use crate::http::Response;

/// How much of a server's message is logged and kept.
const MAX_REASON_CHARACTERS: usize = 300;
/// What servers say about a reading that they refuse.
const ABOUT_READINGS: [&str; 8] = [
    "partial write",
    "unable to parse",
    "cannot parse",
    "type conflict",
    "out of order",
    "out of bounds",
    "duplicate sample",
    "too old",
];
/// What they say about one whose time is outside of what they take.
const ABOUT_AGE: [&str; 3] = ["out of bounds", "too old", "beyond retention policy"];
/// What they say with status 400 when no reading would pass.
const ABOUT_SETTINGS: [&str; 6] =
    ["unsupported path", "to an https server", "to https port", "database is required", "gzip", "snappy"];
/// The same for `outputs.influxdb_v2`. Another server may have these words from a reading that it quotes.
const ABOUT_BUCKETS: [&str; 4] = ["organization", "orgid", "bucket required", "bucket name"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Stored,
    /// The server will never take one of the readings, or their number.
    Refused,
    /// The output may create the database, and try again.
    NoDatabase,
    /// The database, the retention policy or the bucket does not exist.
    NoDestination,
    /// The server calls the login or another setting wrong.
    Misconfigured,
    /// No reading passes, but a captive portal, a firewall or an unpaid bill may be the cause.
    Denied,
    /// The response may be that of a captive portal, or of a proxy whose server is away.
    Intercepted,
    /// The server may take the same request later.
    Unavailable,
}

pub fn verdict(output: &Output, response: &Response) -> Verdict {
    let text = String::from_utf8_lossy(&response.body).to_ascii_lowercase();
    let says = |phrases: &[&str]| phrases.iter().any(|phrase| text.contains(phrase));
    let has_markup = says(&["<html", "<!doctype html"]);
    // No database responds with a page, but a web application may. Many call even a plain "ok" HTML.
    let is_foreign_page = match (&output.api, output.format) {
        (Api::Influx1 { .. } | Api::Influx2 { .. }, _) => {
            has_markup || (response.is_html && !text.is_empty())
        }
        (Api::Http { .. }, Format::JsonBatch { .. } | Format::JsonLine { .. }) if may_get_page(output) => {
            false
        }
        (Api::Http { .. }, _) => has_markup,
    };
    match (&output.api, response.status) {
        (_, 200..300) if is_foreign_page => Verdict::Intercepted,
        (_, 200..300) => Verdict::Stored,
        (Api::Http { final_statuses, .. }, status) if final_statuses.contains(&status) => Verdict::Refused,
        (_, 400) if says(&ABOUT_READINGS) => Verdict::Refused,
        (_, 400) if says(&ABOUT_SETTINGS) => Verdict::Misconfigured,
        (Api::Influx2 { .. }, 400) if says(&ABOUT_BUCKETS) => Verdict::Misconfigured,
        (_, 400) if is_foreign_page => Verdict::Intercepted,
        (_, 400 | 413 | 422) => Verdict::Refused,
        (Api::Influx1 { creates_database: true, .. }, 404) if says(&["database not found"]) => {
            Verdict::NoDatabase
        }
        (_, 404) if !has_markup && says(&["database", "bucket", "organization"]) => Verdict::NoDestination,
        (_, 404 | 500) if says(&["retention policy not found"]) => Verdict::NoDestination,
        (_, 300..400 | 404) => Verdict::Intercepted,
        (_, 408 | 409 | 423 | 425 | 429) => Verdict::Unavailable,
        (_, 401 | 403 | 407) if !has_markup && !is_foreign_page => Verdict::Misconfigured,
        (_, 400..500) => Verdict::Denied,
        _ => Verdict::Unavailable,
    }
}

/// Whether a page can only be the server's own, because no portal has its certificate, or because the output asks for one.
fn may_get_page(output: &Output) -> bool {
    let asks_for_page =
        |(name, value): &(String, String)| name.eq_ignore_ascii_case("accept") && value.contains("text/html");
    output.servers.iter().all(|server| server.url.is_secure) || output.headers.iter().any(asks_for_page)
}

/// Whether a refusal is for the reading's time, whatever its series is.
pub fn is_about_age(response: &Response) -> bool {
    let text = String::from_utf8_lossy(&response.body).to_ascii_lowercase();
    ABOUT_AGE.iter().any(|phrase| text.contains(phrase))
}

/// Whether a refusal says that the reading's series has a newer sample.
pub fn is_about_order(response: &Response) -> bool {
    String::from_utf8_lossy(&response.body).to_ascii_lowercase().contains("out of order")
}

/// The status and the beginning of the body, on one line.
pub fn describe(output: &Output, response: &Response) -> String {
    let mut body = String::from_utf8_lossy(&response.body).into_owned();
    // Servers quote the request in their errors: VictoriaMetrics its query, which may have a password.
    let queries = output.servers.iter().map(|server| &server.url.query);
    let logins = output.headers.iter().filter(|(name, _)| name.eq_ignore_ascii_case("authorization"));
    for secret in queries.chain(logins.map(|(_, value)| value)).filter(|secret| !secret.is_empty()) {
        body = body.replace(secret, "[hidden]");
    }
    let printable = body.trim().chars().map(|character| if character.is_control() { ' ' } else { character });
    format!("status {} {}", response.status, String::from_iter(printable.take(MAX_REASON_CHARACTERS)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;

    fn output(section: &str) -> Output {
        config(section).unwrap().outputs.remove(0)
    }

    #[test]
    fn only_a_fault_of_the_readings_is_final() {
        let influx = output("[[outputs.influxdb]]\nurls = ['http://db']");
        let influx2 = output("[[outputs.influxdb_v2]]\nurls = ['http://db']");
        let remote = output("[[outputs.http]]\nurl = 'http://h'\ndata_format = 'prometheusremotewrite'");
        let json = output(
            "[[outputs.http]]\nurl = 'http://h'\ndata_format = 'json'\nnon_retryable_statuscodes = [409]",
        );
        let secure = output("[[outputs.http]]\nurl = 'https://h'\ndata_format = 'json'");
        let asking = output(
            "[[outputs.http]]\nurl = 'http://h'\ndata_format = 'json'\nheaders = {Accept = 'text/html'}",
        );
        for (output, status, body, expected) in [
            (&influx, 204, "", Verdict::Stored),
            (&influx, 200, "<html>", Verdict::Intercepted),
            (&influx, 400, "<html>", Verdict::Intercepted),
            (&influx, 400, "partial write: field type conflict: input field \"gzip\"", Verdict::Refused),
            (&influx, 400, "Client sent an HTTP request to an HTTPS server.", Verdict::Misconfigured),
            (&influx, 404, "database not found: \"x\"", Verdict::NoDatabase),
            (&influx, 404, "404 page not found", Verdict::Intercepted),
            (&influx, 401, "", Verdict::Misconfigured),
            (&influx, 403, "", Verdict::Misconfigured),
            (&influx, 409, "", Verdict::Unavailable),
            (&influx, 413, "<html>", Verdict::Refused),
            (&influx, 429, "", Verdict::Unavailable),
            (&influx, 500, "partial write", Verdict::Unavailable),
            (&influx, 500, "retention policy not found: x", Verdict::NoDestination),
            (&influx2, 400, "Please provide either orgID or org", Verdict::Misconfigured),
            (&influx2, 404, "bucket \"x\" not found", Verdict::NoDestination),
            (&remote, 200, "ok", Verdict::Stored),
            (&remote, 200, "<!DOCTYPE html>", Verdict::Intercepted),
            (&remote, 400, "unsupported path requested", Verdict::Misconfigured),
            (&json, 200, "<html>", Verdict::Intercepted),
            (&json, 200, "ok", Verdict::Stored),
            (&secure, 200, "<html>", Verdict::Stored),
            (&asking, 200, "<html>", Verdict::Stored),
            (&json, 302, "", Verdict::Intercepted),
            (&json, 400, "invalid: {\"tags\":{\"organization\":\"works\"}}", Verdict::Refused),
            (&json, 409, "", Verdict::Refused),
        ] {
            let response =
                Response { status, body: body.into(), is_html: body == "<html>", ..Response::default() };
            assert_eq!(verdict(output, &response), expected, "{status} {body}");
        }
    }

    #[test]
    fn a_quoted_request_shows_no_login() {
        let output = output("[[outputs.influxdb_v2]]\nurls = ['http://db?u=a&p=secret']\ntoken = 'secret'");
        let body = "/write?u=a&p=secret&db=x\nToken secret".into();
        let response = Response { status: 400, body, ..Response::default() };
        assert_eq!(describe(&output, &response), "status 400 /write?[hidden]&db=x [hidden]");
    }
}

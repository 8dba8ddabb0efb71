//! The requests of an output, and what their responses mean. Pure.

use std::collections::VecDeque;

use sampan_telegraf::Tags;

use super::backlog::Entry;
use crate::binary::Writer;
use crate::config::{Api, Choice, Format, Output};
use crate::format::{json, line, prometheus};
use crate::http::{Request, Response, Url, encode};
use crate::reading::Reading;

/// A body takes no further reading once it has this size, before compression.
const FULL_BYTES: usize = 256 << 10;
const MAX_BYTES: usize = 640 << 10;
/// The start of a gzip stream without a name or a time.
const GZIP_HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
/// What servers say about a reading that they refuse.
const ABOUT_READINGS: [&str; 5] =
    ["partial write", "unable to parse", "cannot parse", "type conflict", "out of order"];
/// What they say with status 400 when no reading would pass.
const ABOUT_SETTINGS: [&str; 10] = [
    "unsupported path",
    "to an https server",
    "to https port",
    "database is required",
    "organization",
    "orgid",
    "bucket required",
    "bucket name",
    "gzip",
    "snappy",
];

/// The readings of one request.
pub struct Batch {
    /// Their places in the backlog, in rising order.
    pub places: Vec<usize>,
    /// The database or the bucket.
    pub database: String,
}

/// The reading at a place cannot be expressed in the output's format.
#[derive(Debug, PartialEq, Eq)]
pub struct Unfit(pub usize, pub &'static str);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Stored,
    /// The server will never take one of the readings, or their number.
    Refused,
    /// The output may create the database, and try again.
    NoDatabase,
    /// No reading passes until the user changes a setting, here or at the server.
    Misconfigured,
    /// The server may take the same request later.
    Unavailable,
}

/// The request for the first reading, and for those among the first `limit` that go to the same database.
pub fn write(
    output: &Output,
    url: &Url,
    entries: &VecDeque<Entry>,
    limit: usize,
) -> Result<(Request, Batch), Unfit> {
    let mut places = Vec::new();
    let mut destination = None;
    let mut text = String::new();
    let mut protobuf = Writer::default();
    for (place, entry) in entries.iter().enumerate().take(limit) {
        let mut reading = Reading::decode(&entry.bytes).ok_or(Unfit(place, "its stored form is damaged"))?;
        let own = take_destination(&output.api, &mut reading.series.tags);
        if *destination.get_or_insert_with(|| own.clone()) != own {
            continue;
        }
        match output.format {
            Format::Line(style) => {
                line::write(&reading, style, &mut text).map_err(|why| Unfit(place, why))?
            }
            Format::JsonLine { unit } => json::write(&reading, unit, &mut text),
            Format::JsonBatch { unit } => {
                text.push_str(if places.is_empty() { "{\"metrics\":[" } else { "," });
                json::write(&reading, unit, &mut text);
            }
            Format::RemoteWrite(naming) => {
                prometheus::write_remote(&reading, naming, &mut protobuf, MAX_BYTES)
            }
        }
        places.push(place);
        match text.len() + protobuf.0.len() {
            ..FULL_BYTES => {}
            FULL_BYTES..=MAX_BYTES => break,
            _ if place == 0 => return Err(Unfit(place, "it is too large for a request")),
            // It may fit into a request of its own.
            _ => {
                drop((text, protobuf));
                return write(output, url, entries, place);
            }
        }
    }
    let mut body = match output.format {
        Format::Line(_) => text.into_bytes(),
        Format::JsonLine { .. } => (text + "\n").into_bytes(),
        Format::JsonBatch { .. } => (text + "]}\n").into_bytes(),
        Format::RemoteWrite(_) => snap::raw::Encoder::new()
            .compress_vec(&protobuf.0)
            .map_err(|_| Unfit(0, "it is too large for Snappy"))?,
    };
    let mut headers = output.headers.clone();
    if output.is_gzipped {
        body = gzip(&body);
        headers.retain(|(name, _)| !name.eq_ignore_ascii_case("content-encoding"));
        headers.push(("Content-Encoding".into(), "gzip".into()));
    }
    let (database, policy) = destination.unwrap_or_default();
    let (method, target) = target(&output.api, url, &database, &policy);
    Ok((Request { method, target, headers, body }, Batch { places, database }))
}

/// A reading's database or bucket, and its retention policy.
fn take_destination(api: &Api, tags: &mut Tags) -> (String, String) {
    let mut take = |choice: &Choice| {
        let tagged = choice
            .tag
            .as_ref()
            .and_then(|key| if choice.excludes_tag { tags.remove(key) } else { tags.get(key).cloned() });
        tagged.filter(|name| !name.is_empty()).unwrap_or_else(|| choice.default.clone())
    };
    match api {
        Api::Influx1 { database, retention_policy, .. } => (take(database), take(retention_policy)),
        Api::Influx2 { bucket, .. } => (take(bucket), String::new()),
        Api::Http { .. } => Default::default(),
    }
}

fn target(api: &Api, url: &Url, database: &str, policy: &str) -> (&'static str, String) {
    match api {
        Api::Influx1 { consistency, .. } => {
            let mut query = format!("db={}", encode(database));
            if !policy.is_empty() {
                query += &format!("&rp={}", encode(policy));
            }
            if let Some(level) = consistency {
                query += &format!("&consistency={level}");
            }
            ("POST", url.target("/write", &query))
        }
        Api::Influx2 { organization, .. } => {
            let query = format!("bucket={}&org={}", encode(database), encode(organization));
            ("POST", url.target("/api/v2/write", &query))
        }
        Api::Http { method, .. } => (method, url.target("", "")),
    }
}

pub fn create_database(output: &Output, url: &Url, name: &str) -> Request {
    let name = name.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
    let mut headers = output.headers.clone();
    headers.retain(|(name, _)| !name.to_ascii_lowercase().starts_with("content-"));
    headers.push(("Content-Type".into(), "application/x-www-form-urlencoded".into()));
    let body = format!("q={}", encode(&format!("CREATE DATABASE \"{name}\""))).into_bytes();
    Request { method: "POST", target: url.target("/query", ""), headers, body }
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    // Higher levels take much more time, and gain little on readings.
    let deflated = miniz_oxide::deflate::compress_to_vec(bytes, 3);
    let checksum = crc32fast::hash(bytes).to_le_bytes();
    [&GZIP_HEADER[..], &deflated, &checksum, &(bytes.len() as u32).to_le_bytes()].concat()
}

pub fn verdict(api: &Api, response: &Response) -> Verdict {
    let text = String::from_utf8_lossy(&response.body).to_ascii_lowercase();
    let says = |phrases: &[&str]| phrases.iter().any(|phrase| text.contains(phrase));
    match (api, response.status) {
        // A page of a web interface or of a captive portal confirms nothing.
        (Api::Influx1 { .. } | Api::Influx2 { .. }, 200) if response.is_html => Verdict::Misconfigured,
        (_, 200..300) => Verdict::Stored,
        (Api::Http { final_statuses, .. }, status) if final_statuses.contains(&status) => Verdict::Refused,
        (Api::Influx1 { creates_database: true, .. }, 404) if says(&["database not found"]) => {
            Verdict::NoDatabase
        }
        (_, 400) if says(&ABOUT_SETTINGS) && !says(&ABOUT_READINGS) => Verdict::Misconfigured,
        (_, 400 | 413 | 422) => Verdict::Refused,
        (_, 408 | 409 | 423 | 425 | 429) => Verdict::Unavailable,
        (_, 300..500) => Verdict::Misconfigured,
        _ if says(&["retention policy not found"]) => Verdict::Misconfigured,
        _ => Verdict::Unavailable,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;

    fn request(section: &str, lines: &[&str]) -> (Request, Vec<usize>) {
        let output = config(section).unwrap().outputs.remove(0);
        let entries =
            lines.iter().map(|text| Entry { sequence: 0, bytes: line::reading(text).encode() }).collect();
        let (request, batch) = write(&output, &output.servers[0].url, &entries, 1000).unwrap();
        (request, batch.places)
    }

    fn header<'a>(request: &'a Request, name: &str) -> Vec<&'a str> {
        request
            .headers
            .iter()
            .filter(|(own, _)| own.eq_ignore_ascii_case(name))
            .map(|(_, value)| &**value)
            .collect()
    }

    #[test]
    fn a_batch_has_the_readings_of_one_database() {
        let section = "[[outputs.influxdb]]\nurls = ['http://db/x/']\ndatabase_tag = 'site'\nexclude_database_tag = true\n\
                       retention_policy = 'week'\nusername = 'a'\npassword = 'b'";
        let (request, places) = request(section, &["m,site=a&b f=1 1", "m f=2 2", "m,site=a&b f=3 3"]);
        assert_eq!(request.target, "/x/write?db=a%26b&rp=week");
        assert_eq!(places, [0, 2]);
        assert_eq!(header(&request, "authorization"), ["Basic YTpi"]);
        let plain =
            miniz_oxide::inflate::decompress_to_vec(&request.body[10..request.body.len() - 8]).unwrap();
        assert_eq!(plain, b"m f=1 1\nm f=3 3\n");
    }

    #[test]
    fn version_2_gets_its_bucket_and_token() {
        let section =
            "[[outputs.influxdb_v2]]\nurls = ['http://db']\nbucket = 'b'\norganization = 'o p'\ntoken = 't'";
        let (request, _) = request(section, &["m f=1 1"]);
        assert_eq!(request.target, "/api/v2/write?bucket=b&org=o%20p");
        assert_eq!(header(&request, "authorization"), ["Token t"]);
    }

    #[test]
    fn json_is_one_object_and_a_header_replaces_the_default() {
        let section = "[[outputs.http]]\nurl = 'http://h/in'\nmethod = 'put'\ndata_format = 'json'\n\
                       json_timestamp_units = '1ms'\nheaders = {content-type = 'x/y'}";
        let (request, _) = request(section, &["m f=1 1000000", "n g=2i 2000000"]);
        let first = r#"{"fields":{"f":1},"name":"m","tags":{},"timestamp":1}"#;
        let second = r#"{"fields":{"g":2},"name":"n","tags":{},"timestamp":2}"#;
        assert_eq!(request.body, format!("{{\"metrics\":[{first},{second}]}}\n").as_bytes());
        assert_eq!((request.method, request.target.as_str()), ("PUT", "/in"));
        assert_eq!(header(&request, "content-type"), ["x/y"]);
    }

    #[test]
    fn a_body_ends_at_its_size() {
        let long = format!("m s=\"{}\" 0", "x".repeat(100 << 10));
        assert_eq!(request("[[outputs.http]]\nurl = 'http://h'", &[long.as_str(); 5]).1, [0, 1, 2]);
    }

    #[test]
    fn only_a_fault_of_the_readings_is_final() {
        let influx = config("[[outputs.influxdb]]\nurls = ['http://db']").unwrap().outputs.remove(0).api;
        let plain = Api::Http { method: "POST", final_statuses: vec![409] };
        for (api, status, body, expected) in [
            (&influx, 204, "", Verdict::Stored),
            (&influx, 200, "<html>", Verdict::Misconfigured),
            (&influx, 400, "partial write: field type conflict: input field \"gzip\"", Verdict::Refused),
            (&influx, 400, "Client sent an HTTP request to an HTTPS server.", Verdict::Misconfigured),
            (&influx, 404, "database not found: \"x\"", Verdict::NoDatabase),
            (&influx, 404, "bucket \"x\" not found", Verdict::Misconfigured),
            (&influx, 401, "", Verdict::Misconfigured),
            (&influx, 403, "", Verdict::Misconfigured),
            (&influx, 409, "", Verdict::Unavailable),
            (&influx, 413, "", Verdict::Refused),
            (&influx, 429, "", Verdict::Unavailable),
            (&influx, 500, "partial write", Verdict::Unavailable),
            (&influx, 500, "retention policy not found: x", Verdict::Misconfigured),
            (&plain, 200, "<html>", Verdict::Stored),
            (&plain, 302, "", Verdict::Misconfigured),
            (&plain, 400, "unsupported path requested", Verdict::Misconfigured),
            (&plain, 409, "", Verdict::Refused),
        ] {
            let response =
                Response { status, body: body.into(), is_html: body == "<html>", ..Response::default() };
            assert_eq!(verdict(api, &response), expected, "{status} {body}");
        }
    }
}

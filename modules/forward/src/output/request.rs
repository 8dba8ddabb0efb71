//! The requests of an output. Pure.

use std::collections::VecDeque;

use sampan_telegraf::Tags;

use super::backlog::Entry;
use super::floats::Floats;
use crate::binary::Writer;
use crate::config::{Api, Choice, Format, Output};
use crate::format::{json, line, prometheus};
use crate::http::{Request, Url, encode};
use crate::reading::Reading;

/// A body takes no further reading once it has this size, before compression.
const FULL_BYTES: usize = 256 << 10;
const MAX_BYTES: usize = 640 << 10;
/// The start of a gzip stream without a name or a time.
const GZIP_HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];

/// The readings of one request.
pub struct Batch {
    /// Their places in the backlog, in rising order.
    pub places: Vec<usize>,
    /// The database or the bucket.
    pub database: String,
    /// Whether the readings' tags have chosen another destination than the configuration's.
    pub is_routed_by_tag: bool,
}

/// The reading at a place cannot be expressed in the output's format.
#[derive(Debug, PartialEq, Eq)]
pub struct Unfit(pub usize, pub &'static str);

/// The request for the first reading, and for those among the first `limit` that go to the same database.
pub fn write(
    output: &Output,
    url: &Url,
    entries: &VecDeque<Entry>,
    limit: usize,
    floats: &Floats,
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
                floats.apply(&own.0, &mut reading);
                if !matches!(output.api, Api::Http { .. }) {
                    rename_time(&mut reading);
                }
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
                return write(output, url, entries, place, floats);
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
    let destination = destination.unwrap_or_default();
    let is_routed_by_tag = destination != take_destination(&output.api, &mut Tags::new());
    let (database, policy) = destination;
    let (method, target) = target(&output.api, url, &database, &policy);
    Ok((Request { method, target, headers, body }, Batch { places, database, is_routed_by_tag }))
}

/// InfluxDB takes no field and no tag with the name `time`, and may leave it out without an error.
fn rename_time(reading: &mut Reading) {
    let Reading { series, fields, .. } = reading;
    let free_name = |is_taken: &dyn Fn(&str) -> bool| {
        let mut name = "time_".to_owned();
        while is_taken(&name) {
            name.push('_');
        }
        name
    };
    if let Some(value) = series.tags.remove("time") {
        series.tags.insert(free_name(&|name| series.tags.contains_key(name)), value);
    }
    if let Some(place) = fields.iter().position(|(name, _)| name == "time") {
        let name = free_name(&|name| fields.iter().any(|(other, _)| other == name));
        if let Some(field) = fields.get_mut(place) {
            field.0 = name;
        }
    }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;

    fn request(section: &str, lines: &[&str]) -> (Request, Vec<usize>) {
        let output = config(section).unwrap().outputs.remove(0);
        let entries =
            lines.iter().map(|text| Entry { sequence: 0, bytes: line::reading(text).encode() }).collect();
        let (request, batch) =
            write(&output, &output.servers[0].url, &entries, 1000, &Floats::open("".into())).unwrap();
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
}

//! Publishes the TXT records of the DNS challenge, and withdraws them.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use hickory_proto::op::{Message, ResponseCode, update_message};
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::{Name, RData, Record, RecordSet, TSigner};
use http::Request;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http_body_util::Full;
use jiff::Timestamp;
use serde::Serialize;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::error::AcmeError;
use crate::http::Http;
use crate::settings::invalid;

const TIMEOUT: Duration = Duration::from_secs(30);
const TTL: u32 = 60;
const PORT: u16 = 53;

/// Who changes the zone.
pub(crate) enum Provider {
    /// A DNS server that takes signed updates.
    Rfc2136 { server: String, zone: Name, signer: TSigner },
    /// A web service with the protocol of lego's `httpreq`.
    Webhook { url: String, authorization: Option<String> },
}

/// A challenge's record, as the webhook gets it.
#[derive(Serialize)]
pub(crate) struct Txt {
    pub(crate) fqdn: String,
    pub(crate) value: String,
}

#[derive(Clone, Copy)]
pub(crate) enum Change {
    Publish,
    Withdraw,
}

impl Provider {
    pub(crate) async fn change(&self, http: &Http, change: Change, record: &Txt) -> Result<(), AcmeError> {
        match self {
            Self::Webhook { url, authorization } => {
                call_webhook(http, url, authorization.as_deref(), change, record).await
            }
            Self::Rfc2136 { server, zone, signer } => {
                let sent = tokio::time::timeout(TIMEOUT, update(server, zone, signer, change, record)).await;
                let server = server.clone();
                match sent.map_err(io::Error::from).flatten() {
                    Ok(ResponseCode::NoError) => Ok(()),
                    Ok(code) => Err(AcmeError::UpdateRefused { server, code }),
                    Err(source) => Err(AcmeError::Update { server, source }),
                }
            }
        }
    }
}

async fn call_webhook(
    http: &Http,
    url: &str,
    authorization: Option<&str>,
    change: Change,
    record: &Txt,
) -> Result<(), AcmeError> {
    let action = match change {
        Change::Publish => "present",
        Change::Withdraw => "cleanup",
    };
    let url = format!("{}/{action}", url.trim_end_matches('/'));
    let mut request = Request::post(&url).header(CONTENT_TYPE, "application/json");
    if let Some(value) = authorization {
        request = request.header(AUTHORIZATION, value);
    }
    let content = Full::new(Bytes::from(serde_json::json!(record).to_string()));
    let request = request.body(sampan_http::body(content)).map_err(|error| invalid("webhook.url", error))?;
    let status = http.send(request).await?.status();
    if status.is_success() { Ok(()) } else { Err(AcmeError::Webhook { url, status }) }
}

/// Sends an update by TCP, and returns the server's verdict. That is not verified: the authority checks the record itself.
async fn update(
    server: &str,
    zone: &Name,
    signer: &TSigner,
    change: Change,
    record: &Txt,
) -> io::Result<ResponseCode> {
    let name = Name::from_ascii(&record.fqdn).map_err(io::Error::other)?;
    if !zone.zone_of(&name) {
        return Err(io::Error::other(format!("{name} is not in the zone {zone}")));
    }
    let text = TXT::try_new([record.value.as_bytes()].into_iter()).map_err(io::Error::other)?;
    let records = RecordSet::from(Record::from_rdata(name, TTL, RData::TXT(text)));
    let mut message = match change {
        Change::Publish => update_message::append(records, zone.clone(), false, false),
        Change::Withdraw => update_message::delete_by_rdata(records, zone.clone(), false),
    };
    message.finalize(signer, Timestamp::now().as_second().unsigned_abs()).map_err(io::Error::other)?;
    let request = message.to_vec().map_err(io::Error::other)?;
    let length = u16::try_from(request.len()).map_err(io::Error::other)?;

    let has_port = server.contains(':') && server.parse::<IpAddr>().is_err();
    let mut stream =
        if has_port { TcpStream::connect(server).await? } else { TcpStream::connect((server, PORT)).await? };
    stream.write_all(&[length.to_be_bytes().as_slice(), &request].concat()).await?;
    let mut response = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut response).await?;
    Ok(Message::from_vec(&response).map_err(io::Error::other)?.metadata.response_code)
}

//! The operations that a script can start on a channel. Pure.

use std::time::Duration;

use sampan_guest::net::ClientTls;

use crate::engine::{Arguments, Plain};

#[derive(Debug, PartialEq)]
pub enum Io {
    /// Opens the channel, and ends with the response's status and headers, and with its body if that is small.
    Fetch(Outgoing),
    /// Opens the channel.
    Connect(String, u16),
    /// Has the name that the server's certificate must have.
    StartTls(String, ClientTls),
    /// Probes the peer after this time of silence, or never.
    KeepAlive(Option<Duration>),
    /// Makes a socket a WebSocket's client. These bytes were read beyond the handshake.
    Frame(Vec<u8>),
    /// Fails when the client of a request has left.
    Watch,
    /// Ends with bytes or a message, or without a value at the end.
    Read {
        /// Whether the time limit of its `fetch` applies.
        is_timed: bool,
    },
    /// Bytes, or for a WebSocket also a text.
    Write(Plain),
    /// Ends the writing, a WebSocket's with this code and reason.
    End(Option<(u16, String)>),
}

/// A request of the script.
#[derive(Debug, PartialEq, Eq)]
pub struct Outgoing {
    pub method: String,
    /// With its colon.
    pub scheme: String,
    pub host: String,
    pub path: String,
    pub headers: Vec<(String, String)>,
    /// `None` if it is written to the channel.
    pub body: Option<Vec<u8>>,
}

impl Io {
    pub fn read(mut arguments: Arguments) -> Result<Self, String> {
        Ok(match arguments.text()?.as_str() {
            "fetch" => Self::Fetch(Outgoing {
                method: arguments.text()?,
                scheme: arguments.text()?,
                host: arguments.text()?,
                path: arguments.text()?,
                headers: arguments.pairs()?,
                body: arguments.optional(Arguments::bytes)?,
            }),
            "connect" => {
                let host = arguments.text()?;
                Self::Connect(host, arguments.integer()?.try_into().map_err(|_| "invalid port")?)
            }
            "tls" => {
                let name = arguments.text()?;
                let mut tls = ClientTls::default();
                tls.authorities = arguments.optional(Arguments::bytes)?;
                tls.identity =
                    arguments.optional(Arguments::bytes)?.zip(arguments.optional(Arguments::bytes)?);
                tls.alpn = arguments.optional(Arguments::text)?;
                tls.is_insecure = arguments.integer()? != 0;
                Self::StartTls(name, tls)
            }
            "keepAlive" => Self::KeepAlive(
                Some(Duration::from_millis(arguments.number()? as u64)).filter(|idle| !idle.is_zero()),
            ),
            "frame" => Self::Frame(arguments.bytes()?),
            "watch" => Self::Watch,
            "read" => Self::Read { is_timed: arguments.optional(Arguments::integer)? == Some(1) },
            "write" => Self::Write(arguments.0.next().unwrap_or_default()),
            _ => match arguments.optional(Arguments::integer)? {
                Some(code) => Self::End(Some((code as u16, arguments.text()?))),
                None => Self::End(None),
            },
        })
    }
}

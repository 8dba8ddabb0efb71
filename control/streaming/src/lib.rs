//! Several streams over one upgraded connection, as Kubernetes' clients speak it for port-forward, exec and
//! attach.
//!
//! [`upgrade`] finds out which protocol a request wants, and answers it. Then the connection carries
//! [`Substream`]s: those that the client opens, with headers, over SPDY/3.1 ([`spdy`], also inside a
//! WebSocket: [`websocket::tunnel`]), or a fixed number of numbered ones over WebSocket messages
//! ([`channels`]). The caller decides what the streams are used for; [`remote_command`] has those of a
//! command, and [`relay`] carries them between a client and a node.
//!
//! Neither protocol lets one stream wait while others go on: clients do not wait for SPDY's windows. Each stream
//! may have a good deal unread before it holds up the others.

pub mod channels;
pub mod relay;
pub mod remote_command;
pub mod spdy;
mod substream;
pub mod upgrade;
pub mod websocket;

pub use substream::{Substream, queued_bytes};

/// How long a client may take to close its connection after this side has sent everything. A connection that is closed
/// while something is unread loses what is on its way to the client, which may read slowly.
const LINGER: std::time::Duration = std::time::Duration::from_secs(3600);

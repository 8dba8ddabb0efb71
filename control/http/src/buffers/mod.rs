//! The memory of connections: how large their buffers are on this machine ([`Sizes`]), how they are leased from the
//! budget ([`Allowance`]), the kernel's buffers ([`socket`]), copying between two connections ([`copy`]), and relaying
//! [`datagrams`].
//!
//! A connection costs little while it is idle, and much when its receiver does not read: then every buffer on the way is
//! full. So the two are leased apart, as a *connection* and as a *transfer*.

mod allowance;
pub mod copy;
pub mod datagrams;
pub mod relayed;
mod sizes;
pub mod socket;

pub use allowance::{Account, Allowance, Allowances, Pools, Reservation};
pub use sizes::Sizes;

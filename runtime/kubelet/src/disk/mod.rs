//! A disk that is full or read-only: how that is noticed, where pods' files go meanwhile, and who filled it.

mod overflow;
mod state;
pub(crate) mod users;

pub use overflow::Overflow;
pub use state::DiskState;

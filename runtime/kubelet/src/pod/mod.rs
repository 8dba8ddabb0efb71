//! The pure half of pod workers: the pod's specification, its state on the node, what to do next, and its
//! status. No module here does I/O or reads a clock; [`crate::manager`] passes events in and carries out
//! actions.

pub mod admission;
pub mod backoff;
mod clock;
pub mod conditions;
pub mod container_status;
pub mod ephemeral;
pub mod event;
pub mod health;
pub mod ledger;
pub mod phase;
pub mod plan;
pub mod pressures;
pub mod problems;
pub mod recall;
pub mod resize;
pub mod resources;
pub mod restart;
pub mod spec;
pub mod state;
pub mod status;
pub mod stop;
mod sub_path_edits;

pub use event::Event;
pub use plan::{Action, Plan, plan};
pub use state::PodState;

//! The scheduler: gives every pod that has none a node, and says why where it cannot.
//!
//! Flow: informers → [`cache`] (nodes and what stands on them) and [`queue`] (pods that wait) →
//! [`schedule`] (pure: filter, score, pick) and, where no node takes the pod, [`preemption`] (pure) →
//! [`scheduler`] (assume, bind, make room, or report). A client of the API like any other; it never
//! touches a node or the store.

mod act;
pub mod cache;
pub mod framework;
pub mod images;
pub mod look_up;
pub mod matcher;
pub mod platforms;
pub mod plugins;
pub mod pod;
pub mod preemption;
pub mod profile;
pub mod queue;
pub mod resources;
pub mod schedule;
pub mod scheduler;
pub mod storage;
pub mod tallies;
pub mod topology;

pub use look_up::LookUp;
pub use profile::Profiles;
pub use scheduler::Scheduler;

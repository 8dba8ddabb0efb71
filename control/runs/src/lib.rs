//! Runs: work that must happen once, such as a migration or a day's closing. Pure.
//!
//! A run is an event, so its records outlive its Job and its pods. There are two:
//!
//! | record | kept by | decides |
//! |---|---|---|
//! | [`Series`] | the node that starts the pods | whether a pod starts, whoever has made it |
//! | [`Runs`] | whoever applies a Job: a Release, or `sampan dev` | whether the Job is created, and what has become of it |

mod identity;
mod records;
mod series;
mod table;

pub use identity::{ANNOTATION, Attempt, Direction, RECORDED, Run, inputs};
pub use records::{JobRecord, JobState, Outcome, Runs, Undoing, job_name};
pub use series::{Admission, End, History, Refusal, Series};
pub use table::{Case, Occasion, Treatment, treatment};

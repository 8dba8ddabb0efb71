//! A container's arguments and environment, as Kubernetes builds them. Pure: the caller has
//! fetched the objects that the container refers to ([`ReferencedObjects`]).

pub mod build;
pub mod error;
pub mod expand;
pub mod field;
pub mod file;
pub mod links;
pub mod refs;
pub mod resource;

pub use build::{ProcessSpec, build};
pub use error::EnvError;
pub use expand::{MAX_BYTES, expand};
pub use refs::{ReferencedNames, ReferencedObjects};

//! What the images that are configured by Telegraf's files have in common: the loader of these files, the container's
//! variables, and the topics, statuses, commands and outbox of a poller. It knows no protocol of devices.

mod broker;
pub mod command;
pub mod config;
pub mod health;
mod image;
mod latest;
pub mod layout;
mod reading;
pub mod requests;
mod retained;
pub mod settings;
mod source;
mod timestamps;

pub use self::broker::Broker;
pub use self::image::Image;
pub use self::latest::RetainedSeries;
pub use self::reading::{Now, Reading, Series, TYPED, Tags, topic_level};
pub use self::source::{CHECK_INTERVAL, Source};
pub use self::timestamps::Timestamps;

//! Telegraf's files: their text, their sections, and the keys that all plugins share. Pure.

mod budget;
mod document;
mod filter;
mod section;
mod text;

pub use self::budget::Budget;
pub use self::document::{Defaults, Document, Files, Ignored, read};
pub use self::filter::{Filter, matches, patterns};
pub use self::section::{Result, Section};
pub use self::text::{Variables, decode};

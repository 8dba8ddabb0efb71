//! The data formats whose configuration says what a message means, and the memory that their readings may take.

use super::{Parsed, json_v2, value};

/// The measurement of a reading for which nothing names one.
pub const MEASUREMENT: &str = "mqtt_consumer";

pub enum Parser {
    Value(value::Config),
    JsonV2(Vec<json_v2::Config>),
}

/// The memory that is left for the readings of a message.
#[derive(Clone, Copy)]
pub struct Limit {
    pub bytes: usize,
    /// What a reading takes besides its measurement, tags and fields.
    pub reading_bytes: usize,
}

impl Parser {
    /// Passes on all readings of a payload, or none.
    pub fn parse(
        &self,
        payload: &[u8],
        limit: Limit,
        now: i64,
        pass: &mut dyn FnMut(Parsed),
    ) -> Result<(), String> {
        match self {
            Self::Value(config) => config.parse(payload, limit, now)?.into_iter().for_each(pass),
            Self::JsonV2(configs) => json_v2::parse(text(payload)?, configs, limit, now)?.for_each(pass),
        }
        Ok(())
    }
}

impl Limit {
    pub fn spend(&mut self, bytes: usize) -> Result<(), String> {
        let error = "its readings would take more than 1 MiB for all outputs together";
        self.bytes = self.bytes.checked_sub(bytes).ok_or(error)?;
        Ok(())
    }
}

/// A payload without a byte order mark, and without the spaces and null bytes around it.
pub(super) fn text(payload: &[u8]) -> Result<&str, String> {
    let text = sampan_files::utf8(payload).ok_or("it is not UTF-8")?;
    Ok(text.trim_matches('\0').trim())
}

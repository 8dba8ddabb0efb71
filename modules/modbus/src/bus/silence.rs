//! Why a request has no response that counts, in words that name the cure.

use std::io::{self, ErrorKind};

use sampan_guest::modbus::{Error, Failure, Quirk};
use sampan_telegraf::health::State;

pub const NO_RESPONSE: &str = "the device does not respond";
/// The exceptions with which a gateway says that the device did not respond.
const GATEWAY_EXCEPTIONS: [u8; 2] = [10, 11];

pub struct Silence {
    pub why: String,
    /// The device's state if that lasts: one with a quirk is not away.
    pub state: State,
}

/// The device's own response, with values or an exception code, or why there is none.
pub fn response(result: &Result<Vec<u16>, Failure>) -> Result<Result<&[u16], u8>, Silence> {
    let (why, error) = match result {
        Ok(words) => return Ok(Ok(words)),
        Err(Failure::Exception(code)) if GATEWAY_EXCEPTIONS.contains(code) => {
            (Error::Exception(*code).to_string(), None)
        }
        Err(Failure::Exception(code)) => return Ok(Err(*code)),
        Err(Failure::NotSent(error)) => (describe_unsent(error), Some(error)),
        Err(Failure::Unconfirmed(error)) => (describe(error), Some(error)),
    };
    let state = if error.and_then(Quirk::of).is_some() { State::Failed } else { State::Unreachable };
    Err(Silence { why, state })
}

pub fn describe(error: &io::Error) -> String {
    match Quirk::of(error) {
        Some(quirk) => format!("{quirk}; {}", cure(quirk)),
        None if error.kind() == ErrorKind::TimedOut => NO_RESPONSE.into(),
        None => error.to_string(),
    }
}

pub fn describe_unsent(error: &io::Error) -> String {
    if Quirk::of(error).is_some() { describe(error) } else { format!("failed to connect: {error}") }
}

fn cure(quirk: Quirk) -> &'static str {
    match quirk {
        Quirk::ExtraBytes => "set workarounds.ignore_extra_bytes = true",
        Quirk::WrongLength => "set workarounds.ignore_length_field = true",
        Quirk::OtherTransaction => {
            "set workarounds.ignore_transaction_id = true if a converter changes the IDs, or raise timeout if it is late"
        }
        Quirk::OtherUnit => "check slave_id, or set workarounds.ignore_unit_id = true",
        Quirk::Echo => "set workarounds.local_echo = true",
        Quirk::Noise => "set workarounds.local_echo to true or false",
    }
}

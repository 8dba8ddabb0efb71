//! Functions on timestamps and durations.

use jiff::Timestamp;
use jiff::tz::TimeZone;

use crate::eval::EvalError;
use crate::value::Val;
use sampan_api::{duration, time};

pub(super) const NAMES: &[&str] = &[
    "duration",
    "getDate",
    "getDayOfMonth",
    "getDayOfWeek",
    "getDayOfYear",
    "getFullYear",
    "getHours",
    "getMilliseconds",
    "getMinutes",
    "getMonth",
    "getSeconds",
    "timestamp",
];

pub(super) fn call<'a>(name: &str, arguments: &[Val<'a>]) -> Result<Option<Val<'a>>, EvalError> {
    Ok(match (name, arguments) {
        ("timestamp", [Val::String(text)]) => {
            let invalid = || EvalError::new("type conversion error from 'string' to 'timestamp'");
            Some(Val::time(Some(time::parse(text).ok_or_else(invalid)?))?)
        }
        ("timestamp", [Val::Int(seconds)]) => Some(Val::time(Timestamp::from_second(*seconds).ok())?),
        ("timestamp", [Val::Time(at)]) => Some(Val::Time(*at)),
        ("duration", [Val::String(text)]) => {
            let invalid = || EvalError::new("type conversion error from 'string' to 'duration'");
            Some(Val::duration(Some(duration::parse_go(text).ok_or_else(invalid)?))?)
        }
        ("duration", [Val::Duration(length)]) => Some(Val::Duration(*length)),
        (name, [Val::Time(at)]) => part(name, *at, TimeZone::UTC).map(Val::Int),
        (name, [Val::Time(at), Val::String(zone)]) => {
            let offset = |text: &str| jiff::fmt::temporal::DateTimeParser::new().parse_time_zone(text).ok();
            let zone = sampan_api::cron::time_zone(zone)
                .or_else(|| offset(zone))
                .or_else(|| offset(&format!("+{zone}")))
                .ok_or_else(|| EvalError::new(format!("unknown time zone {zone}")))?;
            part(name, *at, zone).map(Val::Int)
        }
        (name, [Val::Duration(length)]) => {
            let whole = match name {
                "getHours" => length.as_hours(),
                "getMinutes" => length.as_mins(),
                "getSeconds" => length.as_secs(),
                "getMilliseconds" => i64::try_from(length.as_millis()).unwrap_or(i64::MAX),
                _ => return Ok(None),
            };
            Some(Val::Int(whole))
        }
        _ => None,
    })
}

fn part(name: &str, at: Timestamp, zone: TimeZone) -> Option<i64> {
    let at = at.to_zoned(zone);
    Some(match name {
        "getFullYear" => at.year().into(),
        "getMonth" => i64::from(at.month()) - 1,
        "getDate" => at.day().into(),
        "getDayOfMonth" => i64::from(at.day()) - 1,
        "getDayOfWeek" => at.weekday().to_sunday_zero_offset().into(),
        "getDayOfYear" => i64::from(at.day_of_year()) - 1,
        "getHours" => at.hour().into(),
        "getMinutes" => at.minute().into(),
        "getSeconds" => at.second().into(),
        "getMilliseconds" => at.millisecond().into(),
        _ => return None,
    })
}

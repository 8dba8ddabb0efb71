//! Turns a command into a write, if its value fits the field. Pure.

use std::time::Duration;

use sampan_guest::modbus::{Request, Table};
use sampan_telegraf::Now;
use sampan_telegraf::command::{Accepted, Command, Outcome, Seen, Target};
use serde_json::Value;

use crate::codec::{Codec, Output};
use crate::map::{Device, Field, factor};

/// A command that passed all checks.
#[derive(Debug)]
pub struct Write {
    /// An index into the device's fields.
    pub field: usize,
    pub content: Content,
    pub outcome: Outcome,
    /// For how long it may wait.
    pub lifetime: Duration,
}

#[derive(Debug)]
pub enum Content {
    Request(Request),
    /// A value that becomes a request once the field's scale factor has been read.
    Unscaled(Value),
}

/// The write for a writable field of the device, or why there is none.
pub fn check(
    command: &Command,
    device: &Device,
    index: usize,
    seen: &mut Seen,
    now: Now,
) -> Result<Write, String> {
    let field =
        device.fields.get(index).filter(|field| field.is_writable).ok_or("the field is not writable")?;
    let target = Target { field: &field.name, requires_timestamp: device.options.requires_timestamp };
    let content = |value: &Value| {
        if field.factor.is_none() {
            return encode(device, field, field.codec, value).map(Content::Request);
        }
        check_range(field, value.as_f64().ok_or("the value is not a number")?, 0.0)?;
        Ok(Content::Unscaled(value.clone()))
    };
    let Accepted { write, outcome, lifetime } = command.accept(target, seen, now, content)?;
    Ok(Write { field: index, content: write, outcome, lifetime })
}

/// The request for a value within the field's range, also after rounding. `codec` includes the field's scale factor.
pub fn encode(device: &Device, field: &Field, codec: Codec, value: &Value) -> Result<Request, String> {
    // The codec refuses a fraction if it has no scale, but a command must not depend on the factor being 0 just then.
    let has_unit_factor = field.factor.is_some() && codec.scale == 1.0;
    let words = match value.as_f64() {
        Some(number) if has_unit_factor && value.is_f64() => codec.encode(&number.round().into())?,
        _ => codec.encode(value)?,
    };
    if field.factor.is_some() && factor::is_not_implemented(codec, &words) {
        return Err(format!("{value} would be stored as the mark for a value that is not implemented"));
    }
    let number = |value: &Value| value.as_f64().or_else(|| value.as_bool().map(|on| u8::from(on).into()));
    if let Some(number) = number(value) {
        check_range(field, number, 0.0)?;
    }
    let exact = Codec { output: Output::Float, ..codec };
    if let Some(stored) = exact.decode(&words).ok().as_ref().and_then(number) {
        // The stored value may be off by the error of a binary fraction.
        check_range(field, stored, stored.abs() * 1e-7)?;
    }
    request(device, field, &words).map_err(|error| error.to_string())
}

fn check_range(field: &Field, number: f64, tolerance: f64) -> Result<(), String> {
    if let Some(min) = field.min.filter(|min| number + tolerance < *min) {
        return Err(format!("{number} is below the minimum of {min}"));
    }
    if let Some(max) = field.max.filter(|max| number - tolerance > *max) {
        return Err(format!("{number} is above the maximum of {max}"));
    }
    Ok(())
}

fn request(device: &Device, field: &Field, words: &[u16]) -> std::io::Result<Request> {
    match (field.table, words, device.options.writes_multiple) {
        (Table::Coils, [bit], false) => Ok(Request::write_coil(field.address, *bit != 0)),
        (Table::Coils, [bit], true) => Request::write_coils(field.address, &[*bit != 0]),
        (_, [word], false) => Ok(Request::write_register(field.address, *word)),
        _ => Request::write_registers(field.address, words),
    }
}

#[cfg(test)]
mod tests {
    use sampan_guest::mqtt::Message;

    use super::*;
    use crate::map::tests::devices;

    const MAP: &str = r#"holding_registers = [
        { name = "a", byte_order = "AB", data_type = "FIXED", scale = 0.1, address = [7], writable = true, min = -0.26, max = 0.3 }]"#;
    const NOW: Now = Now { running: Duration::from_secs(20), unix: Duration::from_secs(1000) };

    fn check(extra: &str, message: &Message, seen: &mut Seen) -> Result<Vec<u8>, String> {
        let device = devices(&format!("{extra}\n{MAP}")).remove(0);
        match super::check(&Command::parse("m/1", "a", message), &device, 0, seen, NOW)?.content {
            Content::Request(request) => Ok(request.pdu().to_vec()),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn only_fresh_commands_within_the_range_become_writes() {
        let mut seen = Seen::default();
        for (payload, expected) in [
            ("0.3", Ok(3)),
            (r#"{"value": 0.1, "id": "x", "timestamp": 999}"#, Ok(1)),
            (r#"{"value": 0.1, "id": "x", "timestamp": 999}"#, Err("repeated")),
            (r#"{"value": 0.1, "id": "y", "timestamp": 975}"#, Err("earlier run")),
            (r#"{"value": 0.1, "timestamp": 900}"#, Err("100 seconds")),
            (r#"{"value": 0.1, "timestamp": 1000000}"#, Err("stale")),
            (r#"{"value": 0.1, "timestmp": 1}"#, Err("unknown key")),
            ("0.31", Err("above the maximum")),
            ("-0.26", Err("below the minimum")),
            ("on", Err("not JSON")),
            ("null", Err("not a number")),
            (&"[".repeat(100), Err("nested")),
        ] {
            match (check("", &Message::new("t", payload), &mut seen), expected) {
                (Ok(pdu), Ok(raw)) => assert_eq!(pdu, [6, 0, 7, 0, raw]),
                (Err(error), Err(part)) => assert!(error.contains(part), "{payload}: {error}"),
                (result, _) => panic!("{payload}: {result:?}"),
            }
        }
    }

    #[test]
    fn a_fraction_is_rounded_whatever_the_scale_factor_is() {
        let map = r#"holding_registers = [
            { name = "a", byte_order = "AB", data_type = "UINT16", address = [7], scale_factor = 8, writable = true }]"#;
        let device = devices(map).remove(0);
        let field = &device.fields[0];
        for (exponent, raw) in [(0, 63), (1, 6)] {
            let codec = factor::apply(field.codec, exponent).unwrap();
            assert_eq!(encode(&device, field, codec, &62.6.into()).unwrap().pdu(), [6, 0, 7, 0, raw]);
        }
    }

    #[test]
    fn a_value_is_written_to_its_last_digit() {
        let map = r#"holding_registers = [
            { name = "a", byte_order = "ABCDEFGH", data_type = "FLOAT64-IEEE", scale = 1.0, address = [0, 1, 2, 3], writable = true }]"#;
        let device = devices(map).remove(0);
        // The quick way to parse a number gives 51.24817837550541.
        let command = Command::parse("m/1", "a", &Message::new("t", "51.248178375505404"));
        let write = super::check(&command, &device, 0, &mut Seen::default(), NOW).unwrap();
        let Content::Request(request) = write.content else { panic!("the write is no request") };
        assert_eq!(request.pdu()[6..], 51.248_178_375_505_404_f64.to_be_bytes());
    }

    #[test]
    fn retained_commands_are_refused_and_the_inputs_options_apply() {
        let (plain, seen) = (Message::new("t", "0.1"), &mut Seen::default());
        assert!(
            check("", &Message { retain: true, ..plain.clone() }, seen).unwrap_err().contains("retained")
        );
        assert!(check("require_timestamp = true", &plain, seen).unwrap_err().contains("needs an id"));
        assert_eq!(
            check("workarounds.write_multiple = true", &plain, seen).unwrap(),
            [16, 0, 7, 0, 1, 2, 0, 1]
        );
    }
}

//! Maps as people write them.

use sampan_telegraf::config::{Budget, decode};
use serde_json::json;

use super::*;

const HEAD: &str = "[[inputs.modbus]]\nname = 'm'\ncontroller = 'tcp://meter:502'\n";

pub fn load(text: &str) -> Result<Map, String> {
    parse(
        &[("a.conf".to_owned(), text.to_owned())].into(),
        &|name| (name == "UNIT").then(|| "7".into()),
        &budget(),
    )
}

fn budget() -> Budget {
    Budget::new(crate::IMAGE, sampan_telegraf::settings::LOAD_MEMORY)
}

/// The devices of an input with slave 1.
pub fn devices(keys: &str) -> Vec<Device> {
    load(&format!("{HEAD}slave_id = 1\n{keys}")).unwrap().devices
}

fn request(keys: &str, fields: &str) -> Result<Map, String> {
    load(&format!(
        "{HEAD}configuration_type = 'request'\n[[inputs.modbus.request]]\nfields = [{fields}]\n{keys}"
    ))
}

#[test]
fn a_whole_telegraf_file_gives_its_devices_in_any_encoding() {
    let text = r#"
[global_tags]
  site = "${SITE:-hall}"   # it's ${NOT_SET}
[agent]
  interval = "1m30s"
  flush_interval = "10s"
[[outputs.influxdb_v2]]
  token = "${INFLUX_TOKEN}"
[[inputs.cpu]]
[[inputs.modbus]]
  name = "Zähler/1"
  controller = "file:///dev/ttyUSB0"
  slave_id = ${UNIT}
  name_prefix = "x_"
  fieldexclude = ["d*g"]
  tagexclude = ["type"]
  input_registers = [
    { name = "energy", byte_order = "CDAB", data_type = "UFIXED",
      scale = 0.5, address = [0x10, 0x11], },
    { name = "debug", byte_order = "AB", data_type = "INT16", scale = 1.0, address = [40] },
  ]
"#;
    let windows = text.replace('\n', " \r\n");
    let utf16 = format!("\u{feff}{windows}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [text.into(), format!("\u{feff}{windows}").into_bytes(), utf16] {
        let Map { devices, warnings, .. } = load(&decode(&bytes, &budget()).unwrap()).unwrap();
        assert_eq!(
            warnings,
            ["a.conf: these have no effect: agent.flush_interval, inputs.cpu, outputs.influxdb_v2"]
        );
        let [device] = devices.as_slice() else { panic!("{devices:?}") };
        assert_eq!((device.topic.as_str(), device.options.interval.as_secs()), ("Zähler%2F1/7", 90));
        assert!(matches!(device.link, Link::Serial { baud: 19_200, parity: Parity::Even, .. }));
        assert_eq!(device.series[0].measurement, "x_modbus");
        assert_eq!(
            json!(device.series[0].tags),
            json!({"name": "Zähler/1", "site": "hall", "slave_id": "7"})
        );
        assert_eq!((device.fields.len(), device.fields[0].codec.decode(&[3, 1])), (1, Ok(json!(32_769.5))));
    }
}

#[test]
fn requests_follow_the_optimization_and_the_workarounds() {
    let fields = "{address=0, type='INT16', omit=true}, {address=1, name='a', type='INT32'}, {address=3, name='b', type='INT16'},
        {address=4, type='INT16', omit=true}, {address=8, name='c', type='INT64'}, {address=20, type='INT16', omit=true}";
    for (keys, expected) in [
        ("", "0..5 8..12"),
        ("optimization = 'shrink'", "1..4 8..12"),
        ("optimization = 'max_insert'\noptimization_max_register_fill = 4", "1..12"),
        ("optimization = 'max_insert'\noptimization_max_register_fill = 3", "1..4 8..12"),
        ("[inputs.modbus.workarounds]\none_request_per_field = true", "1..3 3..4 8..12"),
        ("[inputs.modbus.workarounds]\nmax_word_registers_per_request = 3", "0..3 3..5 8..12"),
        (
            "register = 'coil'\n[inputs.modbus.workarounds]\nread_coils_starting_at_zero = true",
            "0..2 3..5 8..9",
        ),
    ] {
        let blocks = request(keys, fields).unwrap().devices.remove(0).blocks;
        let ranges: Vec<_> = blocks.iter().map(|block| format!("{:?}", block.addresses)).collect();
        assert_eq!(ranges.join(" "), expected, "{keys}");
    }
    let many: Vec<_> =
        (0..63).map(|n| format!("{{address={}, name='f{n}', type='INT32'}}", 65_410 + 2 * n)).collect();
    let blocks = request("", &many.join(",")).unwrap().devices.remove(0).blocks;
    assert_eq!([&blocks[0].addresses, &blocks[1].addresses], [&(65_410..65_534), &(65_534..65_536)]);
}

#[test]
fn the_metric_style_joins_requests_across_measurements() {
    let metric = |name, address| {
        format!(
            "[[inputs.modbus.metric]]\nmeasurement = '{name}'\nfields = [{{address={address}, name='v', type='INT16'}}]\n"
        )
    };
    let keys = "configuration_type = 'metric'\noptimization = 'max_insert'\n";
    let device = load(&[HEAD, keys, &metric("a", 0), &metric("b", 30)].concat()).unwrap().devices.remove(0);
    assert_eq!((device.series.len(), device.blocks.len(), &device.blocks[0].addresses), (2, 1, &(0..31)));
}

/// The values of a device's first request, or their errors.
fn decoded(device: &Device, words: &[u16]) -> Vec<Result<String, String>> {
    let value = |index| device.blocks[0].decode(&device.fields, index, words).map(|value| value.to_string());
    (0..device.fields.len()).map(value).collect()
}

#[test]
fn float32_on_one_register_gives_its_neighbours_no_other_type() {
    let energy = "{name='energy', byte_order='ABCD', data_type='FLOAT32', scale=0.001, address=[0,1]}";
    let voltage = "{name='voltage', byte_order='AB', data_type='FLOAT32', scale=0.1, address=[2]}";
    let mixed = load(&format!("{HEAD}holding_registers = [{energy}, {voltage}]")).unwrap();
    assert!(mixed.ambiguity.unwrap().contains("write FLOAT32-IEEE"));
    assert_eq!(Vec::from_iter(mixed.devices[0].fields.iter().map(|field| &field.name)), ["voltage"]);
    let named = energy.replace("FLOAT32", "UFIXED");
    let old = devices(&format!("holding_registers = [{named}, {voltage}]")).remove(0);
    assert_eq!(decoded(&old, &[1, 0, 40_000]), [Ok("65.536".into()), Ok("4000.0".into())]);
    let new = devices(&format!("holding_registers = [{energy}]")).remove(0);
    assert_eq!(decoded(&new, &[0x447a, 0]), [Ok("1.0".into())]);
}

#[test]
fn scale_factors_apply_and_what_is_not_implemented_is_no_value() {
    let fields = "{address=0, name='w', type='INT16', scale_factor='w_sf'}, {address=1, name='w_sf', type='INT16', omit=true},
        {address=2, name='kwh', type='UINT32', scale=0.001, scale_factor=6}";
    let device = request("", fields).unwrap().devices.remove(0);
    assert_eq!((device.blocks.len(), &device.blocks[0].addresses), (1, &(0..7)));
    let minus = |number: u16| number.wrapping_neg();
    for (words, expected) in [
        ([2306, minus(1), 0, 1234, 0, 0, minus(1)], ["230.6", "0.1234"]),
        ([minus(3), 3, 1, 0, 0, 0, 1], ["-3000.0", "655.36"]),
        ([0x8000, 0, 0xffff, 0xffff, 0, 0, 0], ["the value as not implemented"; 2]),
        ([1, 0x8000, 0, 1, 0, 0, 11], ["scale factor as not implemented", "not between -10 and 10"]),
    ] {
        for (result, expected) in decoded(&device, &words).into_iter().zip(expected) {
            assert!(
                result.as_ref().map_or_else(|why| why.contains(expected), |value| value == expected),
                "{result:?}"
            );
        }
    }
}

#[test]
fn no_limit_of_a_request_parts_a_value_from_its_scale_factor() {
    let fields = "{address=0, name='a', type='INT16'}, {address=1, name='b', type='INT16', scale_factor=3},
        {address=2, name='c', type='INT16', scale_factor=3}";
    for (workaround, expected) in [
        ("max_word_registers_per_request = 3", "0..1 1..4"),
        ("one_request_per_field = true", "0..1 1..4 2..4"),
    ] {
        let map = request(&format!("[inputs.modbus.workarounds]\n{workaround}"), fields).unwrap();
        let ranges: Vec<_> =
            map.devices[0].blocks.iter().map(|block| format!("{:?}", block.addresses)).collect();
        assert_eq!(ranges.join(" "), expected);
    }
    let error =
        request("[inputs.modbus.workarounds]\nmax_word_registers_per_request = 2", fields).unwrap_err();
    assert!(error.contains("b (holding 1) and its scale factor do not fit"), "{error}");
}

#[test]
fn what_cannot_be_honoured_is_refused_by_name_and_line() {
    let serial = HEAD.replace("tcp://meter:502", "/dev/ttyS0");
    let coil = "coils = [{name = 'a', address = [0]}]\n";
    for (result, expected) in [
        (
            load(&format!("{HEAD}transmission_mode = 'ASCIIoverTCP'")),
            "a.conf:4: transmission_mode is ASCIIoverTCP",
        ),
        (load(&format!("{serial}[inputs.modbus.rs485]")), "a.conf:4: rs485 is not supported"),
        (load(&format!("{serial}{coil}")), "broadcast"),
        (load(&format!("{HEAD}{coil}timeot = '1s'")), "a.conf:5: timeot is not a known key"),
        (load(&format!("{HEAD}slave_id = ${{NONE}}")), "a.conf:4: a variable is not set"),
        (load(&HEAD.replace("meter", "${NONE}")), "a.conf:3: controller has a variable that is not set"),
        (load(&format!("{HEAD}slave_id = 256\n{coil}")), "from 0 to 255"),
        (load(&format!("{HEAD}metricpass = 'true'")), "metricpass is not supported"),
        (load(&format!("a = {}", "[".repeat(10_000))), "a.conf: tables and lists are nested"),
        (load(&format!("{}a = 1", "a.".repeat(70))), "nested"),
        (load(&format!("a = ${{NONE:-{}}}", "[".repeat(70))), "nested"),
        (
            request("", "{address=0, name='a', type='INT16', scale_factor='b'}"),
            "a.conf:6: scale_factor \"b\" must name",
        ),
        (
            request(
                "",
                "{address=0, name='a', type='INT16', scale_factor='b'}, {address=1, name='b', type='INT32'}",
            ),
            "scale_factor \"b\" must be an integer of 16 bits",
        ),
        (request("", "{address=0, name='a', type='INT16', scale_factor=125}"), "too far"),
        (request("", "{address=0, name='a', type='INT32', scale_factor=1}"), "own registers"),
        (request("", "{address=0, name='a', type='FLOAT32', scale_factor=2}"), "needs an integer"),
        (load(""), "no [[inputs.modbus]]"),
        (request("", "{address=65535, name='a', type='INT32'}"), "a.conf:6: address leaves no room"),
        (request("", "{address=0, name='a', type='INT24'}"), "\"INT24\" is not a known type"),
        (request("", "{address=0, name='a', type='INT16', scale=nan}"), "scale must be a finite number"),
        (request("", "{address=0, name='a', type='BIT', writable=true}"), "whole register"),
        (
            request("register = 'input'", "{address=0, name='a', type='INT16', writable=true}"),
            "holding register",
        ),
        (
            request("", "{address=0, name='a', type='INT16'}, {address=1, name='a', type='INT16'}"),
            "duplicated",
        ),
    ] {
        let error = result.unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_map_beyond_its_memory_is_refused_whatever_makes_it_large() {
    let fields = |count, measurements: usize| -> String {
        let field = |n| {
            format!(
                "{{ address = {n}, name = 'f{n}', type = 'INT16', measurement = 'm{}' }},\n",
                n % measurements
            )
        };
        (0..count).map(field).collect()
    };
    let tags: String = (0..100).map(|n| format!("tags.t{n} = '{}'\n", "x".repeat(250))).collect();
    assert_eq!(request(&tags, &fields(700, 1)).unwrap().devices[0].fields.len(), 700);
    for result in [
        request("", &fields(5000, 1)),
        request(&tags, &fields(100, 100)),
        load(&"\n".repeat(100_000)),
        load(&format!("a = [{}]", "[1],".repeat(10_000))),
        load(&format!("a = '{}'", "x".repeat(600_000))),
        load(&(0..3000).map(|n| format!("a{n}.b = 1\n")).collect::<String>()),
    ] {
        assert!(result.unwrap_err().contains("too large to load in 2048 KiB"));
    }
    let comments = b"  # Z\xe4hler, in Latin-1: 'a' = [{ and so on, to the end of the line\n".repeat(15_000);
    assert_eq!(decode(&comments, &budget()).unwrap(), "\n".repeat(15_000));
    assert!(decode(&vec![0xff; 1 << 20], &budget()).is_err());
}

#[test]
fn devices_of_one_name_on_two_controllers_differ_in_topic_and_tags() {
    let input = format!("{HEAD}slave_id = 1\ncoils = [{{name = 'a', address = [0], writable = true}}]\n");
    let devices = load(&[input.clone(), input.replace("meter:", "other:")].concat()).unwrap().devices;
    assert_eq!([&devices[0].topic, &devices[1].topic], ["m@meter:502/1", "m@other:502/1"]);
    assert_eq!(devices[1].series[0].tags["controller"], "other:502");
    assert!(load(&input.repeat(2)).unwrap_err().contains("two writable fields"));
}

#[test]
fn a_misspelt_section_is_named_by_its_line_beside_a_valid_one_and_alone() {
    let valid = format!("{HEAD}slave_id = 1\ncoils = [{{ name = 'a', address = [0] }}]\n");
    let message = "modbsu is not a known section; did you mean modbus?";
    let map = load(&format!("{valid}[[inputs.modbsu]]")).unwrap();
    assert_eq!((map.devices.len(), map.misspelling), (1, Some(format!("a.conf:6: {message}"))));
    assert_eq!(load("[[inputs.modbsu]]").unwrap_err(), format!("a.conf:1: {message}"));
}

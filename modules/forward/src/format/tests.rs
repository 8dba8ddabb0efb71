//! The formats `json_v2` and `value`, and `topic_parsing`, from their sections to their readings.

use super::line;
use super::parser::Limit;
use super::topic::Topic;
use crate::config::Config;

const OBJECT: &str = "data_format = 'json_v2'\n[[inputs.mqtt_consumer.json_v2]]\nmeasurement_name = 'm'\n";
const WHOLE: &str = "object = [{path = '@this'}]";

fn config(keys: &str) -> Result<Config, String> {
    crate::config::tests::config(&format!(
        "[[inputs.mqtt_consumer]]\n{keys}\n[[outputs.http]]\nurl = 'http://h'"
    ))
}

fn lines(keys: &str, topic: &str, payload: &[u8]) -> Result<Vec<String>, String> {
    let input = config(keys).unwrap().inputs.remove(0);
    let topic = Topic::parse(topic, &input.topic_rules)?;
    let mut lines = Vec::new();
    let limit = Limit { bytes: 1 << 20, reading_bytes: 128 };
    input.parser.unwrap().parse(payload, limit, 7, &mut |mut parsed| {
        topic.apply(&mut parsed.reading);
        lines.push(line::text(&parsed.reading));
    })?;
    Ok(lines)
}

fn json(keys: &str, payload: &str) -> Result<Vec<String>, String> {
    lines(&format!("{OBJECT}{keys}"), "t", payload.as_bytes())
}

#[test]
fn fields_and_tags_are_converted_and_multiplied() {
    let keys = "measurement_name_path = 'kind'\ntimestamp_path = '@at'\ntimestamp_format = 'unix_ms'\n\
                tag = [{path = 'ids'}]\nfield = [{path = 'a.n', type = 'int'}, {path = 'a', type = 'string'}, \
                {path = 'on', type = 'bool', rename = 'is on'}, {path = 'none', optional = true}]";
    let payload = r#"{"kind":"k","@at":2,"ids":[1,12345678],"a":{"n":9007199254740993},"on":"T"}"#;
    let fields = r#"a="{\"n\":9007199254740993}",is_on=true,n=9007199254740993i 2000000"#;
    assert_eq!(json(keys, payload).unwrap(), ["1", "1.2345678e+07"].map(|id| format!("k,ids={id} {fields}")));
}

#[test]
fn an_object_gives_a_reading_for_each_item_of_its_array() {
    let payload =
        r#"{"id":"x","at":3,"phases":[{"n":1,"u":230},{"n":2,"u":null,"i":4}],"box":{"t":5,"no":6}}"#;
    let keys = "object = [{path = '@this', tags = ['id', 'phases_n'], excluded_keys = ['box_no'], \
                timestamp_key = 'at', timestamp_format = 'unix_ns', disable_prepend_keys = true, \
                renames = {phases_u = 'volts'}, fields = {box = 'int'}}]";
    assert_eq!(json(keys, payload).unwrap(), ["m,id=x,n=1 t=5i,volts=230 3", "m,id=x,n=2 i=4,t=5i 3"]);
    let keys = "object = [{path = '@this', included_keys = ['box_t'], tags = ['id']}]";
    assert_eq!(json(keys, payload).unwrap(), ["m,id=x box_t=5 7"]);
    let keys =
        "object = [{path = 'phases', tag = [{path = '#.n'}], field = [{path = '#(n>1)#.i', rename = 'a'}]}]";
    assert_eq!(json(keys, payload).unwrap()[1], "m,n=2 a=4 7");
}

#[test]
fn paths_mean_what_they_do_in_telegraf() {
    let payload = r#"{"a":{"a":{"x":1},"b.c":2,"d[0]":3},"l":[{"k":"a.b","v":4},{"k":"@keys","v":5}]}"#;
    for (path, expected) in [
        ("a.x", &[][..]),
        (r"a.b\.c", &["v=2"]),
        ("a.d[0]", &["v=3"]),
        ("l.#", &["v=2"]),
        ("l.1.v", &["v=5"]),
        ("l.#.v", &["v=4", "v=5"]),
        (r#"l.#(k=="a.b").v"#, &["v=4"]),
        (r#"l.#(k=="@keys")#.v"#, &["v=5"]),
        ("l.@reverse.0.v", &["v=5"]),
        (r#"[{"y":a.a.x}]"#, &["v_y=1"]),
    ] {
        let keys = format!("field = [{{path = '{path}', rename = 'v', optional = true}}]");
        let expected = Vec::from_iter(expected.iter().map(|field| format!("m {field} 7")));
        assert_eq!(json(&keys, payload).unwrap(), expected, "{path}");
    }
}

#[test]
fn a_message_that_does_not_fit_or_is_too_large_is_refused() {
    let list = format!("[{}0]", "0,".repeat(999));
    let members = Vec::from_iter((0..5000).map(|index| format!("\"{index}\":0")));
    for (keys, payload, error) in [
        ("field = [{path = 'a'}]", "{}".into(), "nothing at the path \"a\""),
        ("field = [{path = 'a', type = 'float'}]", r#"{"a":"NaN"}"#.into(), "\"a\" is not a finite number"),
        ("timestamp_path = 'a'\ntimestamp_format = 'unix'", "{}".into(), "no timestamp"),
        (WHOLE, "{".into(), "invalid JSON"),
        (WHOLE, format!("{}{}", "[".repeat(33), "]".repeat(33)), "more than 32 levels"),
        (WHOLE, "[1]".into(), "has no key"),
        (WHOLE, format!("{}{}", "[".repeat(2000), "]".repeat(2000)), "recursion limit"),
        (WHOLE, format!(r#"{{"a":{list},"b":{list},"c":{list}}}"#), "more than 1 MiB"),
        (WHOLE, format!(r#"{{"a":{list},"b":"{}"}}"#, "x".repeat(2000)), "more than 1 MiB"),
        (WHOLE, format!(r#"{{"{0}":{{"{0}":1}}}}"#, "x".repeat(200)), "longer than 256"),
        (WHOLE, format!("{{{}}}", members.join(",")), "more than 4,096"),
    ] {
        let actual = json(keys, &payload).unwrap_err();
        assert!(actual.contains(error), "{actual}");
    }
}

#[test]
fn the_deepest_message_fits_in_half_of_the_stack() {
    let payload = format!("{}1{}", r#"{"a":"#.repeat(32), "}".repeat(32));
    let thread = std::thread::Builder::new().stack_size(256 << 10).spawn(move || json(WHOLE, &payload));
    assert_eq!(thread.unwrap().join().unwrap().unwrap().len(), 1);
}

#[test]
fn a_value_is_the_last_word_of_a_message_unless_it_is_a_string() {
    for (data_type, payload, expected) in [
        ("", &b"1 -2\n\0"[..], Some("-2i")),
        ("integer", b"2.5", None),
        ("float", b"2.5", Some("2.5")),
        ("float", b"inf", None),
        ("boolean", b"True", Some("true")),
        ("string", b" a b ", Some("\"a b\"")),
        ("auto_float", b"off", Some("\"off\"")),
        ("base64", b"\xff\0", Some("\"/wA=\"")),
    ] {
        let actual = lines(&format!("data_format = 'value'\ndata_type = '{data_type}'"), "t", payload);
        assert_eq!(actual.ok(), expected.map(|value| vec![format!("mqtt_consumer value={value} 7")]));
    }
}

#[test]
fn each_rule_that_matches_a_topic_takes_its_levels() {
    let keys = "data_format = 'value'\ntopic_parsing = [\
                {topic = 'a/+/+', measurement = '_/m/_', fields = '_/_/n', types = {n = 'int'}}, \
                {topic = '+/#/9', tags = 'first/#/last'}]";
    for (topic, expected) in [
        ("a/b/9", Some("b,first=a,last=9 value=1i,n=9i 7")),
        ("a/b/c/9", Some("mqtt_consumer,first=a,last=9 value=1i 7")),
        ("9", Some("mqtt_consumer value=1i 7")),
        ("a/b/c", None),
    ] {
        assert_eq!(lines(keys, topic, b"1").ok(), expected.map(|line| vec![line.to_owned()]), "{topic}");
    }
}

#[test]
fn what_is_not_supported_is_refused_by_name_and_what_has_no_effect_warns() {
    for (keys, expected) in [
        ("field = [{path = 'a.@keys'}]", "path has \"@keys\", which is not supported"),
        ("field = [{path = '[a,!true]'}]", "path has \"!true]\""),
        ("field = [{rename = 'a'}]", "path is missing"),
        ("timestamp_path = 'a'", "timestamp_format is missing"),
        ("timestamp_path = 'a'\ntimestamp_format = 'RFC822'", "timestamp_format \"RFC822\" is not supported"),
        (
            "timestamp_path = 'a'\ntimestamp_timezone = 'Local'",
            "timestamp_timezone \"Local\" is not supported",
        ),
        (
            "[[inputs.mqtt_consumer.topic_parsing]]\ntopic = 'a/+'\ntags = 'b'",
            "tags must have as many levels",
        ),
    ] {
        let error = config(&format!("{OBJECT}{keys}")).err().unwrap();
        assert!(error.contains(expected), "{error}");
    }
    let keys = "name_override = 'n'\ntimestamp_format = 'unix'\nfield = [{path = 'a', type = 'double'}]";
    let warnings = config(&format!("{OBJECT}{keys}")).unwrap().warnings;
    for key in ["name_override", "timestamp_format", "type"] {
        assert!(warnings.iter().any(|warning| warning.contains(&format!("{key} has no effect"))), "{key}");
    }
}

use sampan_api::structural::{Schema, conform};
use serde_json::json;

use super::*;

fn schema() -> Value {
    json!({
        "type": "object",
        "properties": {
            "spec": {
                "type": "object",
                "required": ["cron"],
                "properties": {
                    "cron": {"type": "string", "pattern": r"^(\d+|\*)(/\d+)?(\s+(\d+|\*)(/\d+)?){4}$"},
                    "replicas": {"type": "integer", "minimum": 1, "maximum": 10, "default": 1},
                    "mode": {"type": "string", "enum": ["On", "Off"], "default": "On"},
                    "port": {"x-kubernetes-int-or-string": true, "anyOf": [{"type": "integer"}, {"type": "string"}]},
                    "labels": {"type": "object", "additionalProperties": {"type": "string"}},
                    "any": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
                    "since": {"type": "string", "format": "date-time", "nullable": true},
                    "template": {"type": "object", "x-kubernetes-embedded-resource": true},
                    "ports": {
                        "type": "array", "maxItems": 3,
                        "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
                        "items": {"type": "object", "required": ["name"], "properties": {
                            "name": {"type": "string", "maxLength": 4},
                            "tls": {"type": "object", "default": {}, "properties": {"on": {"type": "boolean", "default": true}}},
                        }},
                    },
                    "either": {"type": "object", "properties": {"a": {"type": "string"}, "b": {"type": "string"}},
                        "oneOf": [{"required": ["a"]}, {"required": ["b"]}]},
                },
            },
        },
    })
}

fn conformed(mut object: Value) -> (Value, Vec<String>) {
    let unknown = conform(&Schema::read(&schema()), &mut object).unwrap();
    (object, unknown)
}

#[test]
fn unknown_fields_go_and_defaults_come() {
    let (object, unknown) = conformed(json!({
        "apiVersion": "example.com/v1", "kind": "CronTab", "metadata": {"name": "a", "nmae": "b"}, "top": 1,
        "spec": {
            "cron": "x", "mode": null, "since": null, "labels": {"a": "b"}, "any": {"deep": {"er": null}},
            "template": {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "x"}, "spec": {}},
            "ports": [{"name": "a", "prot": 1}],
        },
    }));
    assert_eq!(unknown, ["metadata.nmae", "spec.ports[0].prot", "spec.template.spec", "top"]);
    assert_eq!(
        object,
        json!({
            "apiVersion": "example.com/v1", "kind": "CronTab", "metadata": {"name": "a"},
            "spec": {
                "cron": "x", "mode": "On", "replicas": 1, "since": null, "labels": {"a": "b"},
                "any": {"deep": {"er": null}},
                "template": {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "x"}},
                "ports": [{"name": "a", "tls": {"on": true}}],
            },
        })
    );
    assert_eq!(conformed(object.clone()), (object, vec![]), "again, nothing changes");
}

#[test]
fn complaints_read_as_in_kubernetes() {
    let schema = Schema::read(&schema());
    let cases = [
        (json!({"cron": "* * * * *"}), vec![]),
        (json!({}), vec!["spec.cron: Required value"]),
        (
            json!({"cron": "* *"}),
            vec![
                r#"spec.cron: Invalid value: "* *": spec.cron in body should match '^(\d+|\*)(/\d+)?(\s+(\d+|\*)(/\d+)?){4}$'"#,
            ],
        ),
        (
            json!({"cron": 5}),
            vec![
                r#"spec.cron: Invalid value: "integer": spec.cron in body must be of type string: "integer""#,
            ],
        ),
        (
            json!({"cron": "* * * * *", "replicas": 11, "mode": "Up", "port": true}),
            vec![
                r#"spec.mode: Unsupported value: "Up": supported values: "On", "Off""#,
                r#"spec.port: Invalid value: "boolean": spec.port in body must be of type integer,string: "boolean""#,
                r#"<nil>: Invalid value: "": "spec.port" must validate at least one schema (anyOf)"#,
                r#"spec.port: Invalid value: "boolean": spec.port in body must be of type integer: "boolean""#,
                "spec.replicas: Invalid value: 11: spec.replicas in body should be less than or equal to 10",
            ],
        ),
        (
            json!({"cron": "* * * * *", "since": "yesterday"}),
            vec![
                r#"spec.since: Invalid value: "yesterday": spec.since in body must be of type date-time: "yesterday""#,
            ],
        ),
        (
            json!({"cron": "* * * * *", "ports": [{"name": "a"}, {"name": "a"}, {"name": "longer"}, {}]}),
            vec![
                "spec.ports: Too many: 4: must have at most 3 items",
                r#"spec.ports[1]: Duplicate value: {"name":"a"}"#,
                "spec.ports[2].name: Too long: may not be more than 4 bytes",
                "spec.ports[3].name: Required value",
            ],
        ),
        (
            json!({"cron": "* * * * *", "either": {"a": "1", "b": "2"}}),
            vec![
                r#"<nil>: Invalid value: "": "spec.either" must validate one and only one schema (oneOf). Found 2 valid alternatives"#,
            ],
        ),
        (
            json!({"cron": "* * * * *", "template": {}}),
            vec![
                "spec.template.apiVersion: Required value: must not be empty",
                "spec.template.kind: Required value: must not be empty",
            ],
        ),
    ];
    for (spec, expected) in cases {
        let errors = validate(&schema, &json!({"spec": spec}), None);
        let texts: Vec<String> = errors.iter().map(ToString::to_string).collect();
        assert_eq!(texts, expected, "{spec}");
    }
}

#[test]
fn what_an_update_leaves_alone_is_not_judged_again() {
    let schema = Schema::read(&schema());
    let old = json!({"spec": {"cron": "bad", "ports": [{"name": "longer"}]}});
    let new = json!({"spec": {"cron": "bad", "replicas": 11, "ports": [{"name": "b"}, {"name": "longer"}]}});
    let errors = validate(&schema, &new, Some(&old));
    let paths: Vec<&str> = errors.iter().map(|error| error.path.as_str()).collect();
    assert_eq!(paths, ["spec.replicas"]);
}

#[test]
fn only_structural_schemas_are_taken() {
    assert_eq!(check(&schema(), &FieldPath::new("s")), []);
    let field = |field: Value| json!({"type": "object", "properties": {"f": field}});
    let cases = [
        (json!({}), "s.type: Required value: must not be empty at the root"),
        (json!({"type": "string"}), r#"s.type: Invalid value: "string": must be object at the root"#),
        (
            field(json!({})),
            "s.properties[f].type: Required value: must not be empty for specified object fields",
        ),
        (field(json!({"type": "array"})), "s.properties[f].items: Required value: must be specified"),
        (
            field(
                json!({"type": "object", "properties": {"a": {"type": "string"}}, "additionalProperties": false}),
            ),
            "s.properties[f].additionalProperties: Forbidden: additionalProperties and properties are mutual exclusive",
        ),
        (
            field(json!({"type": "string", "anyOf": [{"type": "string"}]})),
            "s.properties[f].anyOf[0].type: Forbidden: must be empty to be structural",
        ),
        (
            field(json!({"type": "integer", "default": "a"})),
            r#"s.properties[f].default: Invalid value: "string":  in body must be of type integer: "string""#,
        ),
    ];
    for (schema, expected) in cases {
        let errors = check(&schema, &FieldPath::new("s"));
        assert_eq!(errors.iter().map(ToString::to_string).collect::<Vec<_>>(), [expected], "{schema}");
    }
}

/// Any JSON, with the words of schemas in it.
fn json_value() -> impl proptest::strategy::Strategy<Value = Value> {
    use proptest::prelude::*;
    const WORDS: &str = "type|object|array|string|integer|properties|items|additionalProperties|default|required|enum|not|anyOf|spec|a|x-kubernetes-list-type|map|set|x-kubernetes-preserve-unknown-fields";
    let word = prop::sample::select(WORDS.split('|').map(str::to_owned).collect::<Vec<_>>());
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        (-2i64..3).prop_map(Value::from),
        word.clone().prop_map(Value::from)
    ];
    leaf.prop_recursive(5, 40, 5, move |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            prop::collection::hash_map(word.clone(), inner, 0..5)
                .prop_map(|members| Value::Object(members.into_iter().collect())),
        ]
    })
}

proptest::proptest! {
    #[test]
    fn no_schema_and_no_object_makes_it_panic(schema in json_value(), object in json_value()) {
        check(&schema, &FieldPath::root());
        let read = Schema::read(&schema);
        let mut conformed = object.clone();
        if conform(&read, &mut conformed).is_ok() {
            let once = conformed.clone();
            conform(&read, &mut conformed).unwrap();
            proptest::prop_assert_eq!(once, conformed);
        }
        validate(&read, &object, None);
    }
}

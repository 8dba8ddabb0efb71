//! API objects: JSON, YAML, protobuf, patches, schemas.

use std::borrow::Cow;
use std::path::Path;

use sampan_api::apply::{self, Author, Owned, Type, Versions, Write};
use sampan_api::schema::{self, Message};
use sampan_api::{codec, patch, strict, structural};
use serde_json::{Value, json};

use crate::engine::Target;
use crate::mutate::{Format, field};

fn message() -> &'static Message {
    schema::kind("", "v1", "Pod").unwrap()
}

fn pod() -> Value {
    let owned = json!({"f:spec": {"f:containers": {"k:{\"name\":\"a\"}": {".": {}, "f:image": {}}}},
        "f:metadata": {"f:finalizers": {"v:\"x\"": {}}}});
    let managed = json!([{"manager": "m", "operation": "Apply", "apiVersion": "v1", "fieldsType": "FieldsV1", "fieldsV1": owned}]);
    json!({"apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": "p", "labels": {"a/b": "c"}, "finalizers": ["x", "y"], "managedFields": managed},
        "spec": {"volumes": [{"name": "v", "emptyDir": {}}], "containers": [
            {"name": "a", "image": "i", "args": ["1"], "ports": [{"containerPort": 80, "protocol": "TCP"}]},
            {"name": "b", "resources": {"limits": {"cpu": "100m"}}, "livenessProbe": {"tcpSocket": {"port": 80}}}]}})
}

#[test]
fn json_bodies() {
    Target::new("json", Format::Json, &[pod().to_string()]).run(|input| {
        let Ok(mut decoded) = codec::json::decode(input) else { return false };
        let is_valid = strict::conform(message(), &mut decoded.value).is_ok();
        strict::normalize(message(), &mut decoded.value);
        is_valid
    });
}

#[test]
fn yaml_bodies_and_manifests() {
    let seeds = [
        "apiVersion: v1\nkind: ConfigMap\nmetadata: &m\n  name: a\n  labels: {<<: *l, b: \"\\u00e9\"}\ndata:\n  k: |-\n    text\n"
            .replace("*l", "{c: 'd'}"),
        "a: &a [1, 0x1f, 1e3, ~, yes]\nb: &b [*a, *a]\nc:\n- - *b\n  - ? k\n    : !!str >\n      v\n".to_owned(),
        "# c\n---\n{apiVersion: v1, kind: List, items: [{apiVersion: v1, kind: Secret, metadata: {name: a}}]}\n".to_owned(),
        "mirrors:\n  a.example:\n    endpoint: [\"https://b.example\"]\n    rewrite: {\"^a/(.*)\": \"b/$1\"}\n".to_owned(),
    ];
    Target::new("yaml", Format::Text, &seeds).cases(400).base_mib(32).run_text(|text| {
        drop((sampan_manifests::parse(Path::new("a.yaml"), text), sampan_images::Registries::parse(text)));
        codec::yaml::decode(text).is_ok()
    });
}

#[test]
fn protobuf_bodies() {
    let envelope = |version: &str, kind: &str, spec: &[u8]| {
        let label = field(11, &[field(1, b"app"), field(2, b"web")].concat());
        let managed = field(17, &field(7, &field(1, br#"{"f:spec":{}}"#)));
        let metadata = field(1, &[field(1, b"name"), label, field(8, &[8, 100, 16, 5]), managed].concat());
        let kind = field(1, &[field(1, version.as_bytes()), field(2, kind.as_bytes())].concat());
        [b"k8s\0".to_vec(), kind, field(2, &[metadata, field(2, spec)].concat())].concat()
    };
    let limits = field(8, &field(1, &[field(1, b"cpu"), field(2, &field(1, b"100m"))].concat()));
    let container = field(2, &[field(1, b"c"), field(6, &[24, 80]), limits].concat());
    let port = field(1, &[&[24, 80][..], &field(4, &[8, 0, 16, 80])].concat());
    // `not` is the field by which a schema contains another one.
    let schema = field(
        1,
        &[field(5, b"object"), field(28, &field(5, b"string")), field(8, &field(1, b"{}"))].concat(),
    );
    let seeds = [
        envelope("v1", "Pod", &[container, vec![32, 30]].concat()),
        envelope("v1", "Service", &port),
        envelope("apiextensions.k8s.io/v1", "CustomResourceDefinition", &field(7, &field(4, &schema))),
    ];
    Target::new("protobuf", Format::Protobuf, &seeds)
        .cases(2000)
        .run(|input| codec::protobuf::decode(input).is_ok());
}

#[test]
fn json_patches() {
    let seeds = [
        json!([{"op": "add", "path": "/spec/containers/-", "value": {"name": "c"}},
            {"op": "test", "path": "/metadata/labels/a~1b", "value": "c"}, {"op": "remove", "path": "/spec/volumes/0"}]),
        json!([{"op": "copy", "from": "/spec", "path": "/spec/volumes/0"}, {"op": "move", "from": "/kind", "path": "/a"},
            {"op": "replace", "path": "/spec/containers/1/name", "value": [1]}]),
    ];
    // Copies may grow the object up to the limit of a request.
    Target::new("json-patch", Format::Json, &seeds.map(|seed| seed.to_string())).cases(400).base_mib(24).run(
        |input| {
            serde_json::from_slice(input)
                .is_ok_and(|operations| patch::json_patch(&mut pod(), &operations).is_ok())
        },
    );
}

#[test]
fn merge_patches() {
    let seeds = [
        json!({"metadata": {"labels": {"a/b": null}, "$deleteFromPrimitiveList/finalizers": ["x"]},
            "spec": {"$setElementOrder/containers": [{"name": "b"}, {"name": "a"}],
                "containers": [{"name": "a", "ports": [{"containerPort": 80, "$patch": "delete"}]}]}}),
        json!({"spec": {"volumes": [{"name": "v", "$retainKeys": ["name", "secret"], "secret": {}}],
            "containers": [{"$patch": "replace"}, {"name": "c"}]}}),
    ];
    Target::new("merge-patch", Format::Json, &seeds.map(|seed| seed.to_string())).run(|input| {
        let Ok(change) = serde_json::from_slice::<Value>(input) else { return false };
        drop(patch::merge_patch(&mut pod(), &change));
        patch::three_way::merge(Some(message()), &pod(), &change, &pod());
        patch::strategic::apply(message(), pod(), change).is_ok()
    });
}

struct Pods;

impl Versions for Pods {
    fn ty(&self, _: &str) -> Option<Type> {
        Some(Type::Message(message()))
    }

    fn convert<'o>(&self, object: &'o Value, _: &str, _: &str) -> Cow<'o, Value> {
        Cow::Borrowed(object)
    }
}

#[test]
fn server_side_apply() {
    let mut config = pod();
    config["metadata"].as_object_mut().unwrap().remove("managedFields");
    Target::new("apply", Format::Json, &[json!([pod(), config]).to_string()]).cases(400).run(|input| {
        let Ok([live, config]) = serde_json::from_slice::<[Value; 2]>(input) else { return false };
        let author =
            Author { manager: "other", api_version: "v1", subresource: "", time: "2027-01-01T00:00:00Z" };
        let write = Write { author, ignored: &["status"], versions: &Pods };
        apply::after_update(&write, &live, &config);
        apply::apply(&write, &live, &config, Owned::Take).is_ok()
    });
}

#[test]
fn schemas_of_custom_resources() {
    let item =
        json!({"type": "object", "properties": {"n": {"type": "integer", "default": 1, "maximum": 9}}});
    let schema = json!({"type": "object", "properties": {
        "list": {"type": "array", "items": item, "default": [{}]},
        "map": {"type": "object", "additionalProperties": {"x-kubernetes-int-or-string": true, "nullable": true}},
        "inner": {"type": "object", "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true}}});
    let object =
        json!({"list": [{}, {"n": 2}], "map": {"a": 1, "b": null}, "inner": {"metadata": {"name": "a"}}});
    Target::new("schemas", Format::Json, &[json!([schema, object]).to_string()]).run(|input| {
        let Ok([schema, mut object]) = serde_json::from_slice::<[Value; 2]>(input) else { return false };
        structural::conform(&structural::Schema::read(&schema), &mut object).is_ok()
    });
}

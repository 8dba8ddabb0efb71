//! Property tests of everything that the server decodes: valid input is damaged in a few places, and the server must
//! answer without a panic. The seed is fixed; `PROPTEST_RNG_SEED` and `PROPTEST_CASES` make other and longer runs.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::Method;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::{Config, RngSeed, TestRunner};
use sampan_cel::{Budget, Program, Val};
use serde_json::{Value, json};

use crate::harness::{Answer, Cluster, cluster};

const PODS: &str = "/api/v1/namespaces/default/pods";
const POD: &str = r#"{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p", "labels": {"a": "b"}, "finalizers": ["a/b"]},
    "spec": {"activeDeadlineSeconds": 5, "containers": [{"name": "main", "image": "i", "ports": [{"containerPort": 80}],
    "resources": {"limits": {"cpu": "1", "memory": "1Gi"}}, "livenessProbe": {"httpGet": {"port": 80}}}]}}"#;

/// What replaces a word or a sign: values at the edges of their types, and the signs of all grammars.
const PIECES: &str = "|0|-1|2147483648|9223372036854775807|-9223372036854775808|18446744073709551615|1e999|0.5|9Ei|null|true|\
    []|{}|[null]|''|\"\"|é|\u{1F6A3}|\0|\\|\"|'|(|)|[|]|{|}|,|:|.|/|~|!|=|-|?|%|*a|&a |<<|\n|\t| |$patch|delete";

/// `valid` with up to three of its words or signs replaced, by a piece or by another of them.
fn damaged(valid: &str) -> impl Strategy<Value = String> + use<> {
    let words = valid.as_bytes().chunk_by(|a, b| a.is_ascii_alphanumeric() && b.is_ascii_alphanumeric());
    let words: Vec<String> = words.map(|word| String::from_utf8_lossy(word).into()).collect();
    let pieces =
        prop_oneof![select(PIECES.split('|').map(String::from).collect::<Vec<_>>()), select(words.clone())];
    proptest::collection::vec((any::<Index>(), pieces), 1..4).prop_map(move |changes| {
        let mut words = words.clone();
        changes.into_iter().for_each(|(at, piece)| *at.get_mut(&mut words) = piece);
        words.concat()
    })
}

/// The same, or with one value replaced, so that it is still JSON and gets past the parser.
fn damaged_json(valid: &str) -> impl Strategy<Value = String> + use<> {
    let tree: Value = serde_json::from_str(valid).unwrap();
    let values = PIECES.split('|').flat_map(|piece| [serde_json::from_str(piece).ok(), Some(json!(piece))]);
    let values = select(values.flatten().collect::<Vec<Value>>());
    let replaced = (select(pointers(&tree)), values).prop_map(move |(pointer, value)| {
        let mut tree = tree.clone();
        *tree.pointer_mut(&pointer).unwrap() = value;
        tree.to_string()
    });
    prop_oneof![damaged(valid), replaced]
}

/// The JSON pointers of a value and of everything in it.
fn pointers(value: &Value) -> Vec<String> {
    let items = value.as_array().into_iter().flatten().enumerate().map(|(at, item)| (at.to_string(), item));
    let members =
        value.as_object().into_iter().flatten().map(|(name, value)| (name.replace('/', "~1"), value));
    let inner = items
        .chain(members)
        .flat_map(|(step, value)| pointers(value).into_iter().map(move |rest| format!("/{step}{rest}")));
    inner.chain([String::new()]).collect()
}

fn runner() -> TestRunner {
    let config = Config::default();
    let rng_seed = if config.rng_seed == RngSeed::Random { RngSeed::Fixed(1) } else { config.rng_seed };
    TestRunner::new(Config { rng_seed, failure_persistence: None, ..config })
}

/// Sends each input to a server that has the pod `p`. Some must be accepted, or they would only test the first check.
fn check(inputs: impl Strategy<Value = String>, send: impl AsyncFn(&Cluster, String) -> Answer) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let cluster = runtime.block_on(cluster());
    runtime.block_on(cluster.service_account());
    runtime.block_on(cluster.post(PODS, &serde_json::from_str(POD).unwrap())).expect(201);
    let accepted = std::cell::Cell::new(false);
    let outcome = runner().run(&inputs, |input| {
        let answer = runtime.block_on(send(&cluster, input));
        accepted.set(accepted.get() || answer.code.is_success());
        prop_assert!(answer.json()["reason"] != "InternalError", "{answer:?}");
        Ok(())
    });
    outcome.unwrap();
    assert!(accepted.get());
}

fn check_bodies(bodies: impl Strategy<Value = String>, method: &Method, path: &str, media_type: &str) {
    let path = format!("{path}?dryRun=All&fieldManager=m");
    let media_type = format!("application/{media_type}");
    check(bodies, async |c, body| c.ask(method.clone(), &path, &[("content-type", &media_type)], body).await);
}

#[test]
fn json_bodies() {
    check_bodies(damaged_json(&POD.replace("\"p\"", "\"q\"")), &Method::POST, PODS, "json");
}

#[test]
fn yaml_bodies() {
    let valid = "metadata: &a {name: q}\nspec:\n  containers:\n  - <<: *a\n    image: !!str 010\n    args:\n    - |\n      x\n";
    check_bodies(damaged(valid), &Method::POST, PODS, "yaml");
}

#[test]
fn protobuf_bodies() {
    let valid = "k8s\0\n\t\n\x02v1\x12\x03Pod\x12\x11\n\x03\n\x01q\x12\n\x12\x06\n\x01c\x12\x01i\x20\x05";
    check_bodies(damaged(valid), &Method::POST, PODS, "vnd.kubernetes.protobuf");
}

#[test]
fn patches() {
    let operations = r#"[{"op": "add", "path": "/metadata/finalizers/0", "value": "c/d"},
        {"op": "copy", "from": "/metadata/labels", "path": "/metadata/annotations"},
        {"op": "move", "from": "/metadata/finalizers/1", "path": "/metadata/finalizers/0"}]"#;
    let directives = r#"{"metadata": {"$deleteFromPrimitiveList/finalizers": ["a/b"], "labels": {"$retainKeys": ["a"]},
        "annotations": {"$patch": "replace"}}, "spec": {"$setElementOrder/containers": [{"name": "main"}],
        "containers": [{"name": "main", "image": "j"}, {"name": "other", "$patch": "delete"}]}}"#;
    let managers = r#"{"metadata": {"labels": {"a": null}, "managedFields": [{"manager": "n", "operation": "Apply",
        "apiVersion": "v1", "fieldsType": "FieldsV1", "fieldsV1": {"f:spec": {"f:containers": {"k:{\"name\":\"main\"}": {}}}}}]}}"#;
    for (valid, media_type) in [
        (operations, "json-patch+json"),
        (directives, "strategic-merge-patch+json"),
        (managers, "merge-patch+json"),
        (POD, "apply-patch+yaml"),
    ] {
        check_bodies(damaged_json(valid), &Method::PATCH, &format!("{PODS}/p"), media_type);
    }
}

#[test]
fn definitions() {
    let valid = r#"{"metadata": {"name": "as.e.io"}, "spec": {"group": "e.io", "scope": "Cluster",
        "names": {"plural": "as", "kind": "A"}, "versions": [{"name": "v1", "served": true, "storage": true,
        "additionalPrinterColumns": [{"name": "C", "type": "string", "jsonPath": ".a[?(@.b==1)].c[0]"}],
        "schema": {"openAPIV3Schema": {"type": "object", "properties": {"a": {"type": "string", "default": "b",
        "pattern": "^[\\w-]{1,3}\\x41?$", "maxLength": 3, "x-kubernetes-validations": [{"rule": "size(self) > 0"}]}}}}}]}}"#;
    check_bodies(
        damaged_json(valid),
        &Method::POST,
        "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
        "json",
    );
}

#[test]
fn selectors_and_other_parameters() {
    for (name, valid) in [
        ("labelSelector", "a in (b,c),!d,e.io/f!=g,h>1"),
        ("fieldSelector", "metadata.name=a\\,b,spec.nodeName!=c"),
        ("limit", "1"),
        ("timeout", "1.5h"),
    ] {
        check(damaged(valid), async |c, text| {
            c.get(&format!("{PODS}?{name}={}", percent_encode(text.as_bytes(), NON_ALPHANUMERIC))).await
        });
    }
}

#[test]
fn continue_tokens() {
    let valid = r#"{"v": "meta.k8s.io/v1", "rv": 1, "start": "default/p", "at": 9999999999}"#;
    // The timeout ends the wait for a revision that lies ahead.
    check(damaged_json(valid), async |c, token| {
        c.get(&format!("{PODS}?timeout=50ms&limit=1&continue={}", URL_SAFE_NO_PAD.encode(token))).await
    });
}

#[test]
fn bearer_tokens() {
    let valid = r#"{"alg":"ES256","kid":"k"}.{"iss":"i","sub":"system:serviceaccount:default:default","exp":9999999999}.signature"#;
    let encoded =
        |text: String| text.split('.').map(|part| URL_SAFE_NO_PAD.encode(part)).collect::<Vec<_>>().join(".");
    check(
        prop_oneof![damaged(valid).prop_map(encoded), damaged("abcdef.0123456789abcdef")],
        async |c, token| {
            let answer = c
                .post("/apis/authentication.k8s.io/v1/tokenreviews", &json!({"spec": {"token": token}}))
                .await;
            assert_ne!(answer.json()["status"]["authenticated"], true);
            answer
        },
    );
}

#[test]
fn expressions() {
    for valid in [
        "[1,2].map(x,-x*3/4%5-6).sort().slice(0,1).sum()+math.abs(7)",
        "'%.2f %s'.format([1.5,self]).substring(1,3).split('a',2)[0].charAt(0)",
        "(timestamp(1)+duration('1h')-timestamp(2)).getHours()",
        "quantity('1').add(2).sub(quantity('3')).asInteger()",
        "cidr('10.0.0.0/8').masked().containsIP(url('http://a:1').getHost())",
    ] {
        let outcome = runner().run(&damaged(valid), |text| {
            if let Ok(program) = Program::compile(&text) {
                program.check(Vec::new());
                drop(program.evaluate(vec![("self", Val::Int(1))], &mut Budget::default()));
            }
            Ok(())
        });
        outcome.unwrap();
    }
}

#[tokio::test]
async fn deep_nesting_is_refused() {
    let c = cluster().await;
    let path = "/apis/apps/v1/namespaces/default/controllerrevisions";
    for (depth, code) in [(100, 201), (124, 400), (100_000, 400)] {
        let data = format!("{}1{}", r#"{"a":"#.repeat(depth), "}".repeat(depth));
        let body = format!(r#"{{"metadata": {{"generateName": "a"}}, "revision": 1, "data": {data}}}"#);
        for media_type in ["application/json", "application/yaml"] {
            c.ask(Method::POST, path, &[("content-type", media_type)], body.clone()).await.expect(code);
        }
    }
}

#[tokio::test]
async fn an_answer_has_no_more_warnings_than_clients_read() {
    let mut map = json!({"metadata": {"name": "a"}});
    (0..500).for_each(|number| map[format!("unknown{number}")] = json!(1));
    let warnings = cluster().await.post("/api/v1/namespaces/default/configmaps", &map).await.warnings();
    assert!(warnings.len() == 65 && warnings[64].contains("further warnings"), "{warnings:?}");
}

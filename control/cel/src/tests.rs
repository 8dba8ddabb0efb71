use serde_json::{Value, json};

use super::*;

fn run(text: &str, object: &Value) -> Result<String, String> {
    let program = Program::compile(text).map_err(|error| error.to_string())?;
    let value = program.evaluate(vec![("self", Val::of(object, None))], &mut Budget::default());
    value.map_err(|fault| fault.to_string()).map(|value| match value {
        Val::Bool(flag) => flag.to_string(),
        other => functions::string(&other).unwrap_or_else(|| other.type_name().to_owned()),
    })
}

#[test]
fn a_syntax_error_names_its_line_and_column() {
    for (text, expected) in [
        ("1 +", "1:4: expected an expression"),
        ("[1,\n 'ä' 2]", "2:6: expected ']'"),
        ("a # b", "1:3: unexpected character '#'"),
        (r"'\q'", r"1:1: unknown escape \q"),
    ] {
        assert_eq!(Program::compile(text).unwrap_err().to_string(), expected);
    }
}

#[test]
fn expressions_have_their_values() {
    let object = json!({
        "spec": {
            "min": 1, "max": 3, "name": "a-b", "hosts": ["a", "b"], "limit": "500Mi", "rate": 0.5,
            "ports": [{"name": "x", "port": 80}, {"name": "y", "port": 443}],
            "labels": {"app": "web", "tier": "x"}, "with-dash": 1, "namespace": "n",
        },
    });
    for (text, expected) in [
        ("1 + 2 * 3 == 7 && !(7 % 4 == 2)", "true"),
        ("-self.spec.min + 4u == 3", "true"),
        ("self.spec.min <= self.spec.max", "true"),
        ("self.spec.rate * 2 == 1.0", "true"),
        ("has(self.spec.min) && !has(self.spec.none)", "true"),
        ("!has(self.spec.none) || self.spec.none > 5", "true"),
        ("self.spec.none > 5 || true", "true"),
        ("self.spec.hosts.all(h, h.size() == 1)", "true"),
        ("self.spec.hosts.exists(h, h == 'b')", "true"),
        ("self.spec.ports.exists_one(p, p.port > 100)", "true"),
        ("self.spec.ports.map(p, p.name).join(',')", "x,y"),
        ("self.spec.ports.filter(p, p.port == 80)[0].name", "x"),
        ("self.spec.labels.all(k, self.spec.labels[k] != '')", "true"),
        ("self.spec.labels.exists(k, v, k == 'app' && v == 'web')", "true"),
        ("'app' in self.spec.labels && !('z' in self.spec.hosts)", "true"),
        ("self.spec.name.matches('^[a-z]-[a-z]$')", "true"),
        ("self.spec.name.split('-')[1] + \"c\"", "bc"),
        ("quantity(self.spec.limit).isLessThan(quantity('1Gi'))", "true"),
        ("self.spec.with__dash__with + 1", "no such key: with__dash__with"),
        ("self.spec.with__dash__dash", "1"),
        ("self.spec.__namespace__", "n"),
        ("self.spec.?none.orValue('d')", "d"),
        ("self.?spec.?name.hasValue()", "true"),
        ("size(self.spec.hosts) == 2 ? 'two' : 'other'", "two"),
        ("[1, 2, 3].sum() == 6 && [3, 1].max() == 3", "true"),
        ("sets.contains([1, 2], [2]) && math.greatest(1, 5, 3) == 5", "true"),
        ("type(1) == int && type('a') != int", "true"),
        ("duration('1h30m') > duration('80m')", "true"),
        ("timestamp('2025-01-01T00:00:00Z').getFullYear()", "2025"),
        ("cidr('10.0.0.0/8').containsIP('10.1.2.3') && !isIP('x')", "true"),
        ("url('https://example.com:80/a?b=c').getHostname()", "example.com"),
        (r"b'\303\xbf' == b'ÿ' && '\101' == 'A'", "true"),
        ("-9223372036854775808", "-9223372036854775808"),
        ("['tacocat'.indexOf('a', 3), 'tacocat'.lastIndexOf('a', 3)] == [5, 1]", "true"),
        ("'%x %e'.format([-255, 1052.0])", "-ff 1.052000e+03"),
        ("string(timestamp('2026-01-01T00:00:00.25Z'))", "2026-01-01T00:00:00.25Z"),
        ("'%s has %d of %.1f'.format(['a', 2, 3.0])", "a has 2 of 3.0"),
        ("cel.bind(x, self.spec.max, x * x)", "9"),
        ("{'a': 1}.a == 1 && {'a': 1} == {'a': 1.0}", "true"),
        (r#"r'\d' + "\x41" + '''b'''"#, r"\dAb"),
        ("semver('1.2.3').isLessThan(semver('1.10.0'))", "true"),
        ("!format.dns1123Label().validate('ab').hasValue()", "true"),
    ] {
        let got = run(text, &object).unwrap_or_else(|error| error);
        assert_eq!(got, expected, "{text}");
    }
}

#[test]
fn what_cannot_be_done_is_said() {
    let object = json!({"list": [1], "text": "a"});
    for (text, expected) in [
        ("self.none", "no such key: none"),
        ("self.list[3]", "index out of bounds: 3"),
        ("1 / 0", "division by zero"),
        ("9223372036854775807 + 1", "integer overflow"),
        ("self.text + 1", "no such overload"),
        ("other", "undeclared reference to 'other'"),
        ("1 +", "1:4: expected an expression"),
        ("(1", "1:3: expected ')'"),
        ("'a", "1:1: unterminated string literal"),
        ("a b", "1:3: unexpected tokens after the expression"),
    ] {
        assert_eq!(run(text, &object), Err(expected.to_owned()), "{text}");
    }
}

#[test]
fn no_expression_takes_long() {
    let object = json!((0..1000).collect::<Vec<_>>());
    for text in [
        "self.all(a, self.all(b, self.all(c, a + b + c >= 0)))",
        "self.all(a, self.all(b, self == self))",
        "self.all(a, size(self.distinct()) > 0)",
        "self.map(a, self).map(a, a).all(a, self.exists(b, a == self))",
    ] {
        assert_eq!(run(text, &object), Err(EvalError::CostLimitExceeded.to_string()), "{text}");
    }
    assert!(Program::compile(&"(".repeat(10_000)).is_err());
    assert!(Program::compile(&"!".repeat(10_000)).is_err());
    assert!(Program::compile(&format!("a{}", ".b".repeat(10_000))).is_err());
    let long = format!("self{} == 1", ".b".repeat(90));
    assert_eq!(run(&long, &object), Err("no such overload".to_owned()));
    let many = vec!["true"; 5000].join(" && ");
    assert_eq!(run(&many, &object), Ok("true".to_owned()));
}

#[test]
fn a_program_lists_the_variables_that_it_needs() {
    let program = Program::compile("self.x == oldSelf.x && self.y.frobnicate() && math.abs(1) == 1").unwrap();
    assert!(program.mentions("oldSelf") && !program.mentions("other"));
    assert_eq!(program.unknown_function().as_deref(), Some("frobnicate"));
    assert_eq!(Program::compile("size('a') == 1").unwrap().unknown_function(), None);
}

proptest::proptest! {
    #[test]
    fn nothing_that_is_written_makes_it_panic(text in r#"[a-c0-9.()\[\]{}"'!&|?:+*/%<>= -]{0,40}"#) {
        let _ = run(&text, &json!({"a": 1}));
    }
}

#[test]
fn objects_are_made_by_the_names_of_their_types() {
    let object = json!({"spec": {"replicas": 2}});
    for (text, expected) in [
        (
            "Object{spec: Object.spec{replicas: self.spec.replicas + 1, ?none: self.?none}}",
            json!({"spec": {"replicas": 3}}),
        ),
        (
            "Object{metadata: Object.metadata{labels: {'a': 'b'}, __namespace__: 'n'}}",
            json!({"metadata": {"labels": {"a": "b"}, "namespace": "n"}}),
        ),
        (
            "[JSONPatch{op: 'add', path: '/x/' + jsonpatch.escapeKey('a/b'), value: Object.spec{x: [1]}}]",
            json!([{"op": "add", "path": "/x/a~1b", "value": {"x": [1]}}]),
        ),
        ("self.spec.replicas > 1 ? Object{} : Object{spec: 1}", json!({})),
    ] {
        let program = Program::compile(text).unwrap();
        let variables = vec![("self", Val::of(&object, None))];
        let made = program.evaluate(variables, &mut Budget::default()).unwrap().to_json();
        assert_eq!(made, Some(expected), "{text}");
    }
    assert_eq!(Program::compile("Object{a: 1}").unwrap().constructed_type(), Some("Object"));
}

#[test]
fn rights_are_asked_about_one_after_the_other() {
    let text = "authorizer.group('apps').resource('deployments').namespace('n').check('get').allowed()
        && !authorizer.requestResource.check('delete').allowed()
        && authorizer.serviceAccount('n', 'a').path('/x').check('get').reason() == 'so'";
    let program = Program::compile(text).unwrap();
    let mut rights = AccessCache::new(AccessCheck { resource: "pods".into(), ..AccessCheck::default() });
    let mut asked = Vec::new();
    let value = loop {
        let variables = vec![("authorizer", Val::Access(&rights, std::rc::Rc::default()))];
        let question = match program.evaluate(variables, &mut Budget::default()) {
            Err(EvalError::PendingCheck(question)) => *question,
            other => break other.map(|value| value == Val::Bool(true)),
        };
        asked.push((question.verb.clone(), question.resource.clone(), question.path.clone()));
        let allowed = question.verb == "get";
        rights.insert(question, AccessDecision { allowed, reason: "so".into() });
    };
    assert_eq!(value, Ok(true));
    let question = |verb: &str, resource: &str, path: Option<&str>| {
        (verb.to_owned(), resource.to_owned(), path.map(str::to_owned))
    };
    assert_eq!(
        asked,
        [
            question("get", "deployments", None),
            question("delete", "pods", None),
            question("get", "", Some("/x"))
        ]
    );
}

#[test]
fn what_failed_is_a_fault_for_who_needs_it() {
    let failed = Val::Failed(std::rc::Rc::new(EvalError::new("no")));
    let variables = Val::named([("a".to_owned(), failed), ("b".to_owned(), Val::Int(1))]);
    for (text, expected) in [
        ("variables.b == 1 || variables.a == 1", Ok(true)),
        ("variables.a == 1", Err("no".to_owned())),
        ("variables['a'] == 1", Err("no".to_owned())),
    ] {
        let program = Program::compile(text).unwrap();
        let value = program.evaluate(vec![("variables", variables.clone())], &mut Budget::default());
        assert_eq!(value.map(|value| value == Val::Bool(true)).map_err(|fault| fault.to_string()), expected);
    }
}

#[test]
fn variables_that_are_not_declared_are_found() {
    for (text, expected) in [
        ("object.a == 1 && type(1) == int && math.abs(1) == 1", None),
        ("object.all(x, x == y)", Some("y")),
        ("object.all(x, x == 1) && x", Some("x")),
        ("cel.bind(x, object, x) && params.a", Some("params")),
        ("Object{spec: Object.spec{}} == other", Some("other")),
    ] {
        let program = Program::compile(text).unwrap();
        assert_eq!(program.unknown_variable(&["object"]).as_deref(), expected, "{text}");
    }
}

#[test]
fn expressions_are_checked_against_the_fields_of_objects() {
    let deployment = sampan_api::schema::message("io.k8s.api.apps.v1.Deployment").unwrap();
    for (text, expected) in [
        ("object.spec.replicas > 1 && object.metadata.labels['a'] == 'b'", vec![]),
        ("object.spec.template.spec.containers.all(c, c.image.startsWith('x') || size(c.args) == 0)", vec![]),
        (
            "object.spec.replicas > '1'",
            vec!["found no matching overload for '_>_' applied to '(int, string)'"],
        ),
        (
            "'got ' + object.spec.replicas",
            vec!["found no matching overload for '_+_' applied to '(string, int)'"],
        ),
        ("has(object.spec.none)", vec!["undefined field 'none'"]),
        ("object.spec.template.spec.containers.exists(c, c.name)", vec![]),
        ("!object.spec.replicas", vec!["expected type 'bool' but found 'int'"]),
        ("'a' in object.metadata.finalizers && unknown.x > 'a' && oldObject == null", vec![]),
    ] {
        let program = Program::compile(text).unwrap();
        let (_, complaints) = program.check(vec![("object", Ty::Object(deployment))]);
        assert_eq!(complaints, expected, "{text}");
    }
}

#[test]
fn lists_and_maps_are_rebuilt_and_times_have_zones() {
    for text in [
        "[0, ?self.?a, ?self.?b] == [0, 1]",
        "{'x': 0, ?'a': self.?a, ?'b': self.?b} == {'x': 0, 'a': 1}",
        "['bb', 'c', 'aaa'].sortBy(s, size(s)) == ['c', 'bb', 'aaa']",
        "self.transformMapEntry(k, v, {v: k}) == {1: 'a'}",
        "timestamp('2020-07-01T00:00:00Z').getHours('Europe/Berlin') == 2",
        "timestamp('2020-07-01T00:00:00Z').getHours('+05:00') == 5",
    ] {
        assert_eq!(run(text, &json!({"a": 1})).as_deref(), Ok("true"), "{text}");
    }
    assert!(run("[1, 'a'].sort()", &json!({})).is_err());
}

#[test]
fn results_that_would_be_huge_are_refused_before_they_are_made() {
    let doubled = format!("[1]{}", ".map(a, [a, a])".repeat(40));
    for text in [
        "self.replace('x', self)",
        "self.split('').join(self)",
        "lists.range(9000000000)",
        "cel.bind(copy, self + 'y', lists.range(90000).map(i, copy))",
        &format!("'%s'.format({doubled})"),
        &doubled,
    ] {
        assert_eq!(
            run(text, &json!("x".repeat(200_000))),
            Err(EvalError::CostLimitExceeded.to_string()),
            "{text}"
        );
    }
}

//! Scripts in the real engine, without a node.

use sampan_guest::problems::Cause;

use super::*;
use crate::exports::Exports;

pub const LIMITS: Limits = Limits {
    mode: Mode::Script,
    heap_bytes: 2 << 20,
    // Unoptimised native code has far larger frames than the module.
    stack_bytes: 1 << 20,
    call_timeout: Duration::from_secs(600),
    busy_timeout: Duration::from_secs(600),
    has_broker: true,
};
pub const CALL: CallId = CallId(1);

pub fn load(files: &[(&str, &str)], limits: Limits) -> Result<Script, String> {
    load_in(None, files, limits)
}

fn load_in(zone: Option<&str>, files: &[(&str, &str)], limits: Limits) -> Result<Script, String> {
    let mut script = Script::new(Rc::new(Source::of(files)), limits, Rc::new(Zones::new(zone))).unwrap();
    script.call(CALL, "load", vec![Plain::Text("main.js".into())]);
    result(&mut script).map(|_| script)
}

/// The result of the call, after the timers for which it waits no time.
fn result(script: &mut Script) -> Result<Vec<Plain>, String> {
    script.tick(Instant::now());
    match script.take_actions().as_slice() {
        [Action::Finish(CALL, result)] => result.clone(),
        [] if script.first_timer().is_some_and(|(due, _)| due <= Instant::now()) => result(script),
        other => panic!("unexpected actions {other:?}"),
    }
}

/// A script whose handler responds with the value of the code in the request.
fn console(limits: Limits) -> Script {
    console_in(None, limits)
}

/// The same with a value of `TZ`.
pub fn console_in(zone: Option<&str>, limits: Limits) -> Script {
    let main = "import * as sampan from 'sampan';\nconst kept = [];\n\
                export const http = async (request) => Response.json(await eval(await request.text()) ?? null);";
    load_in(zone, &[("main.js", main)], limits).unwrap()
}

pub fn begin(script: &mut Script, code: &str) {
    let [method, url, body] = ["POST", "http://pod/", code].map(|text| Plain::Text(text.into()));
    script.call(CALL, "http", vec![method, url, Plain::Text(String::new()), body, Plain::Number(-1.0)]);
}

pub fn response(script: &mut Script) -> Result<String, String> {
    result(script).map(|mut values| Arguments(values.split_off(2).into_iter()).text().unwrap())
}

pub fn evaluate(script: &mut Script, code: &str) -> Result<String, String> {
    begin(script, code);
    response(script)
}

#[test]
fn exports_that_are_not_handlers_are_named() {
    let main = "export const message = {}, messages = {}, schedule = {}, schedules = {}, http = () => {}; export default 1;";
    let mut script = load(&[("main.js", main)], LIMITS).unwrap();
    script.call(CALL, "load", vec![Plain::Text("main.js".into())]);
    assert_eq!(exports(&mut script).unwrap().unknown, ["default", "message", "schedule"]);
}

fn exports(script: &mut Script) -> Result<Exports, String> {
    Exports::read(result(script)?, &script.source(), &Zones::new(None), 0)
}

#[test]
fn exports_are_checked_and_a_mistake_has_its_line() {
    let read = |main| {
        let mut script = load(&[("main.js", main)], LIMITS)?;
        script.call(CALL, "load", vec![Plain::Text("main.js".into())]);
        exports(&mut script)
    };
    let presence =
        read("export const birth = { topic: 's', payload: { up: 1 }, retain: true };").unwrap().presence;
    assert_eq!(presence.will, None);
    assert_eq!(presence.birth, Some(Message { retain: true, ..Message::new("s", "{\"up\":1}") }));
    for (main, expected) in [
        ("export const will = 'a';", "must be an object with a topic"),
        ("export const will = { topic: 'a', retained: true };", "unknown field \"retained\""),
        ("export const will = { topic: 'a', qos: 3 };", "invalid export \"will\": invalid qos"),
        ("export const messages = {\n'a/#/b'() {} };", "main.js:2: invalid topic filter"),
        ("\n\nexport const schedules = { 'TZ=Mars @daily'() {} };", "main.js:3: invalid schedule"),
    ] {
        let summary = crate::source::summarize(&read(main).err().unwrap());
        assert!(summary.contains(expected), "{main}: {summary}");
    }
}

#[test]
fn a_script_reports_and_clears_its_problems() {
    let mut script = console(LIMITS);
    let code = "const { report, clear } = sampan.problems;\
                report('A', 'one'); report('B', 'two'); report('A', 'three', { cause: 'peer' }); clear('B')";
    evaluate(&mut script, code).unwrap();
    assert_eq!(script.problems(), [Problem::new("A", Cause::Peer, "three")]);
    for (code, expected) in [
        ("sampan.problems.report('no word', '')", "invalid reason"),
        ("sampan.problems.report('A', '', { cause: 'me' })", "invalid cause"),
        ("sampan.problems.report('A', '', 'peer')", "the only option"),
        ("for (let n = 0; ; n++) sampan.problems.report('P' + n, '')", "more than 8 problems"),
    ] {
        assert!(evaluate(&mut script, code).unwrap_err().contains(expected), "{code}");
    }
}

#[test]
fn files_import_each_other() {
    let main = "import { a } from './a.js'; import b from './b.json'; import c from './c.html';\n\
                export const messages = { [`${a}/${b.level}/${await c}`]() {} };";
    let files =
        [("main.js", main), ("a.js", "export const a = 1;"), ("b.json", "{\"level\": 2}"), ("c.html", "<p>")];
    let mut script = load(&files, LIMITS).unwrap();
    script.call(CALL, "load", vec![Plain::Text("main.js".into())]);
    assert_eq!(result(&mut script).unwrap()[0], Plain::Texts(vec!["1/2/<p>".into()]));
}

#[test]
fn a_script_that_fails_to_load_shows_its_line_or_the_cause() {
    for (main, expected) in [
        ("\r\nlet a = ;\r\n", "main.js:2 | let a = ;"),
        ("\n\nawait 1; missing();", "main.js:3 | await 1; missing();"),
        ("import './other.js';", "other.js:1 | null.a"),
        ("import './none.js';", "the file none.js does not exist"),
        ("import './a.json';", "a.json is not valid JSON"),
        ("import 'node:fs';", "main.js cannot import \"node:fs\""),
        ("export function messages() {}", "the export \"messages\" must be an object"),
        ("throw { code: 7 };", "{code: 7}"),
    ] {
        let source = [("main.js", main), ("other.js", "null.a"), ("a.json", "{")];
        let error = load(&source, LIMITS).err().unwrap();
        assert!(error.contains(expected), "{main}: {error}");
    }
}

#[test]
fn a_mistake_fails_the_call_and_the_variables_stay() {
    let mut script = console(LIMITS);
    evaluate(&mut script, "kept.push(7)").unwrap();
    for (code, expected) in [
        ("const f = () => f() + 1; f()", "RangeError"),
        ("JSON.parse('['.repeat(100000))", "RangeError"),
        ("const all = []; for (;;) all.push(new Uint8Array(10000))", "out of memory"),
        ("(() => { let list; for (;;) list = { list }; })()", "out of memory"),
        ("sampan.publish('a/#')", "TypeError"),
        ("sampan.publish('a', '', { qos: 3 })", "invalid qos"),
        ("sampan.publish('a', new Uint8Array(300000))", "larger than the limit"),
        ("new Response({})", "JSON.stringify"),
    ] {
        let error = evaluate(&mut script, code).unwrap_err();
        assert!(error.contains(expected), "{code}: {error}");
        assert_eq!(evaluate(&mut script, "kept").unwrap(), "[7]");
    }
}

#[test]
fn an_endless_loop_is_interrupted() {
    let limits = Limits { busy_timeout: Duration::from_millis(200), ..LIMITS };
    for code in
        ["for (;;) try { for (;;); } catch {}", "for (;;) await null;", "/(a*)*b/.test('a'.repeat(50));"]
    {
        let main = format!("export const schedules = {{ async loop() {{\n{code}\n}}, quick() {{}} }};");
        // Loading may itself take longer on a busy machine.
        let mut script =
            std::iter::repeat_with(|| load(&[("main.js", &main)], limits)).take(50).flatten().next().unwrap();
        script.call(CALL, "schedule", vec![Plain::Text("loop".into())]);
        let error = result(&mut script).unwrap_err();
        assert!(error.starts_with("interrupted"), "{code}: {error}");
        // Between two jobs there is no stack.
        assert!(error.contains("main.js:") || code.contains("await"), "{code}: {error}");
        script.call(CALL, "schedule", vec![Plain::Text("quick".into())]);
        assert_eq!(result(&mut script), Ok(Vec::new()));
    }
}

#[test]
fn a_promise_that_never_settles_fails_at_the_timeout() {
    let mut script = console(LIMITS);
    begin(&mut script, "new Promise(() => {})");
    script.tick(Instant::now());
    assert!(!script.is_idle() && script.take_actions().is_empty());
    script.tick(script.next_tick(Instant::now()).unwrap());
    assert!(result(&mut script).unwrap_err().contains("did not finish within 10m"));
    assert!(script.is_idle());
}

#[test]
fn a_script_whose_variables_fill_the_heap_cannot_go_on() {
    let mut script = console(LIMITS);
    assert!(
        evaluate(&mut script, "for (;;) kept.push(new Uint8Array(1000))")
            .unwrap_err()
            .contains("out of memory")
    );
    assert!(script.failure.is_some());
}

#[test]
fn a_call_waits_for_its_timers_and_publications() {
    let mut script = console(LIMITS);
    let code = "clearTimeout(setTimeout(() => kept.push(1)));\
                new Promise((wake) => setTimeout(wake, 9000)).then(() => sampan.publish('a', { b: 1 }, { retain: true }))";
    begin(&mut script, code);
    script.tick(script.next_tick(Instant::now()).unwrap());
    let actions = script.take_actions();
    let [Action::Publish(operation, message)] = actions.as_slice() else { panic!("{actions:?}") };
    assert_eq!(*message, Message { retain: true, ..Message::new("a", "{\"b\":1}") });
    script.complete(*operation, Err("full".into()));
    assert!(response(&mut script).unwrap_err().starts_with("TypeError: full"));
    assert_eq!(evaluate(&mut script, "kept").unwrap(), "[]");
}

#[test]
fn only_a_rejection_that_nobody_handles_is_reported() {
    let mut script = console(LIMITS);
    begin(
        &mut script,
        "Promise.reject(new Error('handled')).catch(() => {}); Promise.reject(new Error('lost')); 1",
    );
    let actions = script.take_actions();
    assert!(
        matches!(&actions[..], [Action::Finish(_, Ok(_)), Action::Uncaught(why)] if why.contains("lost")),
        "{actions:?}"
    );
}

#[test]
fn a_redirect_to_another_host_drops_the_credentials_and_the_body() {
    let mut script = console(LIMITS);
    begin(
        &mut script,
        "fetch('https://a/', { method: 'POST', body: 'x', headers: { Authorization: 's' } }).then((r) => r.text())",
    );
    for (expected, status, headers) in
        [("POST a/ 2 1", 303.0, vec!["location".into(), "//b/c?d".into()]), ("GET b/c?d 0 0", 200.0, vec![])]
    {
        let actions = script.take_actions();
        let Some(Action::Io(operation, _, Io::Fetch(sent))) = actions.last() else { panic!("{actions:?}") };
        assert_eq!(
            format!(
                "{} {}{} {} {}",
                sent.method,
                sent.host,
                sent.path,
                sent.headers.len(),
                sent.body.as_ref().unwrap().len()
            ),
            expected
        );
        script.complete(
            *operation,
            Ok(vec![Plain::Number(status), Plain::Texts(headers), Plain::Bytes(b"ok".into())]),
        );
    }
    let actions = script.take_actions();
    let [Action::Close(_), Action::Finish(_, Ok(values))] = actions.as_slice() else { panic!("{actions:?}") };
    assert_eq!(values[2], Plain::Text("\"ok\"".into()));
}

#[test]
fn requests_beyond_the_limit_wait_and_an_aborted_one_makes_room() {
    let mut script = console(LIMITS);
    let code = "kept.push(new AbortController()); fetch('http://a/', kept[0]).catch(() => {}); for (let n = 0; n < 9; n++) fetch('http://a/'); 1";
    begin(&mut script, code);
    let actions = script.take_actions();
    assert_eq!(actions.iter().filter(|action| matches!(action, Action::Io(..))).count(), 8);
    let Some(&Action::Io(first, channel, _)) = actions.first() else { panic!("{actions:?}") };
    begin(&mut script, "kept[0].abort()");
    assert_eq!(script.take_actions()[0], Action::Close(channel));
    script.complete(first, Err("closed".into()));
    assert!(matches!(script.take_actions().last(), Some(Action::Io(_, _, Io::Fetch(_)))));
}

#[test]
fn the_globals_of_the_web_work_as_in_a_browser() {
    let mut script = console(LIMITS);
    for (code, expected) in [
        ("new URL('../c d/./é?q=1#f', 'HTTP://Host:80/a/b/').href", r#""http://host/a/c%20d/%C3%A9?q=1#f""#),
        (
            "[...new URL('http://[::1]:81?a=1+%C3%A9&b&c=%zz').searchParams]",
            r#"[["a","1 é"],["b",""],["c","%zz"]]"#,
        ),
        (
            "const url = new URL('https://h/?a=1&b=2&a=3'); url.searchParams.set('a', '& ='); url",
            r#""https://h/?a=%26+%3D&b=2""#,
        ),
        ("['/a', 'http://a b/', 'http://a:70000/'].map((text) => URL.canParse(text))", "[false,false,false]"),
        ("new TextDecoder().decode(new TextEncoder().encode('\\ufeff€\\ud800').buffer)", "\"€\u{fffd}\""),
        ("[atob('AP8='), btoa('a')]", r#"["\u0000ÿ","YQ=="]"#),
        ("[...new Headers([['B', '1'], ['a', ' 2'], ['b', '3']])]", r#"[["a","2"],["b","1, 3"]]"#),
        (
            "const u = new URL('postgres://a:b@db/x'); u.port = 1; [u, u.origin, new URL('data:,a').pathname]",
            r#"["postgres://a:b@db:1/x","null",",a"]"#,
        ),
        (
            "const d = new TextDecoder(); [d.decode(Uint8Array.of(97, 0xe2, 0x82), { stream: true }), d.decode(Uint8Array.of(0xac))]",
            r#"["a","€"]"#,
        ),
        ("new TextDecoder('latin1').decode(Uint8Array.of(0x80, 0x9f, 0xff))", r#""€Ÿÿ""#),
        ("new TextEncoder().encodeInto('a€', new Uint8Array(3))", r#"{"read":1,"written":1}"#),
        (
            "const c = new AbortController(), s = AbortSignal.any([c.signal]); let n = 0; s.onabort = () => n++; c.abort(7); [n, s.reason]",
            "[1,7]",
        ),
        ("new Response(new Uint8Array([91, 49, 93]).subarray(1, 2)).json()", "1"),
    ] {
        assert_eq!(evaluate(&mut script, code).unwrap(), expected, "{code}");
    }
}

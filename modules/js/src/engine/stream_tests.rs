//! Streamed responses and the end of a version, in the real engine. The tests take the place of the channels.

use super::tests::{CALL, LIMITS, begin, console_in, evaluate, load};
use super::*;

const STOP: CallId = CallId(2);

/// A script that responds with a stream, which it keeps open, and with this content type.
fn streaming(content_type: &str) -> Script {
    let main = format!(
        "let output;
        export default {{ fetch: () => new Response(new ReadableStream({{
            start(controller) {{ (output = controller).enqueue(Uint8Array.of(1)); }},
            cancel() {{ throw new Error('cancelled'); }},
        }}), {{ headers: {{ 'content-type': '{content_type}' }} }}) }};
        export const schedules = {{ close: () => output.close(), fail: () => output.error(new Error('broken')) }};"
    );
    let mut script = load(&[("main.js", &main)], Limits { heap_bytes: 4 << 20, ..LIMITS }).unwrap();
    begin(&mut script, "");
    assert_eq!(drive(&mut script), ["finish 1 without a body", "write []", "write [1]"]);
    script
}

/// Lets each write succeed, and returns what the script has done.
fn drive(script: &mut Script) -> Vec<String> {
    let mut done = Vec::new();
    loop {
        let actions = script.take_actions();
        if actions.is_empty() {
            return done;
        }
        for action in actions {
            done.push(match action {
                Action::Io(_, _, Io::Watch) => continue,
                Action::Io(operation, _, io) => {
                    script.complete(operation, Ok(Vec::new()));
                    if let Io::Write(Plain::Bytes(bytes)) = io {
                        format!("write {bytes:?}")
                    } else {
                        format!("{io:?}")
                    }
                }
                Action::Finish(CALL, Ok(values)) if values.len() == 2 => "finish 1 without a body".to_owned(),
                Action::Finish(CallId(number), Ok(_)) => format!("finish {number}"),
                other => format!("{other:?}"),
            });
        }
    }
}

fn schedule(script: &mut Script, name: &str) -> Vec<String> {
    script.call(CallId(3), "schedule", vec![Plain::Text(name.into())]);
    let mut done = drive(script);
    done.retain(|action| action != "finish 3");
    done
}

#[test]
fn a_stream_that_fails_cuts_its_response_off() {
    assert_eq!(schedule(&mut streaming("text/csv"), "fail"), ["Close(-1)"]);
}

#[test]
fn a_version_that_stops_waits_for_a_download() {
    let mut script = streaming("text/csv");
    script.call(STOP, "stop", vec![Plain::flag(false)]);
    assert_eq!(drive(&mut script), [""; 0]);
    assert_eq!(schedule(&mut script, "close"), ["End(None)", "finish 2"]);
}

#[test]
fn a_version_that_stops_cuts_its_events_off() {
    let mut script = streaming("text/event-stream");
    script.call(STOP, "stop", vec![Plain::flag(false)]);
    assert_eq!(drive(&mut script), ["Close(-1)", "finish 2"]);
}

#[test]
fn a_lasting_signal_keeps_nothing_of_the_requests_that_have_followed_it() {
    let mut script = console_in(None, LIMITS);
    evaluate(
        &mut script,
        "kept.push(new AbortController()); AbortSignal.any([kept[0].signal]).onabort = () => kept.push(1); 0",
    )
    .unwrap();
    for _ in 0..20 {
        evaluate(&mut script, "for (let n = 0; n < 500; n++) AbortSignal.any([kept[0].signal]); 0").unwrap();
    }
    assert_eq!(evaluate(&mut script, "kept[0].abort(); kept.length").unwrap(), "2");
}

#[test]
fn no_code_runs_after_an_exit() {
    let mut script = console_in(None, LIMITS);
    begin(
        &mut script,
        "queueMicrotask(() => sampan.publish('a')); try { process.exit(259) } finally { sampan.publish('b') }",
    );
    assert_eq!(script.take_actions(), [Action::Exit(3)]);
}

#[test]
fn only_what_is_held_keeps_a_job_going() {
    for (code, has_no_work) in [("setTimeout(() => {}, 9000)", false), ("AbortSignal.timeout(9000)", true)] {
        assert_eq!(load(&[("main.js", code)], LIMITS).unwrap().has_no_work(), has_no_work, "{code}");
    }
}

//! Spin applications with the interfaces of earlier SDKs: release candidates of WASI, and the handler of Spin 1.

use wit_component::StringEncoding;

use super::guests::get;
use super::spin::{Application, routed, server};
use super::text;

/// A core module with the only world of a WIT file as its component type.
fn typed(module: &str, wit: &str) -> Vec<u8> {
    let (mut module, mut resolve) =
        (wat::parse_str(module).unwrap(), wit_component::metadata::Bindgen::default().resolve);
    let package = resolve.push_str("test.wit", wit).unwrap();
    let world = resolve.select_world(&[package], None).unwrap();
    wit_component::embed_component_metadata(&mut module, &resolve, world, StringEncoding::UTF8, false)
        .unwrap();
    module
}

/// The handler of `text/candidate.wat`.
fn candidate(host: &str) -> Vec<u8> {
    let module = include_str!("text/candidate.wat").replace("@RC", "@0.2.0-rc-2023-10-18");
    let module = module.replace("HOST_NAME", host).replace("HOST_LENGTH", &host.len().to_string());
    typed(&module, include_str!("text/candidate.wit"))
}

#[tokio::test]
async fn handlers_for_release_candidates_with_final_types_run() {
    let app = Application::new("127.42.83.11");
    let p3 = text::handler_p3("(call $answer)").replace("@0.3.0", "@0.3.0-rc-2026-03-15");
    let p2 = text::handler("(call $sleep (i64.const 1)) (call $answer (local.get $out) (i32.const 204))");
    app.write("p3.wasm", wat::parse_str(p3).unwrap());
    app.write("p2.wasm", wat::parse_str(p2.replace("@0.2.0", "@0.2.0-rc-2023-11-10")).unwrap());
    app.start(app.import(&(routed("p3", "'/p3'", &[]) + &routed("p2", "'/p2'", &[])))).await;
    app.check(&[("/p3", 201, ""), ("/p2", 204, "")]).await;
}

#[tokio::test]
async fn a_handler_for_the_first_release_candidate_reads_only_its_own_files() {
    // The guest adds the number of the error code `no-entry` to 400.
    const NO_ENTRY: u16 = 420;
    let app = Application::new("127.42.83.12");
    app.write("files.wasm", candidate(""));
    app.write("site/page", "Ahoy");
    let text = routed("files", "'/...'", &[]) + "files = [{ source = 'site', destination = '/' }]";
    app.start(app.import(&text)).await;
    app.check(&[
        ("/page", 200, "Ahoy"),
        ("/page", 200, "old: /inner\r\n"),
        ("/spin.toml", NO_ENTRY, ""),
        ("/../page", 200, "Ahoy"),
        ("/../spin.toml", NO_ENTRY, ""),
    ])
    .await;
}

#[tokio::test]
async fn a_handler_for_the_first_release_candidate_reaches_only_its_allowed_hosts() {
    let (app, outside) = (Application::new("127.42.83.13"), server("127.42.83.113").await);
    let allowed = format!("http://{outside}");
    let mut text = "[[trigger.http]]\nroute = '/inner'\nstatic_response = { status_code = 203 }\n".to_owned();
    for (id, host, hosts) in [
        ("outside", outside.as_str(), allowed.as_str()),
        ("own", "relative", "http://self"),
        ("no-outside", outside.as_str(), "http://self"),
        ("no-own", "relative", allowed.as_str()),
    ] {
        app.write(&format!("{id}.wasm"), candidate(host));
        text += &routed(id, &format!("'/{id}'"), &[hosts]);
    }
    app.start(app.import(&text)).await;
    app.check(&[
        ("/outside", 202, ""),
        ("/own", 203, ""),
        ("/no-outside", 503, "HttpRequestDenied"),
        ("/no-own", 503, "HttpRequestDenied"),
    ])
    .await;
}

#[tokio::test]
async fn a_handler_of_spin_1_gets_its_variables_and_whole_bodies_up_to_a_limit() {
    let (app, module) = (Application::new("127.42.83.14"), include_str!("text/spin_v1.wat"));
    let pushed = module
        .replace("spin-config", "fermyon:spin/config")
        .replace("handle-http-request", "fermyon:spin/inbound-http#handle-request");
    app.write("core.wasm", wat::parse_str(module).unwrap());
    app.write("unset.wasm", wat::parse_str(module).unwrap());
    app.write("pushed.wasm", typed(&pushed, include_str!("text/spin_v1.wit")));
    let with_variable = |id: &str| {
        routed(id, &format!("'/{id}'"), &[]) + &format!("variables = {{ destination = '/from-{id}' }}\n")
    };
    let text = with_variable("core") + &with_variable("pushed") + &routed("unset", "'/unset'", &[]);
    let id = app.start(app.import(&text)).await;
    app.check(&[
        ("/core", 302, "location: /from-core\r\n"),
        ("/pushed", 302, "location: /from-pushed\r\n"),
        ("/unset", 404, ""),
    ])
    .await;
    for (method, rest, status, end) in [
        ("POST", "transfer-encoding: chunked\r\n\r\n2\r\nAh\r\n2\r\noy\r\n0\r\n\r\n", 302, "\r\n\r\nAhoy"),
        ("POST", "content-length: 100000000\r\n\r\n", 413, "too large\n"),
        ("TRACE", "\r\n", 405, ""),
        ("DELETE", "\r\n", 500, ""),
    ] {
        let request = format!("{method} /core HTTP/1.1\r\nhost: pod\r\nconnection: close\r\n{rest}");
        let response = get("127.42.83.14:8080", &request).await;
        assert!(
            response.starts_with(&format!("HTTP/1.1 {status} ")) && response.ends_with(end),
            "{response}"
        );
    }
    app.node.logs(&id, |line| line.contains("close of outbound-redis, which sampan does not provide")).await;
}

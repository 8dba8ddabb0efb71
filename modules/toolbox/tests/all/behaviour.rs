//! Tests that do not fit into a table: timing, the network, malicious archives.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::process::{Output, Stdio};

use super::toolbox;

fn sh(directory: &std::path::Path, script: &str) -> Output {
    toolbox(directory, &["sh", "-c", script]).output().unwrap()
}

#[test]
fn a_pipe_carries_lines_while_its_left_side_still_runs() {
    let directory = tempfile::tempdir().unwrap();
    let script = "i=0; while :; do echo line $i; i=$((i+1)); sleep 0.1; done | grep line | cat";
    let mut child = toolbox(directory.path(), &["sh", "-c", script]).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert_eq!(lines.next().unwrap().unwrap(), "line 0");
    assert_eq!(lines.next().unwrap().unwrap(), "line 1");
    assert!(child.try_wait().unwrap().is_none());
    child.kill().unwrap();
    child.wait().unwrap();
}

#[test]
fn a_followed_file_is_read_as_it_grows() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    fs::write(&log, "one\ntwo\n").unwrap();
    let mut child =
        toolbox(directory.path(), &["tail", "-n1", "-f", "log"]).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert_eq!(lines.next().unwrap().unwrap(), "two");
    fs::OpenOptions::new().append(true).open(&log).unwrap().write_all(b"three\n").unwrap();
    assert_eq!(lines.next().unwrap().unwrap(), "three");
    child.kill().unwrap();
    child.wait().unwrap();
}

/// A header in an archive for a file of one byte, or for a link.
fn entry(name: &str, kind: u8, target: &str) -> Vec<u8> {
    let mut block = vec![0; 512];
    block[..name.len()].copy_from_slice(name.as_bytes());
    block[100..107].copy_from_slice(b"0000644");
    block[124..135].copy_from_slice(if kind == b'0' { b"00000000001" } else { b"00000000000" });
    block[156] = kind;
    block[157..157 + target.len()].copy_from_slice(target.as_bytes());
    block[257..263].copy_from_slice(b"ustar\0");
    block[148..156].fill(b' ');
    let sum: u32 = block.iter().map(|byte| u32::from(*byte)).sum();
    block[148..156].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());
    if kind == b'0' {
        block.push(b'x');
        block.resize(1024, 0);
    }
    block
}

#[test]
fn nothing_is_extracted_outside_the_target() {
    let directory = tempfile::tempdir().unwrap();
    fs::create_dir(directory.path().join("target")).unwrap();
    fs::create_dir(directory.path().join("outside")).unwrap();
    let absolute = format!("{}/outside/absolute", directory.path().display());
    let archive = [
        entry("../outside/up", b'0', ""),
        entry(&absolute, b'0', ""),
        entry("link", b'2', "../outside"),
        entry("link/through", b'0', ""),
        entry("hard", b'1', "../outside/secret"),
        entry("good", b'0', ""),
        vec![0; 1024],
    ];
    fs::write(directory.path().join("outside/secret"), "s").unwrap();
    fs::write(directory.path().join("a.tar"), archive.concat()).unwrap();
    let Output { status, stderr, .. } = sh(directory.path(), "tar xmf - -C target <a.tar");
    let errors = String::from_utf8_lossy(&stderr);
    assert_eq!(status.code(), Some(1), "{errors}");
    assert_eq!(errors.matches("outside the target").count(), 3, "{errors}");
    let mut outside: Vec<_> = fs::read_dir(directory.path().join("outside"))
        .unwrap()
        .map(|entry| entry.unwrap().file_name())
        .collect();
    outside.sort();
    assert_eq!(outside, ["secret"]);
    assert_eq!(fs::read_to_string(directory.path().join("target/good")).unwrap(), "x");
}

/// Responds with the path of each request, until the listener is dropped.
fn serve(requests: usize) -> (u16, std::thread::JoinHandle<Vec<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let server = std::thread::spawn(move || {
        let mut seen = Vec::new();
        for _ in 0..requests {
            let (mut stream, _) = listener.accept().unwrap();
            let mut reader = BufReader::new(stream.try_clone().unwrap());
            let (mut head, mut length) = (String::new(), 0);
            while !head.ends_with("\r\n\r\n") {
                let start = head.len();
                reader.read_line(&mut head).unwrap();
                if let Some(value) = head[start..].to_lowercase().strip_prefix("content-length: ") {
                    length = value.trim().parse().unwrap();
                }
            }
            let mut body = vec![0; length];
            reader.read_exact(&mut body).unwrap();
            let answer: &[u8] = match head.split(' ').nth(1) {
                Some("/moved") => b"HTTP/1.0 302 Found\r\nLocation: /page\r\n\r\n",
                Some("/page") => b"HTTP/1.0 200 OK\r\n\r\npage\n",
                _ => b"HTTP/1.0 404 Not Found\r\n\r\nnothing\n",
            };
            stream.write_all(answer).unwrap();
            seen.push(format!("{} {}", head.lines().next().unwrap(), String::from_utf8_lossy(&body)));
        }
        seen
    });
    (port, server)
}

#[test]
fn pages_are_fetched_and_failures_have_codes() {
    let directory = tempfile::tempdir().unwrap();
    let (port, server) = serve(7);
    let script = format!(
        "u=http://127.0.0.1:{port}; wget -qO- $u/page; wget -q $u/moved; cat moved; wget -q $u/none; echo $?
         curl -s -d a=b $u/page; curl -sf $u/none; echo $?; curl -s -o /dev/null -w '%{{http_code}}\\n' $u/none"
    );
    let Output { stdout, stderr, .. } = sh(directory.path(), &script);
    let errors = String::from_utf8_lossy(&stderr);
    assert_eq!(String::from_utf8_lossy(&stdout), "page\npage\n1\npage\n22\n404\n", "{errors}");
    assert!(server.join().unwrap().contains(&"POST /page HTTP/1.0 a=b".to_owned()));
    let refused = format!("curl -s http://127.0.0.1:{port}/; echo $?; nc -z 127.0.0.1 {port}; echo $?");
    assert_eq!(String::from_utf8_lossy(&sh(directory.path(), &refused).stdout), "7\n1\n");
}

#[test]
fn commands_in_the_background_run_concurrently() {
    let directory = tempfile::tempdir().unwrap();
    let script = "sleep 600 & p=$!; (echo first; sleep 0.2; echo third) & sleep 0.1; echo second; wait $!
                  kill $p; wait $p; echo $?; kill $p 2>/dev/null; echo $?";
    assert_eq!(
        String::from_utf8_lossy(&sh(directory.path(), script).stdout),
        "first\nsecond\nthird\n143\n1\n"
    );
}

#[test]
fn only_files_below_the_root_are_served() {
    let directory = tempfile::tempdir().unwrap();
    fs::create_dir(directory.path().join("www")).unwrap();
    fs::write(directory.path().join("www/index.html"), "hello\n").unwrap();
    fs::write(directory.path().join("secret"), "secret\n").unwrap();
    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let address = format!("127.0.0.1:{port}");
    let mut server =
        toolbox(directory.path(), &["httpd", "-f", "-p", &address, "-h", "www"]).spawn().unwrap();
    let script = format!(
        "u=http://{address}; until nc -z 127.0.0.1 {port} 2>/dev/null; do sleep 0.05; done
         wget -qO- $u/; curl -s $u/../secret; curl -s $u/%2e%2e/secret; curl -sX PUT $u/x"
    );
    let Output { stdout, stderr, .. } = sh(directory.path(), &script);
    server.kill().unwrap();
    server.wait().unwrap();
    let expected = "hello\n404 Not Found\n404 Not Found\n501 Not Implemented\n";
    assert_eq!(String::from_utf8_lossy(&stdout), expected, "{}", String::from_utf8_lossy(&stderr));
}

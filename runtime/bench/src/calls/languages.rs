//! A request to the `http` template of each language as a pod, beside the same program on that language's usual runtime.

use std::path::Path;

use serde_json::json;
use tokio::process::Command;

use super::Bench;
use super::http::{await_response, compare};
use crate::node::BenchError;
use crate::process;
use crate::report::row;

struct Language {
    what: &'static str,
    /// The value of `--lang`.
    name: &'static str,
    /// The program without which the project cannot be built.
    toolchain: &'static str,
    /// The shell command that prepares the peer in the project's directory, after the build.
    prepare: &'static str,
    /// The peer's command there. It listens on `$PORT`.
    peer: &'static [&'static str],
    aim: &'static str,
}

const LANGUAGES: [Language; 3] = [
    Language {
        what: "a request to the JavaScript template / Node.js",
        name: "js",
        toolchain: "npm",
        prepare: "npm install --no-save --silent @hono/node-server",
        peer: &["node", "--input-type=module", "--eval", NODE_SERVER],
        aim: "0.15 ms",
    },
    Language {
        what: "a request to the Go template / native Go",
        name: "go",
        toolchain: "go",
        prepare: "go build -o server",
        peer: &["./server"],
        aim: "—",
    },
    Language {
        what: "a request to the Python template / CPython",
        name: "python",
        toolchain: "python3",
        prepare: "venv/bin/pip install --quiet cheroot",
        peer: &["venv/bin/python", "-c", PYTHON_SERVER],
        aim: "—",
    },
];

const NODE_SERVER: &str = r#"
import { serve } from "@hono/node-server";
import application from "./app.js";
serve({ fetch: application.fetch, port: process.env.PORT });
"#;

/// The environment takes the place of the node's configuration.
const PYTHON_SERVER: &str = r#"
import os, sys, types, cheroot.wsgi
sys.modules["wit_world.imports"] = types.SimpleNamespace(wasi_config_store=os.environ)
from app import application
cheroot.wsgi.Server(("127.0.0.1", int(os.environ["PORT"])), application, numthreads=1).start()
"#;

pub(super) async fn templates(bench: &mut Bench<'_>) -> Result<(), BenchError> {
    for language in &LANGUAGES {
        if !bench.wants(language.what) {
            continue;
        }
        if process::run("sh", &["-c", r#"command -v "$0""#, language.toolchain]).is_ok() {
            language.measure(bench).await?;
        } else {
            row(language.what, format!("not measured: {} was not found", language.toolchain), language.aim);
        }
    }
    Ok(())
}

impl Language {
    async fn measure(&self, bench: &mut Bench<'_>) -> Result<(), BenchError> {
        let name = format!("template-{}", self.name);
        let project = bench.path(&name);
        let sampan = std::path::absolute(bench.options.sampan)?.display().to_string();
        process::run(&sampan, &["new", &project, "--lang", self.name])?;
        let script = format!(r#"cd "$0" && SAMPAN="$1" sh build.sh && {}"#, self.prepare);
        process::run("sh", &["-c", &script, &project, &sampan])?;
        let image = format!("bench/{name}");
        import(&sampan, &bench.path("data"), &image, project.as_ref())?;

        let pod = format!("http://{}/", bench.start_pod(&name, json!({"image": image})).await?);
        await_response(&pod).await?;
        let address = process::free_address()?;
        let mut command = Command::new("env");
        command.arg(format!("PORT={}", address.port())).args(self.peer).current_dir(&project);
        let peer = process::listening(&mut command, address).await?;

        let node = [bench.node.id()];
        let native = [peer.id().unwrap_or(0)];
        compare(
            bench,
            self.what.to_owned(),
            (&node, &pod),
            (&native, &format!("http://{address}/")),
            self.aim,
        )
    }
}

/// Imports the image that a project's `sampan.yaml` describes.
fn import(sampan: &str, data: &str, image: &str, project: &Path) -> Result<(), BenchError> {
    let settings = std::fs::read_to_string(project.join("sampan.yaml"))?;
    let value = |key: &str| settings.lines().find_map(|line| line.trim().strip_prefix(key));
    let module = value("module: ").unwrap_or_default();
    let files = value("files: ").map(|directory| format!("--files={directory}"));
    let project = project.to_string_lossy();
    let mut command = vec!["-C", &project, sampan, "image", "import", image, module, "--data-dir", data];
    command.extend(files.as_deref());
    process::run("env", &command).map(drop)
}

//! A call of a maker's interface in `examples/appliance`, beside a call of WASI under `wasmtime run`. Both read the clock.

use std::path::Path;

use kube::api::Api;
use serde_json::json;

use super::guests::run_to_end;
use super::{Options, Row, assemble, per_call};
use crate::node::{BenchError, NodeProcess};
use crate::process;
use crate::report::row;

const CALLER: &str = include_str!("caller.wat");
const IMAGE: &str = "bench/caller";

/// A function that `caller.wat` calls.
struct Import {
    interface: &'static str,
    function: &'static str,
    result: &'static str,
    /// The result's type in a core module.
    lowered: &'static str,
}

const TEMPERATURE: Import =
    Import { interface: "acme:heater/control@1.0.0", function: "temperature", result: "f32", lowered: "f32" };
const CLOCK: Import =
    Import { interface: "wasi:clocks/monotonic-clock@0.2.0", function: "now", result: "u64", lowered: "i64" };

/// Starts the appliance, which is a node of its own, and stops it again.
pub(super) async fn interface(options: &Options<'_>) -> Result<Option<Row>, BenchError> {
    let what = "a call of a maker's interface / reading the clock under wasmtime run";
    if !options.wants(what) {
        return Ok(None);
    }
    let appliance = options.sampan.with_file_name("examples/appliance");
    if !appliance.exists() {
        row(what, format!("not measured: {} is not built", appliance.display()), "—");
        return Ok(None);
    }
    let directory = tempfile::tempdir()?;
    let device = directory.path();
    make_factory_bundle(options.sampan, device)?;
    let mut node = NodeProcess::spawn_appliance(&appliance, device)?;
    node.wait_ready().await?;
    node.wait_account().await?;
    let pods = Api::default_namespaced(node.client().await?);
    let module = device.join("caller.wasm");

    let own = per_call(async |count| {
        TEMPERATURE.write_caller(&module, count)?;
        let image = format!("{IMAGE}:{count}");
        process::import_image(options.sampan, &device.join("data"), &image, &module)?;
        let container = json!({"name": "c", "image": image, "imagePullPolicy": "Never",
            "resources": {"limits": {"acme.example/heater": "1"}}});
        run_to_end(&node, &pods, container).await
    });
    let own = own.await?;
    node.stop()?;

    let peer = per_call(async |count| {
        CLOCK.write_caller(&module, count)?;
        process::cpu_of_run(
            &options.wasmtime.to_string_lossy(),
            &["run", "-Ccache=n", &module.to_string_lossy()],
        )
    });
    Ok(Some(Row { what: what.to_owned(), own, peer: peer.await?, aim: "—" }))
}

/// The appliance does not start without a bundle. This one has no pod, which would hold the only heater.
fn make_factory_bundle(sampan: &Path, device: &Path) -> Result<(), BenchError> {
    let [source, key, bundle] =
        ["source", "vendor.pem", "factory.bundle"].map(|name| device.join(name).display().to_string());
    let manifest = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "bench"}});
    std::fs::create_dir(&source)?;
    std::fs::write(format!("{source}/app.yaml"), manifest.to_string())?;
    std::fs::write(format!("{source}/sampan.yaml"), "manifests: [app.yaml]\n")?;
    let sampan = sampan.to_string_lossy();
    process::run(&sampan, &["bundle", "key", &key])?;
    process::run(
        &sampan,
        &["bundle", "make", &bundle, &source, "--name=bench", "--version=1", "--key", &key],
    )?;
    Ok(std::fs::rename(format!("{key}.pub"), device.join("bundle.pub"))?)
}

impl Import {
    fn write_caller(&self, file: &Path, count: usize) -> Result<(), BenchError> {
        let text = CALLER
            .replace("INTERFACE", self.interface)
            .replace("FUNCTION", self.function)
            .replace("RESULT", self.result)
            .replace("LOWERED", self.lowered)
            .replace("COUNT", &count.to_string());
        Ok(std::fs::write(file, assemble(&text)?)?)
    }
}

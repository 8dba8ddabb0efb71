//! The firmware of a heater, with a cluster inside. Lines on standard input stand for the buttons of its front panel.
//!
//! `appliance DIRECTORY [OPTION=VALUE]...`: the directory has `factory.bundle` and `bundle.pub`, and gets the data.

mod heater;

use std::alloc::System;
use std::error::Error;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use sampan::bytes::Bytes;
use sampan::http::Response;
use sampan::{Builder, Cluster, CountingAllocator, DeleteAllData, ErrorKind, Handle, UpdateRule};
use tokio::io::{AsyncBufReadExt as _, BufReader};

use self::heater::Heater;

#[global_allocator]
static ALLOCATOR: CountingAllocator<System> = CountingAllocator(System);

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

const BUTTONS: &str =
    "status, bus hangs, bus works, update BUNDLE, backup FILE PASSPHRASE, restore FILE PASSPHRASE, reset yes";

fn main() -> Outcome<ExitCode> {
    if let Some(code) = sampan::run_child_process() {
        return Ok(code);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let outcome = runtime.block_on(run());
    // A thread may still be reading standard input.
    runtime.shutdown_background();
    outcome.map(|()| ExitCode::SUCCESS)
}

async fn run() -> Outcome {
    let mut arguments = std::env::args().skip(1);
    let directory = PathBuf::from(arguments.next().ok_or("usage: appliance DIRECTORY [OPTION=VALUE]...")?);
    let heater = Heater::new()?;
    let mut builder = builder(&directory, &heater);
    for argument in arguments {
        let (name, value) = argument.split_once('=').ok_or("expected OPTION=VALUE")?;
        builder = builder.option(name, value);
    }

    let mut cluster = builder.clone().start().await?;
    say(&format!("started; the buttons are: {BUTTONS}"));
    let mut buttons = BufReader::new(tokio::io::stdin()).lines();
    loop {
        let line = tokio::select! {
            line = buttons.next_line() => line?,
            error = cluster.failed() => return Err(error.into()),
        };
        let Some(line) = line else { return Ok(cluster.stop().await?) };
        let handle = cluster.handle();
        let outcome = match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["status"] => status(&handle, &heater).await,
            ["bus", state @ ("hangs" | "works")] => {
                heater.set_hanging(state == "hangs");
                Ok(())
            }
            ["update", bundle] => update(&handle, Path::new(bundle), &directory.join("bundle.pub")).await,
            ["backup", file, passphrase] => {
                let saved = handle.save_snapshot(Path::new(file), Some(passphrase)).await;
                saved.map(|warnings| warnings.iter().for_each(|warning| say(warning))).map_err(Into::into)
            }
            ["restore", file, passphrase] => {
                cluster.stop().await?;
                let restored = builder.restore_snapshot(Path::new(file), Some(passphrase)).await;
                cluster = builder.clone().start().await?;
                restored.map(|report| say(report.trim_end())).map_err(Into::into)
            }
            ["reset", "yes"] => {
                let reset = cluster.factory_reset(DeleteAllData).await;
                cluster = builder.clone().start().await?;
                reset.map_err(Into::into)
            }
            _ => Err(format!("the buttons are: {BUTTONS}").into()),
        };
        match outcome {
            Ok(()) => say(&format!("done: {line}")),
            Err(error) => {
                let kind = error.downcast_ref().map_or(ErrorKind::Other, sampan::Error::kind);
                let causes = std::iter::successors(Some(&*error), |error| (*error).source());
                let causes: Vec<_> = causes.map(ToString::to_string).collect();
                say(&format!("failed: {line}: {kind:?}: {}", causes.join(": ")));
            }
        }
    }
}

fn builder(directory: &Path, heater: &Heater) -> Builder {
    let shown = heater.clone();
    Cluster::builder(directory.join("data"))
        .server()
        .option("container-runtime-endpoint", "none")
        .option("factory-bundle", directory.join("factory.bundle"))
        .option("factory-key", directory.join("bundle.pub"))
        // One container at a time controls the relay.
        .interface("acme.example/heater", 1, heater.clone())
        .service("default/firmware", move |_| std::future::ready(page(&shown)))
}

fn page(heater: &Heater) -> Response<Bytes> {
    let text =
        format!("<!doctype html><meta charset=utf-8><title>Heater</title><p>{}</p>\n", heater.describe());
    let mut response = Response::new(text.into());
    response.headers_mut().insert("content-type", sampan::http::HeaderValue::from_static("text/html"));
    response
}

async fn status(handle: &Handle, heater: &Heater) -> Outcome {
    say(&heater.describe());
    for problem in handle.problems().await? {
        say(&format!("{problem}; {}", problem.cure()));
    }
    Ok(())
}

async fn update(handle: &Handle, bundle: &Path, key: &Path) -> Outcome {
    let mut update = handle.apply_bundle(bundle, key, UpdateRule::Newer).await?;
    while let Some(step) = update.next_step().await? {
        say(&format!("[{:?}] {step}", update.phase()));
    }
    Ok(())
}

/// Shows a line on the front panel.
fn say(line: &str) {
    drop(writeln!(std::io::stdout(), "{line}"));
}

//! Makes the call that each argument describes, and prints its result.

mod data;
mod devices;
mod mqtt;
mod others;
mod repeat;
mod tls;

use std::time::Duration;

use sampan_guest::problems::{self, Cause, Problem};
use sampan_guest::{Store, config, logging, readiness, shutdown, updates};

type Outcome = Result<String, Box<dyn std::error::Error>>;

fn main() {
    logging::init();
    for argument in std::env::args().skip(1) {
        let words: Vec<_> = argument.split(' ').collect();
        println!("{}", call(&words).unwrap_or_else(|error| format!("error: {error}")));
    }
}

fn shown(value: impl std::fmt::Debug) -> Outcome {
    Ok(format!("{value:?}"))
}

fn call(words: &[&str]) -> Outcome {
    let store = || Store::open("default");
    match *words {
        ["config", key] => shown(config::get(key)?),
        ["await", key, value] => {
            while config::get(key)?.as_deref() != Some(value) && !shutdown::within(Duration::from_millis(20))
            {
                log::debug!("waiting");
            }
            shown(value)
        }
        ["log", level] => {
            log::log!(level.parse().map_err(|_| "no level")?, "a line");
            shown(())
        }
        ["ready", ready] => shown(ready.parse().map(readiness::set)?),
        ["hold", held] => shown(held.parse().map(updates::hold)?),
        ["problem", reason, cause, message] => {
            let cause = match cause {
                "settings" => Cause::Settings,
                "peer" => Cause::Peer,
                _ => Cause::Other,
            };
            problems::report(&Problem::new(reason, cause, message));
            shown(())
        }
        ["clear", reason] => {
            problems::clear(reason);
            shown(())
        }
        ["keeps", directory] => {
            problems::keeps_data(directory.as_ref(), "its files");
            shown(())
        }
        ["grace"] => shown(shutdown::grace_left().map(|left| left.as_secs() / 60)),
        ["stop"] => shown(shutdown::within(Duration::MAX)),
        ["get", key] => shown(store()?.get(key)?.map(String::from_utf8).transpose()?),
        ["set", key, value] => shown(store()?.set(key, value)?),
        ["delete", key] => shown(store()?.delete(key)?),
        ["keys"] => shown(store()?.keys()?),
        ["add", key, delta] => shown(store()?.increment(key, delta.parse()?)?),
        ["append", key] => {
            shown(store()?.update(key, |old| [old.unwrap_or_default(), vec![b'x']].concat())?.len())
        }
        ["mqtts", broker, secret] => mqtt::echo(broker, secret),
        ["serve-tls", port, secret, clients] => tls::serve(port, secret, clients),
        ["mqtt-until-stop", broker] => mqtt::until_stop(broker),
        ["mqtt-relay", outbox] => mqtt::relay(outbox),
        ["repeat", call, count, size] => repeat::run(call, count.parse()?, size.parse()?),
        ["wasmcloud"] => others::wasmcloud(),
        ["spin", variable] => others::spin(variable),
        ["config-keys"] => others::config_keys(),
        _ => data::call(words).unwrap_or_else(|| devices::call(words)),
    }
}

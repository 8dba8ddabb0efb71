//! The interfaces beyond WASI's core: those of the SDK (`sdk/wit`), and those of Spin and wasmCloud (`wit`). Each module
//! generates its own bindings, and implements their `Host` traits for [`Guest`].
//!
//! [`INTERFACES`] lists them all. One is defined when an image that imports it is linked, so that other images do not
//! pay for it. A program that embeds sampan adds [`custom`] ones.
//!
//! Configuration, stores, objects and databases are files of the container, so volumes decide their content, lifetime
//! and sharing. The SDK's clients of MQTT and Modbus are no interfaces of the node: they run in the guest, and other
//! languages are composed with the Rust library as a component.

mod attributes;
mod blobs;
mod config;
mod cpu;
pub(crate) mod custom;
mod device;
mod lan;
mod lifecycle;
mod logging;
pub(crate) mod messaging;
mod secrets;
mod sqlite;
mod store;
mod tls;
mod toolbox;
mod trace;

use sampan_wasi::Slot;
use wasmtime::component::{Component, HasSelf, Linker, LinkerInstance, Resource};

use self::custom::CustomInterfaces;
use crate::container::variables::Adapter;
use crate::guest::program::Imports;
use crate::guest::{Guest, HasGuest as _};

type Instance<'a> = LinkerInstance<'a, Slot>;
type Define = fn(&mut Instance<'_>) -> wasmtime::Result<()>;

const SHUTDOWN: &str = "sampan:lifecycle/shutdown@0.1.0";
/// Only the toolbox imports this one. Other built-in images import `sampan:toolbox/container` too.
const TOOLBOX: &str = "sampan:toolbox-files/attributes";
const READINESS: &str = "sampan:lifecycle/readiness@0.1.0";

/// The function that defines a generated interface.
macro_rules! define {
    ($($interface:ident)::+ $(, $options:expr)?) => {
        |instance| $($interface)::+::add_to_linker_instance::<_, HasSelf<Guest>>(instance, $($options,)? Slot::guest_mut)
    };
}

/// The interfaces by their import names. Versions of drafts match only exactly.
const INTERFACES: &[(&str, Define)] = &[
    ("fermyon:spin/config", config::define_spin_v1),
    ("fermyon:spin/key-value@2.0.0", define!(store::compat::fermyon::spin::key_value)),
    ("fermyon:spin/sqlite@2.0.0", define!(sqlite::bindings::fermyon::spin::sqlite)),
    ("fermyon:spin/mqtt@2.0.0", define!(messaging::bindings::fermyon::spin::mqtt)),
    ("fermyon:spin/variables@2.0.0", define!(config::compat::fermyon::spin::variables)),
    ("sampan:device/gpio@0.1.0", define!(device::bindings::sampan::device::gpio)),
    ("sampan:device/grants@0.1.0", define!(device::bindings::sampan::device::grants)),
    ("sampan:device/i2c-bus@0.1.0", define!(device::bindings::sampan::device::i2c_bus)),
    ("sampan:device/serial@0.1.0", define!(device::bindings::sampan::device::serial)),
    ("sampan:js/cpu", cpu::define),
    ("sampan:js/trace", trace::define),
    ("sampan:lan/udp@0.1.0", define!(lan::bindings::sampan::lan::udp)),
    ("sampan:lifecycle/problems@0.1.0", define!(lifecycle::bindings::sampan::lifecycle::problems)),
    (READINESS, define!(lifecycle::bindings::sampan::lifecycle::readiness)),
    (
        SHUTDOWN,
        define!(
            lifecycle::bindings::sampan::lifecycle::shutdown,
            lifecycle::bindings::sampan::lifecycle::shutdown::LinkOptions::default().wasip3(true)
        ),
    ),
    ("sampan:lifecycle/updates@0.1.0", define!(lifecycle::bindings::sampan::lifecycle::updates)),
    ("sampan:sqlite/streaming@0.1.0", define!(sqlite::streaming::bindings::sampan::sqlite::streaming)),
    ("sampan:tls/client@0.1.0", define!(tls::bindings::sampan::tls::client)),
    ("sampan:tls/server@0.1.0", define!(tls::bindings::sampan::tls::server)),
    (TOOLBOX, define!(attributes::bindings::sampan::toolbox_files::attributes)),
    ("sampan:toolbox-terminal/interrupts", define!(toolbox::bindings::sampan::toolbox_terminal::interrupts)),
    ("sampan:toolbox/container", define!(toolbox::bindings::sampan::toolbox::container)),
    ("spin-config", config::define_spin_v1),
    ("spin:key-value/key-value@3.0.0", define!(store::compat::spin::key_value::key_value)),
    ("spin:sqlite/sqlite@3.0.0", SQLITE),
    ("spin:sqlite/sqlite@3.1.0", SQLITE),
    ("spin:mqtt/mqtt@3.0.0", define!(messaging::bindings::spin::mqtt::mqtt)),
    ("spin:variables/variables@3.0.0", define!(config::compat::spin::variables::variables)),
    ("wasi:blobstore/blobstore@0.2.0-draft", define!(blobs::bindings::wasi::blobstore::blobstore)),
    ("wasi:blobstore/container@0.2.0-draft", define!(blobs::bindings::wasi::blobstore::container)),
    ("wasi:blobstore/types@0.2.0-draft", define!(blobs::bindings::wasi::blobstore::types)),
    ("wasi:config/runtime@0.2.0-draft", CONFIG),
    ("wasi:config/store@0.2.0-draft", CONFIG),
    ("wasi:config/store@0.2.0-draft-2024-09-27", CONFIG),
    ("wasi:config/store@0.2.0-rc.1", CONFIG),
    ("wasi:i2c/i2c@0.2.0-draft", define!(device::bindings::wasi::i2c::i2c)),
    ("wasi:keyvalue/atomics@0.2.0-draft", define!(store::compat::wasi::keyvalue::atomics)),
    ("wasi:keyvalue/atomics@0.2.0-draft2", define!(store::bindings::wasi::keyvalue::atomics)),
    ("wasi:keyvalue/batch@0.2.0-draft", define!(store::compat::wasi::keyvalue::batch)),
    ("wasi:keyvalue/batch@0.2.0-draft2", define!(store::bindings::wasi::keyvalue::batch)),
    ("wasi:keyvalue/store@0.2.0-draft", define!(store::compat::wasi::keyvalue::store)),
    ("wasi:keyvalue/store@0.2.0-draft2", define!(store::bindings::wasi::keyvalue::store)),
    ("wasi:logging/logging", LOGGING),
    ("wasi:logging/logging@0.1.0-draft", LOGGING),
    (
        "wasmcloud:secrets/reveal@0.1.0-draft",
        define!(secrets::bindings::wasmcloud::secrets0_1_0_draft::reveal),
    ),
    ("wasmcloud:secrets/reveal@1.0.0", define!(secrets::bindings::wasmcloud::secrets0_1_0_draft::reveal)),
    ("wasmcloud:secrets/reveal@2.0.0", define!(secrets::bindings::wasmcloud::secrets2_1_0::reveal)),
    ("wasmcloud:secrets/reveal@2.1.0", define!(secrets::bindings::wasmcloud::secrets2_1_0::reveal)),
    ("wasmcloud:secrets/store@0.1.0-draft", define!(secrets::bindings::wasmcloud::secrets0_1_0_draft::store)),
    ("wasmcloud:secrets/store@1.0.0", define!(secrets::bindings::wasmcloud::secrets0_1_0_draft::store)),
    ("wasmcloud:secrets/store@2.0.0", define!(secrets::bindings::wasmcloud::secrets2_1_0::store)),
    ("wasmcloud:secrets/store@2.1.0", define!(secrets::bindings::wasmcloud::secrets2_1_0::store)),
    ("wasmcloud:messaging/consumer@0.2.0", define!(messaging::bindings::wasmcloud::messaging0_2_0::consumer)),
    ("wasmcloud:messaging/consumer@0.3.0", define!(messaging::bindings::wasmcloud::messaging0_3_0::consumer)),
];
/// Version 3.1 only adds functions.
const SQLITE: Define = define!(sqlite::bindings::spin::sqlite::sqlite);
/// These have the same functions in all their versions.
const CONFIG: Define = define!(config::bindings::wasi::config::store);
const LOGGING: Define = define!(logging::bindings::wasi::logging::logging);

/// The part of a name that compatible versions share: up to the first number that is not 0, or all of a pre-release.
fn series(name: &str) -> &str {
    let name = name.split('+').next().unwrap_or(name);
    let Some((interface, version)) = name.split_once('@').filter(|(_, version)| !version.contains('-'))
    else {
        return name;
    };
    let mut end = interface.len();
    for number in version.split('.') {
        end += 1 + number.len();
        if number != "0" {
            break;
        }
    }
    name.get(..end).unwrap_or(name)
}

/// The name and the definition of the node's own interface that serves an import. One of the SDK serves all compatible versions.
fn find(import: &str) -> Option<(&'static str, Define)> {
    let serves = |name: &str| name == import || name.starts_with("sampan:") && series(name) == series(import);
    INTERFACES.iter().copied().find(|(name, _)| serves(name))
}

/// Defines those of these interfaces and of the custom ones that a component imports.
///
/// # Errors
/// When the linker has one of them already.
pub(crate) fn define(
    linker: &mut Linker<Slot>,
    component: &Component,
    custom: &CustomInterfaces,
) -> wasmtime::Result<Imports> {
    let mut imports = Imports::default();
    for (name, _) in component.component_type().imports(component.engine()) {
        imports.adapter = imports.adapter.max(Adapter::of_import(name));
        if let Some((known, define)) = custom.find(name) {
            define(&mut linker.instance(name)?)?;
            imports.any = true;
            imports.custom.push(known);
        } else if let Some((known, define)) = find(name) {
            define(&mut linker.instance(name)?)?;
            imports.any = true;
            imports.readiness |= known == READINESS;
            imports.shutdown |= known == SHUTDOWN;
            imports.toolbox |= known == TOOLBOX;
        }
    }
    Ok(imports)
}

/// Removes a resource that the guest has dropped from its table.
fn delete<T: 'static>(guest: &mut Guest, resource: Resource<T>) -> wasmtime::Result<()> {
    Ok(guest.table().delete(resource).map(drop)?)
}

/// Puts a new resource into the guest's table; an error is passed on to the guest.
fn push_resource<T: Send + 'static, E>(
    guest: &mut Guest,
    made: Result<T, E>,
) -> wasmtime::Result<Result<Resource<T>, E>> {
    Ok(match made {
        Ok(value) => Ok(guest.table().push(value)?),
        Err(error) => Err(error),
    })
}

/// The message for an interface whose WIT has `result<_, string>`. Errors become strings nowhere before this border.
fn wit_error(error: impl std::error::Error) -> String {
    sampan_util::error::chain(&error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interface_of_the_sdk_serves_guests_of_its_other_patch_versions() {
        let name = |import| find(import).map(|(name, _)| name);
        assert_eq!(name("sampan:lifecycle/shutdown@0.1.1"), Some(SHUTDOWN));
        assert_eq!(name("sampan:lifecycle/shutdown@0.2.0"), None);
    }

    #[test]
    fn compatible_versions_are_of_one_series() {
        for (name, expected) in [
            ("a:b/c@1.2.3", "a:b/c@1"),
            ("a:b/c@0.2.3+build-1", "a:b/c@0.2"),
            ("a:b/c@0.0.3", "a:b/c@0.0.3"),
            ("a:b/c@1.0.0-rc.1", "a:b/c@1.0.0-rc.1"),
            ("a:b-c/d", "a:b-c/d"),
        ] {
            assert_eq!(series(name), expected);
        }
    }
}

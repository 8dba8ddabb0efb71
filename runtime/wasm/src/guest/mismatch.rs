//! Where a module and the node do not fit: imports that the node lacks, and exports that it never calls.
//!
//! A missing import is defined as a function that traps, because SDKs import many interfaces that a program never calls.

use sampan_images::{Flavor, SPIN_V1_INTERFACE, TRIGGERS, foreign_handler_cure as cure};
use sampan_wasi::Slot;
use wasmtime::component::types::{ComponentFunc, ComponentItem};
use wasmtime::component::{Component, Linker, LinkerInstance, ResourceType};
use wasmtime::{Engine, ExternType, Module};

use super::{CoreGuest, P2_VERSION, P3_VERSION};

/// How many names a message lists.
const MAX_LISTED: usize = 24;
/// The packages of WASI whose versions within a series are compatible.
const VERSIONED: [&str; 7] = ["cli", "clocks", "filesystem", "http", "io", "random", "sockets"];
/// The interfaces that the node calls, without their patch versions.
const SERVED: [&str; 4] =
    ["wasi:cli/run@0.2.", "wasi:cli/run@0.3.", "wasi:http/incoming-handler@0.2.", "wasi:http/handler@0.3."];

/// See the module's description.
#[derive(Debug, Default)]
pub(crate) struct InterfaceMismatch {
    /// Interfaces, or single functions of those that the node has in part.
    imports: Vec<String>,
    exports: Vec<String>,
    /// Whether the module imports a way to listen on a port.
    pub can_listen: bool,
}

/// An export that only another host calls. The message continues a subject such as "the module".
#[derive(Debug, thiserror::Error)]
#[error("exports {export}, which sampan does not call; {cure}")]
pub(crate) struct ForeignHandler {
    export: String,
    cure: &'static str,
}

impl InterfaceMismatch {
    /// Compares a core module with the linker, and defines what that lacks.
    ///
    /// # Errors
    /// When the linker refuses a definition.
    pub(crate) fn of_module(
        linker: &mut wasmtime::Linker<CoreGuest>,
        module: &Module,
    ) -> wasmtime::Result<Self> {
        let mut imports = Vec::new();
        for import in module.imports() {
            let ExternType::Func(signature) = import.ty() else { continue };
            let name = format!("{}.{}", import.module(), import.name());
            let message = not_provided(&name);
            let trap = move |_: wasmtime::Caller<'_, _>, _: &_, _: &mut _| {
                Err(wasmtime::Error::msg(message.clone()))
            };
            // A linker cannot be asked without a store; it refuses a second definition.
            if linker.func_new(import.module(), import.name(), signature, trap).is_ok() {
                imports.push(name);
            }
        }
        let exports = module.exports().map(|export| export.name()).filter(|name| cure(name).is_some());
        Ok(Self { imports, exports: exports.map(str::to_owned).collect(), can_listen: false })
    }

    /// The same for a component.
    ///
    /// # Errors
    /// As above.
    pub(crate) fn of_component(
        linker: &mut Linker<Slot>,
        component: &Component,
        flavor: Flavor,
    ) -> wasmtime::Result<Self> {
        let engine = component.engine();
        let signature = component.component_type();
        let mut stubs = Stubs { engine, resources: Vec::new(), missing: Vec::new() };
        let mut can_listen = false;
        for (name, import) in signature.imports(engine) {
            can_listen |= name.starts_with("wasi:sockets/");
            stubs.define(&mut linker.root(), (&linked_name(name), name), &import.ty)?;
        }
        let exports = signature.exports(engine).filter(|(name, export)| {
            let is_ignored = !is_served(name) || is_overlooked(name, flavor);
            matches!(export.ty, ComponentItem::ComponentInstance(_)) && name.contains('/') && is_ignored
        });
        let exports = exports.map(|(name, _)| name.to_owned()).collect();
        Ok(Self { imports: stubs.missing, exports, can_listen })
    }

    /// Why running the module as a command would do nothing, if it was written as a handler for another host.
    pub(crate) fn foreign_handler(&self) -> Option<ForeignHandler> {
        let (name, cure) = self.exports.iter().find_map(|name| Some((name, cure(name)?)))?;
        Some(ForeignHandler { export: name.clone(), cure })
    }

    /// Reasons and messages for events; `subject` names the module.
    pub(crate) fn warnings(&self, subject: &str) -> Vec<(&'static str, String)> {
        let mut warnings = Vec::new();
        if !self.imports.is_empty() {
            let names = listed(&self.imports);
            let message =
                format!("{subject} imports what sampan does not provide, and fails if it calls it: {names}");
            warnings.push(("MissingImports", message));
        }
        if !self.exports.is_empty() {
            let message = if let Some(handler) = self.foreign_handler() {
                format!("{subject} {handler}")
            } else {
                let names = listed(&self.exports);
                let cure = "export a handler of wasi:http, of messages or of cron events, or a command";
                format!("{subject} exports {names}, which sampan does not call; {cure}")
            };
            warnings.push(("UnsupportedExport", message));
        }
        warnings
    }
}

/// Defines the items that a component's linker lacks.
struct Stubs<'a> {
    engine: &'a Engine,
    /// The resources seen so far: a later interface that names one of them only refers to it.
    resources: Vec<ResourceType>,
    missing: Vec<String>,
}

impl Stubs<'_> {
    /// Defines an item unless it exists; it is `name` in the linker and `shown` in messages. A linker cannot be asked,
    /// but it refuses a second definition.
    fn define(
        &mut self,
        within: &mut LinkerInstance<'_, Slot>,
        (name, shown): (&str, &str),
        item: &ComponentItem,
    ) -> wasmtime::Result<()> {
        match item {
            ComponentItem::ComponentFunc(function) => {
                let is_missing = define_trap(within, name, function, not_provided(shown)).is_ok();
                if is_missing {
                    self.missing.push(shown.to_owned());
                }
            }
            ComponentItem::Resource(resource) if !self.resources.contains(resource) => {
                self.resources.push(*resource);
                let _ = within.resource(name, ResourceType::host::<()>(), |_, _| Ok(()));
            }
            ComponentItem::ComponentInstance(interface) => {
                let mut instance = within.instance(name)?;
                let before = self.missing.len();
                let mut functions = 0;
                for (name, export) in interface.exports(self.engine) {
                    if matches!(export.ty, ComponentItem::ComponentFunc(_)) {
                        functions += 1;
                    }
                    self.define(&mut instance, (name, &format!("{name} of {shown}")), &export.ty)?;
                }
                // An interface that is missing entirely is listed once, in place of its functions.
                if functions > 0 && self.missing.len() == before + functions {
                    self.missing.truncate(before);
                    self.missing.push(shown.to_owned());
                }
            }
            _ => {}
        }
        Ok(())
    }
}

fn define_trap(
    instance: &mut LinkerInstance<'_, Slot>,
    name: &str,
    function: &ComponentFunc,
    message: String,
) -> wasmtime::Result<()> {
    let trap = move || Err(wasmtime::Error::msg(message.clone()));
    if function.async_() {
        instance.func_new_concurrent(name, move |_, _, _, _| Box::pin(std::future::ready(trap())))
    } else {
        instance.func_new(name, move |_, _, _, _| trap())
    }
}

fn not_provided(name: &str) -> String {
    format!("the guest called {name}, which sampan does not provide")
}

/// The name under which the linker has an imported interface: WASI's with the host's patch version.
fn linked_name(import: &str) -> String {
    let Some((interface, version)) = import.split_once('@') else { return import.to_owned() };
    let package = interface.strip_prefix("wasi:").and_then(|rest| rest.split('/').next());
    let is_versioned = package.is_some_and(|package| VERSIONED.contains(&package));
    if !is_versioned || !is_final(version) {
        return import.to_owned();
    }
    match version.rsplit_once('.').map(|(series, _)| series) {
        Some("0.2") => format!("{interface}@{P2_VERSION}"),
        Some("0.3") => format!("{interface}@{P3_VERSION}"),
        _ => import.to_owned(),
    }
}

/// Whether a version is no pre-release. A release candidate that was renamed has its name as build metadata.
fn is_final(version: &str) -> bool {
    version.split('+').next().is_some_and(|version| !version.contains('-'))
}

fn is_served(export: &str) -> bool {
    SERVED.iter().any(|series| export.strip_prefix(*series).is_some_and(is_final))
        || export == SPIN_V1_INTERFACE
        || export.split('@').next().is_some_and(|name| TRIGGERS.contains(&name))
}

/// Whether an export is a handler with earlier interfaces in an image that version 0.4 has stored as something else.
fn is_overlooked(export: &str, flavor: Flavor) -> bool {
    let is_earlier =
        export == SPIN_V1_INTERFACE || (export.starts_with("wasi:http/") && export.contains('+'));
    is_earlier && !matches!(flavor, Flavor::HttpP2 | Flavor::HttpP3)
}

fn listed(names: &[String]) -> String {
    let shown = names.get(..MAX_LISTED).unwrap_or(names).join(", ");
    match names.len().saturating_sub(MAX_LISTED) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn final_versions_of_wasi_share_the_hosts_definitions_and_release_candidates_do_not() {
        assert_eq!(linked_name("wasi:io/poll@0.2.0"), format!("wasi:io/poll@{P2_VERSION}"));
        assert_eq!(linked_name("wasi:http/types@0.3.2"), format!("wasi:http/types@{P3_VERSION}"));
        assert_eq!(linked_name("wasi:cli/exit@0.3.0+rc-2026-03-15"), format!("wasi:cli/exit@{P3_VERSION}"));
        for own in
            ["wasi:io/poll@0.2.0-rc-2023-11-10", "wasi:config/store@0.2.0-rc.1", "wasi:nn/graph@0.2.0", "log"]
        {
            assert_eq!(linked_name(own), own);
        }
    }

    #[test]
    fn a_release_candidate_of_a_handler_is_served_only_if_it_was_renamed() {
        assert!(
            is_served("wasi:http/incoming-handler@0.2.6") && is_served("wasmcloud:messaging/handler@0.2.0")
        );
        assert!(is_served("wasi:http/handler@0.3.0+rc-2026-03-15"));
        assert!(!is_served("wasi:http/handler@0.3.0-rc-2026-01-06"));
    }
}

//! Finds out from a module's bytes how it is run, before it is compiled.

use wasmparser::{
    ComponentExternalKind, Encoding, ExternalKind, FuncValidatorAllocations, Parser, Payload, TypeRef,
    ValidPayload, Validator, WasmFeatures,
};

use super::Flavor;
use crate::candidates::is_like_final;
use crate::shape;

/// The name of the custom section with which a guest lets its instances serve further requests.
const REUSE_SECTION: &str = "sampan.reuse";
/// The exports that are called for messages or on a schedule, without their versions.
pub const TRIGGERS: [&str; 3] = ["handle-cron-event", "handle-message", "wasmcloud:messaging/handler"];
/// The function that a core module of Spin 1 exports for HTTP requests, and the component that is made of it here.
pub const SPIN_V1_HANDLER: &str = "handle-http-request";
/// The interface in which that function is exported by a component that Spin's tools have made.
pub const SPIN_V1_INTERFACE: &str = "fermyon:spin/inbound-http";
/// How many names an error message lists.
const MAX_LISTED: usize = 5;

const OLD_SPIN: &str = "rebuild it with a current Spin SDK, or if sampan 0.4 has stored the image, remove \
                        that, restart the node, and import or pull it again";
const REDIS: &str = "sampan has no Redis trigger; use the MQTT trigger";
const CANDIDATE: &str = "rebuild it for a final version of WASI 0.2 or 0.3";
/// Exports that show a module's purpose, by the beginnings of their names, each with its cure.
const FOREIGN_HANDLERS: [(&str, &str); 7] = [
    (SPIN_V1_HANDLER, OLD_SPIN),
    (SPIN_V1_INTERFACE, OLD_SPIN),
    ("handle-redis-message", REDIS),
    ("fermyon:spin/inbound-redis", REDIS),
    ("spin:redis/inbound-redis", REDIS),
    ("wasi:http/incoming-handler", CANDIDATE),
    ("wasi:http/handler", CANDIDATE),
];

/// Why bytes cannot be run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unrunnable {
    /// The bytes are not WebAssembly.
    #[error("the file is not WebAssembly")]
    NotWebAssembly,
    /// The module is in the text format.
    #[error("the file is in WebAssembly's text format; assemble it first (wasm-tools parse)")]
    Text,
    /// The module was compiled elsewhere; this node would run unchecked native code.
    #[error(
        "the file is native code; precompiled modules are refused, use the .wasm that it was compiled from"
    )]
    Native,
    /// The module is invalid.
    #[error("the module is not valid WebAssembly: {0}")]
    Invalid(String),
    /// The module is valid but needs a proposal that the engine does not support.
    #[error("the module uses an unsupported WebAssembly feature: {feature} ({why})")]
    Feature {
        /// The feature's name.
        feature: String,
        /// Where the module needs it.
        why: String,
    },
    /// A component that exports no supported interface.
    #[error(
        "the component exports neither an HTTP handler (wasi:http/incoming-handler@0.2, \
         wasi:http/handler@0.3), a handler of messages or cron events, nor a command (wasi:cli/run@0.2 or @0.3); \
         it exports {exports}"
    )]
    NoEntry {
        /// What it exports.
        exports: String,
    },
    /// A core module that does not export `_start`.
    #[error("the core module exports no function _start, as a command does; it exports {exports}")]
    NoStart {
        /// What it exports.
        exports: String,
    },
    /// A module whose only purpose is a handler that the node does not call.
    #[error("the module exports {export}, which sampan does not call; {cure}")]
    ForeignHandler {
        /// The handler's name.
        export: String,
        /// What its author can do.
        cure: &'static str,
    },
    /// A core module that imports memories, tables, globals or tags.
    #[error("the core module imports {imports}; only functions can be imported")]
    Imports {
        /// What it imports.
        imports: String,
    },
}

/// The features that the node's engines support: WebAssembly 3.0, wide arithmetic, and components with WASI 0.3's
/// asynchronous functions. A test compares them with the engines. Of threads there are only the atomic instructions,
/// which C++ libraries use in single-threaded programs too.
const FEATURES: WasmFeatures = WasmFeatures::WASM3
    .union(WasmFeatures::WIDE_ARITHMETIC)
    .union(WasmFeatures::COMPONENT_MODEL)
    .union(WasmFeatures::CM_ASYNC);

/// Validates a module and finds out how it is run.
///
/// # Errors
/// When it cannot be run here.
pub fn detect(bytes: &[u8]) -> Result<Flavor, Unrunnable> {
    recognise_other_format(bytes)?;
    shape::check(bytes)?;
    let outline = ModuleSummary::read(bytes).map_err(invalid)?;
    if outline.has_shared_memory {
        return Err(Unrunnable::Feature {
            feature: "threads".to_owned(),
            why: "it has a shared memory".to_owned(),
        });
    }
    validate(bytes).map_err(invalid)?;
    outline.flavor()
}

/// Validates each function when it is met; `Validator::validate_all` would first make a list of all.
fn validate(bytes: &[u8]) -> wasmparser::Result<()> {
    let (mut validator, mut parser) = (Validator::new_with_features(FEATURES), Parser::new(0));
    let mut allocations = FuncValidatorAllocations::default();
    parser.set_features(FEATURES);
    for payload in parser.parse_all(bytes) {
        if let ValidPayload::Func(function, body) = validator.payload(&payload?)? {
            let mut function = function.into_validator(allocations);
            function.validate(&body)?;
            allocations = function.into_allocations();
        }
    }
    Ok(())
}

/// How a module is run, without validating it.
#[must_use]
pub fn flavor(bytes: &[u8]) -> Option<Flavor> {
    ModuleSummary::read(bytes).ok()?.flavor().ok()
}

/// Whether a component neither has nor imports asynchronous functions.
#[must_use]
pub fn is_synchronous(bytes: &[u8]) -> bool {
    let mut validator = Validator::new_with_features(FEATURES.difference(WasmFeatures::CM_ASYNC));
    // The host defines whole interfaces, whichever of their functions a guest imports. The names without a package are
    // those of Spin 1.
    let is_plain = |name: &String| {
        (name.starts_with("wasi:") && !name.contains("@0.3"))
            || name.starts_with("fermyon:")
            || !name.contains(':')
    };
    let mut is_valid = || {
        Parser::new(0)
            .parse_all(bytes)
            .all(|payload| payload.is_ok_and(|payload| validator.payload(&payload).is_ok()))
    };
    ModuleSummary::read(bytes).is_ok_and(|outline| outline.interfaces.iter().all(is_plain))
        && shape::check(bytes).is_ok()
        && is_valid()
}

/// Whether a module, or one inside a component, has a custom section `sampan.reuse`: its author states that an instance
/// can serve one request after another.
#[must_use]
pub fn allows_reuse(bytes: &[u8]) -> bool {
    let mut payloads = Parser::new(0).parse_all(bytes).map_while(Result::ok);
    payloads
        .any(|payload| matches!(payload, Payload::CustomSection(section) if section.name() == REUSE_SECTION))
}

/// What the author of a module with this export can do, if it is a handler for another host. Ask only about exports that
/// the node does not call.
#[must_use]
pub fn foreign_handler_cure(export: &str) -> Option<&'static str> {
    FOREIGN_HANDLERS.iter().find(|(prefix, _)| export.starts_with(prefix)).map(|(_, cure)| *cure)
}

/// Recognises files that are often mistaken for a module.
fn recognise_other_format(bytes: &[u8]) -> Result<(), Unrunnable> {
    let text = bytes.trim_ascii_start();
    match bytes {
        [0, b'a', b's', b'm', ..] => Ok(()),
        [0x7f, b'E', b'L', b'F', ..] => Err(Unrunnable::Native),
        _ if text.starts_with(b"(module") || text.starts_with(b"(component") || text.starts_with(b";;") => {
            Err(Unrunnable::Text)
        }
        _ => Err(Unrunnable::NotWebAssembly),
    }
}

fn invalid(error: wasmparser::Error) -> Unrunnable {
    match error.missing_wasm_feature() {
        Some(feature) => Unrunnable::Feature { feature: feature_names(feature), why: error.to_string() },
        None => Unrunnable::Invalid(error.to_string()),
    }
}

/// The usual names of features.
fn feature_names(features: WasmFeatures) -> String {
    let names = features.iter_names().map(|(name, _)| match name {
        "LEGACY_EXCEPTIONS" => "legacy exceptions; build it with -mllvm -wasm-use-legacy-eh=false".to_owned(),
        name => match name.strip_prefix("CM_") {
            Some(of_components) => format!("components with {}", words(of_components)),
            None => words(name),
        },
    });
    names.collect::<Vec<_>>().join(", ")
}

fn words(constant: &str) -> String {
    constant.to_lowercase().replace('_', " ")
}

/// The exports and imports of a module or component.
#[derive(Default)]
struct ModuleSummary {
    component: bool,
    has_shared_memory: bool,
    /// The exported instances of a component, or the exported functions of a module.
    entries: Vec<String>,
    /// All other exports.
    others: Vec<String>,
    /// A core module's imports that are not functions.
    imports: Vec<String>,
    /// A component's imports.
    interfaces: Vec<String>,
}

impl ModuleSummary {
    fn read(bytes: &[u8]) -> wasmparser::Result<Self> {
        let mut outline = Self::default();
        let mut depth = 0_usize;
        for payload in Parser::new(0).parse_all(bytes) {
            match payload? {
                Payload::ModuleSection { .. } | Payload::ComponentSection { .. } => depth += 1,
                Payload::End(_) => depth = depth.saturating_sub(1),
                Payload::Version { encoding, .. } if depth == 0 => {
                    outline.component = encoding == Encoding::Component;
                }
                Payload::MemorySection(memories) => {
                    for memory in memories {
                        outline.has_shared_memory |= memory?.shared;
                    }
                }
                Payload::ExportSection(exports) if depth == 0 => {
                    for export in exports {
                        let export = export?;
                        outline.export(export.name, export.kind == ExternalKind::Func);
                    }
                }
                Payload::ComponentExportSection(exports) if depth == 0 => {
                    for export in exports {
                        let export = export?;
                        outline.export(export.name.name, export.kind == ComponentExternalKind::Instance);
                    }
                }
                Payload::ComponentImportSection(imports) if depth == 0 => {
                    for import in imports {
                        outline.interfaces.push(import?.name.name.to_owned());
                    }
                }
                Payload::ImportSection(imports) if depth == 0 => {
                    for import in imports.into_imports() {
                        let import = import?;
                        outline.has_shared_memory |=
                            matches!(import.ty, TypeRef::Memory(memory) if memory.shared);
                        if !matches!(import.ty, TypeRef::Func(_)) {
                            outline.imports.push(format!("{}.{}", import.module, import.name));
                        }
                    }
                }
                _ => {}
            }
        }
        Ok(outline)
    }

    fn export(&mut self, name: &str, entry: bool) {
        if entry { &mut self.entries } else { &mut self.others }.push(name.to_owned());
    }

    fn flavor(&self) -> Result<Flavor, Unrunnable> {
        let flavor = if self.component { self.component_flavor() } else { self.core_flavor() };
        let foreign = self.entries.iter().find_map(|export| Some((export, foreign_handler_cure(export)?)));
        match (flavor, foreign) {
            (Err(Unrunnable::NoEntry { .. } | Unrunnable::NoStart { .. }), Some((export, cure))) => {
                Err(Unrunnable::ForeignHandler { export: export.clone(), cure })
            }
            (flavor, _) => flavor,
        }
    }

    fn component_flavor(&self) -> Result<Flavor, Unrunnable> {
        let entries = [
            ("wasi:http/handler", "0.3", Flavor::HttpP3),
            ("wasi:http/incoming-handler", "0.2", Flavor::HttpP2),
            ("wasi:cli/run", "0.3", Flavor::CommandP3),
            ("wasi:cli/run", "0.2", Flavor::CommandP2),
        ];
        let found = entries.into_iter().find(|(interface, series, _)| {
            self.entries.iter().any(|export| is_version_of(export, interface, series))
        });
        let mut names = self.entries.iter().chain(&self.others).filter_map(|export| export.split('@').next());
        match found.map(|(_, _, flavor)| flavor) {
            Some(handler @ (Flavor::HttpP2 | Flavor::HttpP3)) => Ok(handler),
            _ if self.has_spin_v1_handler() => Ok(Flavor::HttpP2),
            _ if names.any(|name| TRIGGERS.contains(&name)) => Ok(Flavor::Reactor),
            command => command.ok_or_else(|| Unrunnable::NoEntry { exports: self.exports() }),
        }
    }

    fn has_spin_v1_handler(&self) -> bool {
        self.entries.iter().any(|name| name == SPIN_V1_INTERFACE)
            || self.others.iter().any(|name| name == SPIN_V1_HANDLER)
    }

    fn core_flavor(&self) -> Result<Flavor, Unrunnable> {
        if !self.imports.is_empty() {
            return Err(Unrunnable::Imports { imports: listed(&self.imports) });
        }
        if self.entries.iter().any(|name| name == "_start") {
            return Ok(Flavor::CoreP1);
        }
        Err(Unrunnable::NoStart { exports: self.exports() })
    }

    fn exports(&self) -> String {
        let names: Vec<_> = self.entries.iter().chain(&self.others).cloned().collect();
        listed(&names)
    }
}

fn listed(names: &[String]) -> String {
    match names.len().checked_sub(MAX_LISTED) {
        _ if names.is_empty() => "nothing".to_owned(),
        Some(more) if more > 0 => {
            format!("{} and {more} more", names.get(..MAX_LISTED).unwrap_or_default().join(", "))
        }
        _ => names.join(", "),
    }
}

/// Whether a name is the interface in any released version of a series (`0.2` has `0.2.7`), or in a release candidate
/// that is renamed to one.
fn is_version_of(name: &str, interface: &str, series: &str) -> bool {
    let version = name.strip_prefix(interface).and_then(|rest| rest.strip_prefix('@'));
    let patch = version.and_then(|version| version.strip_prefix(series)?.strip_prefix('.'));
    let is_number = |patch: &str| !patch.is_empty() && patch.bytes().all(|byte| byte.is_ascii_digit());
    patch.is_some_and(|patch| is_number(patch) || is_like_final(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn component(exports: &[&str]) -> Vec<u8> {
        let mut text = "(component (instance $i)".to_owned();
        exports.iter().for_each(|name| text.push_str(&format!("(export \"{name}\" (instance $i))")));
        wat::parse_str(text + ")").unwrap()
    }

    #[test]
    fn a_shared_memory_is_refused_wherever_it_is() {
        let imported = r#"(module (import "env" "memory" (memory 1 1 shared)))"#;
        for text in
            ["(module (memory 1 1 shared))", imported, "(component (core module (memory 1 1 shared)))"]
        {
            let detected = detect(&wat::parse_str(text).unwrap());
            assert!(
                matches!(detected, Err(Unrunnable::Feature { feature, .. }) if feature == "threads"),
                "{text}"
            );
        }
    }

    #[test]
    fn an_entry_makes_the_flavor_and_handlers_come_before_commands() {
        let (http, command) = ("wasi:http/incoming-handler@0.2.12", "wasi:cli/run@0.2.0");
        for (exports, expected) in [
            (&[command][..], Flavor::CommandP2),
            (&["wasi:cli/run@0.2.12"], Flavor::CommandP2),
            (&["wasi:cli/run@0.3.0"], Flavor::CommandP3),
            (&[command, http], Flavor::HttpP2),
            (&[command, "wasmcloud:messaging/handler@0.2.0"], Flavor::Reactor),
            (&[http, "wasi:http/handler@0.3.2"], Flavor::HttpP3),
            (&["wasi:http/handler@0.3.0-rc-2026-03-15"], Flavor::HttpP3),
            (&["wasi:cli/run@0.3.0-rc-2026-03-15"], Flavor::CommandP3),
            (&["wasi:http/incoming-handler@0.2.0-rc-2023-10-18"], Flavor::HttpP2),
            (&[command, SPIN_V1_INTERFACE], Flavor::HttpP2),
        ] {
            assert_eq!(detect(&component(exports)), Ok(expected), "{exports:?}");
        }
    }

    #[test]
    fn a_component_without_a_released_entry_is_refused_with_its_exports() {
        for exports in [&[][..], &["wasi:cli/run@0.3.0-rc-2026-01-06"], &["wasi:cli/run@1.0.0"], &["a:b/c"]] {
            let error = detect(&component(exports)).unwrap_err().to_string();
            let expected = exports.first().copied().unwrap_or("nothing");
            assert!(error.ends_with(&format!("it exports {expected}")), "{error}");
        }
    }

    #[test]
    fn an_entry_of_an_inner_component_does_not_count() {
        let text = "(component (component (instance $i) (export \"wasi:cli/run@0.2.0\" (instance $i))))";
        assert!(matches!(detect(&wat::parse_str(text).unwrap()), Err(Unrunnable::NoEntry { .. })));
    }

    #[test]
    fn core_modules_need_start_and_import_only_functions() {
        let import = "(import \"wasi_snapshot_preview1\" \"sched_yield\" (func (result i32)))";
        for (body, expected) in [
            ("(func (export \"_start\"))".to_owned(), Ok(Flavor::CoreP1)),
            (format!("{import} (func (export \"_start\"))"), Ok(Flavor::CoreP1)),
            (
                "(func (export \"_initialize\"))".to_owned(),
                Err("no function _start, as a command does; it exports _initialize"),
            ),
            ("(memory (export \"_start\") 1)".to_owned(), Err("no function _start")),
            ("(import \"env\" \"go\" (func)) (func (export \"_start\"))".to_owned(), Ok(Flavor::CoreP1)),
            (
                "(import \"env\" \"heap\" (memory 1)) (func (export \"_start\"))".to_owned(),
                Err("imports env.heap; only functions"),
            ),
            (
                "(func (export \"handle-http-request\"))".to_owned(),
                Err("exports handle-http-request, which sampan does not call; rebuild it"),
            ),
            (
                "(tag) (type (struct)) (table 1 externref) (func (export \"_start\"))".to_owned(),
                Ok(Flavor::CoreP1),
            ),
        ] {
            let found = detect(&wat::parse_str(format!("(module {body})")).unwrap());
            match expected {
                Ok(flavor) => assert_eq!(found, Ok(flavor), "{body}"),
                Err(part) => assert!(found.clone().unwrap_err().to_string().contains(part), "{found:?}"),
            }
        }
    }

    #[test]
    fn files_that_are_no_modules_are_recognised() {
        let whole = component(&["wasi:cli/run@0.2.0"]);
        let truncated = whole.get(..whole.len() - 3).unwrap();
        for (bytes, part) in [
            (&b""[..], "is not WebAssembly"),
            (b"#!/bin/sh", "is not WebAssembly"),
            (b"\x7fELF\x02\x01\x01", "precompiled"),
            (b"  (module)", "text format"),
            (truncated, "not valid WebAssembly"),
            (b"\0asm\x01\0\0\0\xff", "not valid WebAssembly"),
        ] {
            let error = detect(bytes).unwrap_err().to_string();
            assert!(error.contains(part), "{bytes:?}: {error}");
        }
    }

    #[test]
    fn the_mark_for_reuse_is_found_in_a_module_and_inside_a_component() {
        let marked = r#"(@custom "sampan.reuse" "")"#;
        for (text, expected) in [
            (format!("(module {marked})"), true),
            (format!("(component (core module {marked}))"), true),
            (r#"(module (@custom "other" ""))"#.to_owned(), false),
        ] {
            assert_eq!(allows_reuse(&wat::parse_str(&text).unwrap()), expected, "{text}");
        }
    }

    #[test]
    fn long_lists_are_cut() {
        let names: Vec<_> = (0..8).map(|n| n.to_string()).collect();
        assert_eq!(listed(&names), "0, 1, 2, 3, 4 and 3 more");
        assert_eq!(listed(&names[..5]), "0, 1, 2, 3, 4");
    }
}

//! Reads one module of an image. A core module that carries its component type, as wit-bindgen's output for
//! `wasm32-wasip1` does, is made a component here, and so is an HTTP handler of Spin 1.

use std::fs::{self, File};
use std::path::Path;

use sampan_resources::Budget;
use sampan_util::bounded::ByteSize;
use wasi_preview1_component_adapter_provider::{
    WASI_SNAPSHOT_PREVIEW1_ADAPTER_NAME as PREVIEW_1, WASI_SNAPSHOT_PREVIEW1_COMMAND_ADAPTER,
    WASI_SNAPSHOT_PREVIEW1_REACTOR_ADAPTER,
};
use wasmparser::{BinaryReader, Parser, Payload};
use wit_component::ComponentEncoder;

use super::super::error::ImportError;
use super::{Blob, ImportedComponent, ImportedModule, limits, spin_v1};
use crate::index::Component;
use crate::{
    DebugInfo, Digest, Flavor, ImageConfig, Stripped, Unrunnable, allows_reuse, detect, memory, shape,
};

/// The prefix of the custom sections in which a core module describes its imports and exports as a component.
const TYPE_SECTION: &str = "component-type";
/// The first byte of such a section in its older format.
const OLD_TYPE_FORMAT: u8 = 0x03;

/// A module that can run on this node.
#[derive(Clone, Debug)]
pub(super) struct Module {
    /// The digest of the file that was read.
    pub source: Digest,
    /// What is stored: that file, or the component that was made of it.
    blob: Blob,
    flavor: Flavor,
    allows_reuse: bool,
}

impl Module {
    /// Reads a module and finds out how it is run. A component that is made of it is written to `staging`.
    pub(super) fn read(path: &Path, staging: &Path) -> Result<Self, ImportError> {
        match Self::read_within(path, staging, &Budget::default(), DebugInfo::Keep) {
            Err(ImportError::Memory(..)) => {
                let module = Self::read_within(path, staging, &Budget::default(), DebugInfo::Cut)?;
                tracing::warn!(path = %path.display(), "there is no memory for the module's debug information, so traps show no lines");
                Ok(module)
            }
            read => read,
        }
    }

    /// A module that the library has already, as that of this component.
    pub(super) fn stored(blob: Blob, component: &Component) -> Self {
        Self {
            source: blob.digest,
            blob,
            flavor: component.flavor,
            allows_reuse: component.config.allows_reuse,
        }
    }

    /// `lines` is what becomes of the debug information of a module that is stored as a component.
    fn read_within(
        path: &Path,
        staging: &Path,
        budget: &Budget,
        lines: DebugInfo,
    ) -> Result<Self, ImportError> {
        let size = path.metadata().map_err(ImportError::io("reading", path))?.len();
        if size > limits::MODULE {
            return Err(ImportError::unsupported(format!(
                "the module is larger than {}",
                ByteSize(limits::MODULE)
            )));
        }
        let read = |debug_info| {
            let mut file = File::open(path).map_err(ImportError::io("reading", path))?;
            let plan = Stripped::plan(&mut file, debug_info).map_err(ImportError::io("reading", path))?;
            let lease =
                memory::lease(budget, plan.size()).map_err(ImportError::memory("reading the module"))?;
            let (bytes, source) = plan.read(file).map_err(ImportError::io("reading", path))?;
            Ok::<_, ImportError>((bytes, source, lease))
        };
        let mut module = read(DebugInfo::Cut)?;
        // A component is stored in the module's place, so it needs the lines that a trap shows.
        if lines == DebugInfo::Keep && needs_component(&module.0) {
            drop(module);
            module = read(DebugInfo::Keep)?;
        }
        let (bytes, source, _lease) = module;
        let allows_reuse = allows_reuse(&bytes);
        let (flavor, component) = runnable(&bytes, budget)?;
        let blob = match component {
            None => Blob { digest: source, size, path: path.to_owned() },
            Some(component) => {
                let digest = Digest::of(&component);
                let path = staging.join(format!("{}.wasm", digest.hex()));
                fs::write(&path, &component).map_err(ImportError::io("writing", &path))?;
                Blob { digest, size: component.len() as u64, path }
            }
        };
        Ok(Self { source, blob, flavor, allows_reuse })
    }

    /// The module as a component of an image.
    pub(super) fn with(self, config: ImageConfig, files: Option<Blob>) -> ImportedComponent {
        let config = ImageConfig { allows_reuse: self.allows_reuse, ..config };
        ImportedComponent { module: ImportedModule::Own(self.blob), flavor: self.flavor, files, config }
    }
}

/// How a module is run, and the component that runs in its place if it needs one.
fn runnable(bytes: &[u8], budget: &Budget) -> Result<(Flavor, Option<Vec<u8>>), ImportError> {
    let validation = memory_for_validation(bytes);
    let lease = memory::lease(budget, validation).map_err(ImportError::memory("validating the module"))?;
    let as_it_is = detect(bytes);
    drop(lease);
    let is_valid =
        matches!(as_it_is, Ok(_) | Err(Unrunnable::NoStart { .. } | Unrunnable::ForeignHandler { .. }));
    let (is_typed, is_spin_v1) = (is_valid && needs_component(bytes), is_valid && spin_v1::is_handler(bytes));
    if !is_typed && !is_spin_v1 {
        return Ok((as_it_is?, None));
    }
    // The encoder copies the module twice, and validates it and the adapter. Adding a type takes another copy.
    let copies = 3 + u64::from(!is_typed);
    let _lease = memory::lease(budget, copies * bytes.len() as u64 + validation + (1 << 20))
        .map_err(ImportError::memory("making a component of the module"))?;
    let detected = |component: Vec<u8>| Ok((detect(&component)?, Some(component)));
    if !is_typed {
        return detected(componentize(&spin_v1::with_type(bytes)?)?);
    }
    let made = componentize(bytes).and_then(detected);
    // A module with `_start` runs as a command, and the node reports what it lacks.
    made.or_else(|cause| as_it_is.map(|flavor| (flavor, None)).map_err(|_| cause))
}

/// The most bytes that the validator takes: it keeps all types, imports and exports, and the stacks of one function.
fn memory_for_validation(bytes: &[u8]) -> u64 {
    let (mut declarations, mut largest_function) = (0, 0);
    for payload in Parser::new(0).parse_all(bytes).map_while(Result::ok) {
        match payload {
            Payload::CodeSectionEntry(body) => {
                largest_function = largest_function.max(body.as_bytes().len() as u64)
            }
            Payload::CodeSectionStart { .. }
            | Payload::DataSection(_)
            | Payload::CustomSection(_)
            | Payload::ModuleSection { .. }
            | Payload::ComponentSection { .. } => {}
            other => declarations += other.as_section().map_or(0, |(_, range)| range.end - range.start),
        }
    }
    32 * declarations + 16 * largest_function
}

/// Whether this is a core module with a component type. A command that uses nothing but preview 1 stays as it is, because
/// the adapter would reduce its exit codes to success and failure.
fn needs_component(bytes: &[u8]) -> bool {
    if !Parser::is_core_wasm(bytes) {
        return false;
    }
    let (mut has_type, mut has_interfaces) = (false, false);
    for payload in Parser::new(0).parse_all(bytes).map_while(Result::ok) {
        match payload {
            Payload::CustomSection(section) => has_type |= section.name().starts_with(TYPE_SECTION),
            Payload::ImportSection(imports) => {
                has_interfaces |=
                    imports.into_imports().map_while(Result::ok).any(|import| import.module != PREVIEW_1);
            }
            Payload::ExportSection(exports) => {
                let mut names = exports.into_iter().map_while(Result::ok).map(|export| export.name);
                // The names of interfaces and of WIT's functions cannot be identifiers of C or Rust.
                has_interfaces |= names.any(|name| name.contains([':', '#', '|', '-']));
            }
            _ => {}
        }
    }
    has_type && has_interfaces
}

/// The component in a section with a core module's type.
fn embedded_component(section: &[u8]) -> Option<&[u8]> {
    let [OLD_TYPE_FORMAT, _encoding, rest @ ..] = section else { return Some(section) };
    let mut reader = BinaryReader::new(rest, 0);
    let _world = reader.read_string().ok()?;
    rest.get(reader.current_position()..)
}

/// Wraps a core module and the adapter for preview 1 in a component.
fn componentize(module: &[u8]) -> Result<Vec<u8>, ImportError> {
    // The encoder validates the components in these sections, which the module's own validation has passed over.
    for payload in Parser::new(0).parse_all(module).map_while(Result::ok) {
        if let Payload::CustomSection(section) = payload
            && section.name().starts_with(TYPE_SECTION)
        {
            shape::check(embedded_component(section.data()).unwrap_or_default())?;
        }
    }
    let decoded = wit_component::metadata::decode(module);
    let encoded = decoded.and_then(|(_, types)| {
        let has_exports =
            types.resolve.worlds.get(types.world).is_some_and(|world| !world.exports.is_empty());
        let adapter = if has_exports {
            WASI_SNAPSHOT_PREVIEW1_REACTOR_ADAPTER
        } else {
            WASI_SNAPSHOT_PREVIEW1_COMMAND_ADAPTER
        };
        // Without debug names, the functions that pass a guest's calls on have only numbers in backtraces and profiles.
        ComponentEncoder::default().debug_names(true).module(module)?.adapter(PREVIEW_1, adapter)?.encode()
    });
    encoded.map_err(|error| {
        ImportError::unsupported(format!(
            "the core module cannot be made a component ({error:#}); build it for wasm32-wasip2, or with a current SDK"
        ))
    })
}

#[cfg(test)]
mod tests {
    use wit_component::StringEncoding;

    use super::*;

    const START: &str = r#"(func (export "_start"))"#;
    const IMPORT: &str = r#"(import "$root" "beep" (func))"#;

    /// A core module whose component type is a world with these items.
    fn typed(body: &str, world: &str) -> Vec<u8> {
        let mut module = wat::parse_str(format!(r#"(module {body} (memory (export "memory") 1))"#)).unwrap();
        let mut resolve = wit_component::metadata::Bindgen::default().resolve;
        let package = resolve.push_str("a.wit", &format!("package a:b; world c {{ {world} }}")).unwrap();
        let world = resolve.select_world(&[package], None).unwrap();
        wit_component::embed_component_metadata(&mut module, &resolve, world, StringEncoding::UTF8, false)
            .unwrap();
        module
    }

    fn outcome(module: &[u8]) -> Result<(Flavor, bool), String> {
        let outcome = runnable(module, &Budget::default()).map_err(|error| format!("{error:?}"))?;
        Ok((outcome.0, outcome.1.is_some()))
    }

    #[test]
    fn a_component_names_its_modules_functions_and_those_that_pass_calls_on() {
        let body = r#"(import "$root" "say" (func (param i32 i32))) (func $main.main (export "_start"))"#;
        let component = componentize(&typed(body, "import say: func(text: string);")).unwrap();
        let names = Parser::new(0).parse_all(&component).filter_map(|payload| match payload.unwrap() {
            Payload::CustomSection(section) if section.name() == "name" => Some(section.data()),
            _ => None,
        });
        let names: String = names.map(String::from_utf8_lossy).collect();
        assert!(names.contains("main.main") && names.contains("indirect-$root-say"), "{names:?}");
    }

    #[test]
    fn a_core_module_with_a_component_type_becomes_a_component() {
        let cron = r#"(import "wasi_snapshot_preview1" "sched_yield" (func (result i32)))
            (func (export "handle-cron-event"))"#;
        assert_eq!(outcome(&typed(cron, "export handle-cron-event: func();")), Ok((Flavor::Reactor, true)));
        let command = typed(&format!("{IMPORT} {START}"), "import beep: func();");
        assert_eq!(outcome(&command), Ok((Flavor::CommandP2, true)));
    }

    #[test]
    fn the_component_type_of_a_core_module_is_checked_like_a_component() {
        for prefix in ["", r"\03\00\01c"] {
            let section =
                format!(r#"(@custom "{TYPE_SECTION}" "{prefix}\00asm\0d\00\01\00\0b\03\ff\ff\35")"#);
            let module = wat::parse_str(format!("(module {IMPORT} {section})")).unwrap();
            let error = outcome(&module).unwrap_err();
            assert!(error.contains("cannot hold 884735 items"), "{error}");
        }
    }

    #[test]
    fn a_component_type_that_is_nested_too_deeply_is_refused() {
        let chain = (0..128).map(|index| format!("(instance (export \"a\" (instance {index})))"));
        let component = wat::parse_str(format!("(component (instance) {})", chain.collect::<String>()));
        let escaped: Vec<_> = component.unwrap().iter().map(|byte| format!("\\{byte:02x}")).collect();
        let section = format!(r#"(@custom "{TYPE_SECTION}" "{}")"#, escaped.concat());
        let module = wat::parse_str(format!("(module {IMPORT} {section})")).unwrap();
        let error = outcome(&module).unwrap_err();
        assert!(error.contains("nesting is too deep"), "{error}");
    }

    #[test]
    fn a_command_stays_a_core_module_if_no_component_is_needed_or_none_would_run() {
        for module in [
            typed(START, ""),
            typed(&format!("{IMPORT} {START}"), ""),
            typed(&format!(r#"{START} (func (export "a-b"))"#), "export a-b: func();"),
        ] {
            assert_eq!(outcome(&module), Ok((Flavor::CoreP1, false)));
        }
    }

    #[test]
    fn a_handler_of_spin_1_becomes_a_component_whatever_it_imports_and_although_it_has_start() {
        let handler = |imports: &str| {
            let text = format!(
                r#"(module {imports} {START} (memory (export "memory") 1)
                (func (export "canonical_abi_realloc") (param i32 i32 i32 i32) (result i32) unreachable)
                (func (export "handle-http-request") (param i32 i32 i32 i32 i32 i32 i32 i32 i32 i32) (result i32)
                    unreachable))"#
            );
            outcome(&wat::parse_str(text).unwrap())
        };
        let config = r#"(import "spin-config" "get-config" (func (param i32 i32 i32)))"#;
        let others = r#"(import "key-value" "list" (func (param i64 f32) (result i32)))
            (import "key-value" "close" (func (param i32)))"#;
        for imports in ["", config, others] {
            assert_eq!(handler(imports), Ok((Flavor::HttpP2, true)), "{imports}");
        }
        let error = handler(r#"(import "env" "snake_case" (func))"#).unwrap_err();
        assert!(error.contains("its imports (env) are not those of Spin 1"), "{error}");
    }

    #[test]
    fn a_module_without_start_is_refused_with_the_cause() {
        for (module, part) in [
            (typed(r#"(func (export "a-b"))"#, "export a-b: func();"), "it exports a-b"),
            (typed(IMPORT, "export a-b: func();"), "cannot be made a component"),
        ] {
            let error = outcome(&module).unwrap_err();
            assert!(error.contains(part), "{error}");
        }
    }

    #[test]
    fn a_module_needs_memory_for_its_data_but_not_for_its_debug_information() {
        let (directory, budget) = (tempfile::tempdir().unwrap(), Budget::new(1 << 20, Default::default));
        let read = |item: &str| {
            let (path, text) = (directory.path().join("a.wasm"), "x".repeat(2 << 20));
            let file = wat::parse_str(format!(r#"(module {START} ({item} "{text}"))"#)).unwrap();
            fs::write(&path, &file).unwrap();
            let module = Module::read_within(&path, directory.path(), &budget, DebugInfo::Keep)
                .map_err(|error| error.of(Path::new("a")))?;
            assert_eq!((module.blob.digest, module.blob.size), (Digest::of(&file), file.len() as u64));
            Ok::<_, crate::LibraryError>(module.flavor)
        };
        assert_eq!(read(r#"@custom ".debug_info""#).unwrap(), Flavor::CoreP1);
        assert_eq!(
            read("data").unwrap_err().to_string(),
            "a: not enough memory for reading the module: this needs 2.0 MiB of memory, and the machine can spare 341.3 KiB"
        );
    }
}

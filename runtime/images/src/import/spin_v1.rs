//! Core modules with the interfaces of Spin 1, such as spin-redirect and what TinyGo builds. They use the canonical ABI,
//! but carry no component type; this module supplies it. Pure.

use std::collections::BTreeMap;
use std::ops::Range;

use wasi_preview1_component_adapter_provider::WASI_SNAPSHOT_PREVIEW1_ADAPTER_NAME as PREVIEW_1;
use wasmparser::{FuncType, FunctionBody, Operator, Parser, Payload, TypeRef, ValType};
use wit_component::StringEncoding;

use crate::SPIN_V1_HANDLER;
use crate::error::ImportError;

/// The start of the world, with the handler's types.
const WORLD: &str = "package sampan:spin-v1; world handler {
    enum method { get, post, put, delete, patch, head, options }
    record request {
        method: method,
        uri: string,
        headers: list<tuple<string, string>>,
        params: list<tuple<string, string>>,
        body: option<list<u8>>,
    }
    record response { status: u16, headers: option<list<tuple<string, string>>>, body: option<list<u8>> }
    export handle-http-request: func(request: request) -> response;";
/// The function with which the host allocates the guest's memory.
const ALLOCATOR: &str = "canonical_abi_realloc";
/// The instruction that does nothing.
const NOP: u8 = 0x01;
/// The most functions that a module imports beside WASI's. With the next two, it bounds the size of the world.
const MAX_IMPORTS: usize = 256;
/// The most bytes in the name of an imported function or of its module.
const MAX_NAME_BYTES: usize = 64;
/// The canonical ABI passes more parameters than these in memory.
const MAX_PARAMETERS: usize = 16;
/// The only import that the host provides.
const CONFIG: (&str, &str, &str) = (
    "spin-config",
    "get-config",
    "variant error { provider(string), invalid-key(string), invalid-schema(string), other(string) }
     get-config: func(key: string) -> result<string, error>;",
);

/// Whether this is a core module that exports the HTTP handler of Spin 1.
pub(super) fn is_handler(bytes: &[u8]) -> bool {
    Parser::is_core_wasm(bytes)
        && Parser::new(0).parse_all(bytes).map_while(Result::ok).any(|payload| match payload {
            Payload::ExportSection(exports) => {
                exports.into_iter().map_while(Result::ok).any(|export| export.name == SPIN_V1_HANDLER)
            }
            _ => false,
        })
}

/// A copy of such a module with its component type.
pub(super) fn with_type(module: &[u8]) -> Result<Vec<u8>, ImportError> {
    let imports = imports(module)?;
    let interfaces = imports.iter().map(|(name, items)| format!("import %{name}: interface {{ {items} }}\n"));
    let world = format!("{WORLD}\n{}}}", interfaces.collect::<String>());
    let (mut resolve, mut typed) = (wit_component::metadata::Bindgen::default().resolve, module.to_vec());
    for call in constructor_calls(module).map_err(malformed)? {
        typed.get_mut(call).unwrap_or_default().fill(NOP);
    }
    let embedded = resolve
        .push_str("spin-v1.wit", &world)
        .and_then(|package| resolve.select_world(&[package], None))
        .and_then(|world| {
            wit_component::embed_component_metadata(&mut typed, &resolve, world, StringEncoding::UTF8, false)
        });
    let names = imports.into_keys().take(16).collect::<Vec<_>>();
    embedded.map(|()| typed).map_err(|_| foreign_imports(&names.join(", ")))
}

fn malformed(error: wasmparser::Error) -> ImportError {
    ImportError::broken(error.to_string())
}

fn foreign_imports(which: &str) -> ImportError {
    ImportError::unsupported(format!(
        "the module exports {SPIN_V1_HANDLER}, but its imports ({which}) are not those of Spin 1; \
         rebuild it with a current Spin SDK"
    ))
}

/// Where the allocator calls the module's constructors and destructors. The linker has wrapped each export of an old Rust
/// module in these. They call imports, which a component's allocator must not do; the handler still runs them.
fn constructor_calls(module: &[u8]) -> wasmparser::Result<Vec<Range<usize>>> {
    let (mut index, mut allocator) = (0, None);
    for payload in Parser::new(0).parse_all(module) {
        match payload? {
            Payload::ImportSection(section) => {
                for import in section.into_imports() {
                    index += u32::from(matches!(import?.ty, TypeRef::Func(_)));
                }
            }
            Payload::ExportSection(section) => {
                let mut exports = section.into_iter().map_while(Result::ok);
                allocator = exports.find(|export| export.name == ALLOCATOR).map(|export| export.index);
            }
            Payload::CodeSectionEntry(body) if Some(index) == allocator => return calls_around(&body),
            Payload::CodeSectionEntry(_) => index += 1,
            _ => {}
        }
    }
    Ok(Vec::new())
}

/// The first and the last call of a function that only passes its four arguments on between them.
fn calls_around(body: &FunctionBody<'_>) -> wasmparser::Result<Vec<Range<usize>>> {
    use Operator::{Call, End, LocalGet};
    let operators = body.get_operators_reader()?.into_iter_with_offsets().take(9);
    Ok(match operators.collect::<Result<Vec<_>, _>>()?.as_slice() {
        [
            (Call { .. }, start),
            (LocalGet { local_index: 0 }, arguments),
            (LocalGet { local_index: 1 }, _),
            (LocalGet { local_index: 2 }, _),
            (LocalGet { local_index: 3 }, _),
            (Call { .. }, _),
            (Call { .. }, last),
            (End, end),
        ] => vec![*start as usize..*arguments as usize, *last as usize..*end as usize],
        _ => Vec::new(),
    })
}

/// The WIT of the imported functions, by their modules.
fn imports(module: &[u8]) -> Result<BTreeMap<&str, String>, ImportError> {
    let functions = imported_functions(module).map_err(malformed)?;
    if functions.len() > MAX_IMPORTS {
        return Err(foreign_imports(&format!("more than {MAX_IMPORTS} functions")));
    }
    let mut interfaces = BTreeMap::<_, String>::new();
    for ((interface, name), signature) in functions {
        if !is_name(interface) || !is_name(name) || signature.params().len() > MAX_PARAMETERS {
            return Err(foreign_imports(&interface.escape_debug().take(MAX_NAME_BYTES).collect::<String>()));
        }
        let is_config = (interface, name) == (CONFIG.0, CONFIG.1);
        let item = if is_config { CONFIG.2.to_owned() } else { placeholder(name, &signature) };
        interfaces.entry(interface).or_default().push_str(&item);
    }
    Ok(interfaces)
}

/// Whether a text is short, and cannot be more than one name in WIT.
fn is_name(text: &str) -> bool {
    text.len() <= MAX_NAME_BYTES && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}

/// The imported functions beside WASI's, by their modules and names; at most one more than [`MAX_IMPORTS`].
fn imported_functions(module: &[u8]) -> wasmparser::Result<BTreeMap<(&str, &str), FuncType>> {
    let (mut types, mut functions) = (Vec::<FuncType>::new(), BTreeMap::new());
    for payload in Parser::new(0).parse_all(module) {
        match payload? {
            Payload::TypeSection(section) => {
                types = section.into_iter_err_on_gc_types().collect::<Result<_, _>>()?;
            }
            Payload::ImportSection(section) => {
                for import in section.into_imports() {
                    let import = import?;
                    if let (TypeRef::Func(index), false) = (import.ty, import.module == PREVIEW_1)
                        && let Some(signature) = types.get(index as usize)
                        && functions.len() <= MAX_IMPORTS
                    {
                        functions.insert((import.module, import.name), signature.clone());
                    }
                }
            }
            _ => {}
        }
    }
    Ok(functions)
}

/// A function with a core signature. The host reports it as missing, like any other import that it lacks.
fn placeholder(name: &str, signature: &FuncType) -> String {
    let wit = |core: &ValType| match core {
        ValType::I64 => "u64",
        ValType::F32 => "f32",
        ValType::F64 => "f64",
        _ => "u32",
    };
    let parameters = signature.params().iter().enumerate().map(|(n, core)| format!("p{n}: {}", wit(core)));
    let result = signature.results().first().map(|core| format!(" -> {}", wit(core))).unwrap_or_default();
    format!("%{name}: func({}){result};", parameters.collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn imports_that_would_make_the_world_large_or_change_its_syntax_are_refused() {
        let is_accepted = |count: usize, name: &str, parameters: usize| {
            let parameters = " i32".repeat(parameters);
            let import = |n: usize| format!(r#"(import "a" "{name}{n}" (func (param{parameters})))"#);
            let imports: String = (0..count).map(import).collect();
            with_type(&wat::parse_str(format!("(module {imports})")).unwrap()).is_ok()
        };
        assert!(is_accepted(MAX_IMPORTS, "f", MAX_PARAMETERS));
        assert!(!is_accepted(MAX_IMPORTS + 1, "f", 0));
        assert!(!is_accepted(1, "f", MAX_PARAMETERS + 1));
        assert!(!is_accepted(1, &"f".repeat(MAX_NAME_BYTES), 0));
        assert!(!is_accepted(1, "f: func(); g", 0));
    }

    #[test]
    fn only_an_allocator_that_the_linker_has_wrapped_is_changed() {
        let module = |before: &str, after: &str| {
            let text = format!(
                r#"(module (import "{PREVIEW_1}" "sched_yield" (func (result i32)))
                (func) (func (param i32 i32 i32 i32) (result i32) unreachable)
                (func (export "{ALLOCATOR}") (param i32 i32 i32 i32) (result i32)
                    {before} (call 2 (local.get 0) (local.get 1) (local.get 2) (local.get 3)) {after}))"#
            );
            wat::parse_str(text).unwrap()
        };
        assert!(with_type(&module("call 1", "call 1")).unwrap().starts_with(&module("nop nop", "nop nop")));
        for other in [module("", ""), module("call 0 drop", "call 1")] {
            assert!(with_type(&other).unwrap().starts_with(&other));
        }
    }
}

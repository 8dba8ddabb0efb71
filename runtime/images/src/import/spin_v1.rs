//! Core modules with the interfaces of Spin 1, such as spin-redirect and what TinyGo builds. They use the canonical ABI,
//! but carry no component type; this module supplies it. Pure.

use std::collections::BTreeMap;

use wasi_preview1_component_adapter_provider::WASI_SNAPSHOT_PREVIEW1_ADAPTER_NAME as PREVIEW_1;
use wasmparser::{FuncType, Parser, Payload, TypeRef, ValType};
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
    let imports = imports(module).map_err(|error| ImportError::broken(error.to_string()))?;
    let interfaces = imports.iter().map(|(name, items)| format!("import %{name}: interface {{ {items} }}\n"));
    let world = format!("{WORLD}\n{}}}", interfaces.collect::<String>());
    let (mut resolve, mut typed) = (wit_component::metadata::Bindgen::default().resolve, module.to_vec());
    let embedded = resolve
        .push_str("spin-v1.wit", &world)
        .and_then(|package| resolve.select_world(&[package], None))
        .and_then(|world| {
            wit_component::embed_component_metadata(&mut typed, &resolve, world, StringEncoding::UTF8)
        });
    embedded.map(|()| typed).map_err(|_| {
        let names = imports.into_keys().take(16).collect::<Vec<_>>().join(", ");
        ImportError::unsupported(format!(
            "the module exports {SPIN_V1_HANDLER}, but its imports ({names}) are not those of Spin 1; \
             rebuild it with a current Spin SDK"
        ))
    })
}

/// The WIT of the imported functions, by their modules.
fn imports(module: &[u8]) -> wasmparser::Result<BTreeMap<&str, String>> {
    let (mut types, mut functions) = (Vec::new(), BTreeMap::new());
    for payload in Parser::new(0).parse_all(module) {
        match payload? {
            Payload::TypeSection(section) => {
                types = section.into_iter_err_on_gc_types().collect::<Result<_, _>>()?;
            }
            Payload::ImportSection(section) => {
                for import in section.into_imports() {
                    let import = import?;
                    if let (TypeRef::Func(index), false) = (import.ty, import.module == PREVIEW_1) {
                        functions.insert((import.module, import.name), index as usize);
                    }
                }
            }
            _ => {}
        }
    }
    let mut interfaces = BTreeMap::<_, String>::new();
    for ((interface, name), index) in functions {
        let item = match types.get(index) {
            _ if (interface, name) == (CONFIG.0, CONFIG.1) => CONFIG.2.to_owned(),
            signature => signature.map(|signature| placeholder(name, signature)).unwrap_or_default(),
        };
        interfaces.entry(interface).or_default().push_str(&item);
    }
    Ok(interfaces)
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

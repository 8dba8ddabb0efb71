//! Release candidates of WASI, which Spin's SDKs use. Pure.
//!
//! An interface of a candidate whose types are those of the final version is renamed before a component is compiled, so
//! that the host's definitions serve it, with all their limits. One byte changes: `0.3.0-rc-2026-03-15` becomes
//! `0.3.0+rc-2026-03-15`, which semantic versioning takes for a build of 0.3.0. The name thereby keeps its length, and
//! stays different from the final one, which the component may import too. The host adapts the other interfaces.

use wasmparser::{Chunk, Parser, Payload};

/// The candidate of WASI 0.2 that Spin 2.0 introduced.
pub const RC_2023_10_18: &str = "0.2.0-rc-2023-10-18";
/// The candidate of WASI 0.2 that followed it.
pub const RC_2023_11_10: &str = "0.2.0-rc-2023-11-10";
/// The candidate of WASI 0.3 that Spin 4.0 uses.
const RC_2026_03_15: &str = "0.3.0-rc-2026-03-15";

/// Whether a name is that of a candidate's interface whose functions have the types of the final version, so that
/// [`rename_candidates`] changes it.
#[must_use]
pub fn is_like_final(name: &str) -> bool {
    let parts = name.strip_prefix("wasi:").and_then(|name| name.split_once('@'));
    let Some((path, version)) = parts else { return false };
    let Some((package, interface)) = path.split_once('/') else { return false };
    let is_core = matches!(package, "cli" | "clocks" | "filesystem" | "http" | "io" | "random" | "sockets");
    match version {
        RC_2026_03_15 => is_core,
        RC_2023_11_10 => is_core && path != "http/types",
        RC_2023_10_18 => {
            matches!(package, "cli" | "random")
                || is_core && matches!(interface, "wall-clock" | "preopens" | "incoming-handler")
        }
        _ => false,
    }
}

/// Renames those imports and exports of a component that are like the final version's. Other bytes stay as they are.
pub fn rename_candidates(component: &mut [u8]) {
    // The compiler reports what is wrong with a malformed component.
    for position in hyphens(component).unwrap_or_default() {
        if let Some(hyphen) = component.get_mut(position) {
            *hyphen = b'+';
        }
    }
}

/// The positions of the hyphens that make the outermost component's names those of a pre-release.
fn hyphens(component: &[u8]) -> Option<Vec<usize>> {
    let (mut parser, mut rest, mut names) = (Parser::new(0), component, Vec::new());
    while Parser::is_component(component) {
        let Chunk::Parsed { consumed, payload } = parser.parse(rest, true).ok()? else { return None };
        rest = rest.get(consumed..)?;
        match payload {
            Payload::ModuleSection { unchecked_range, .. }
            | Payload::ComponentSection { unchecked_range, .. } => {
                rest = rest.get(usize::try_from(unchecked_range.end - unchecked_range.start).ok()?..)?
            }
            Payload::ComponentImportSection(imports) => {
                for import in imports {
                    names.extend(Some(import.ok()?.name.name).filter(|name| is_like_final(name)));
                }
            }
            Payload::ComponentExportSection(exports) => {
                for export in exports {
                    names.extend(Some(export.ok()?.name.name).filter(|name| is_like_final(name)));
                }
            }
            Payload::End(_) => break,
            _ => {}
        }
    }
    // The names are slices of the component.
    let start = |name: &str| name.as_ptr().addr().checked_sub(component.as_ptr().addr());
    names.into_iter().map(|name| Some(start(name)? + name.rfind("-rc-")?)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_outermost_names_with_final_types_are_renamed() {
        let text = r#"(component
            (core module (memory 1) (data (i32.const 0) "wasi:cli/run@0.3.0-rc-2026-03-15"))
            (component (import "wasi:http/types@0.3.0-rc-2026-03-15" (instance)))
            (import "wasi:http/types@0.3.0" (instance))
            (import "wasi:http/types@0.3.0?rc-2026-03-15" (instance $i))
            (import "wasi:http/types@0.3.0-rc-2026-01-06" (instance))
            (import "wasi:http/types@0.2.0-rc-2023-11-10" (instance))
            (import "wasi:io/poll@0.2.0?rc-2023-11-10" (instance))
            (import "wasi:io/poll@0.2.0-rc-2023-10-18" (instance))
            (import "wasi:cli/exit@0.2.0?rc-2023-10-18" (instance))
            (import "wasi:nn/graph@0.3.0-rc-2026-03-15" (instance))
            (export "wasi:http/handler@0.3.0?rc-2026-03-15" (instance $i)))"#;
        let [mut component, expected] =
            ["-", "+"].map(|sign| wat::parse_str(text.replace('?', sign)).unwrap());
        rename_candidates(&mut component);
        assert_eq!(component, expected);
        wasmparser::Validator::new().validate_all(&component).unwrap();
    }

    #[test]
    fn other_files_stay_as_they_are() {
        let name = "wasi:cli/exit@0.3.0-rc-2026-03-15";
        let module = wat::parse_str(format!(r#"(module (import "{name}" "exit" (func)))"#)).unwrap();
        let component = wat::parse_str(format!(r#"(component (import "{name}" (instance)))"#)).unwrap();
        for file in [&module[..], &component[..component.len() - 1], b"text"] {
            let mut renamed = file.to_vec();
            rename_candidates(&mut renamed);
            assert_eq!(renamed, file);
        }
    }
}

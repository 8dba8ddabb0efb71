//! Refuses the modules that would make `wasmparser` end the process, before it reads their types.
//!
//! It reserves memory for as many items as a module claims, which can be more than a small machine has.

use wasmparser::{
    BinaryReader, ComponentType, ComponentTypeDeclaration, CoreType, ModuleTypeDeclaration, Parser, Payload,
    SubType,
};

use crate::Unrunnable;

/// How deeply the types of components and instances may be nested. Toolchains need three levels.
const MAX_TYPE_DEPTH: u32 = 100;
/// How many modules and components a file may have, as for `wasm-tools`. Their cost grows with the square of their number.
const MAX_PARTS: u32 = 1000;

/// The first bytes of types.
const COMPONENT_TYPE: u8 = 0x41;
const INSTANCE_TYPE: u8 = 0x42;
const RECURSION_GROUP: u8 = 0x4e;
const MODULE_TYPE: u8 = 0x50;
/// In a component, this byte keeps a core subtype from being taken for a module type.
const SUBTYPE_PREFIX: u8 = 0x00;
/// The first bytes of the declarations that contain types.
const CORE_TYPE_DECLARATION: u8 = 0x00;
const TYPE_DECLARATION: u8 = 0x01;

/// Why a check has ended early.
enum Stop {
    Refused(String),
    /// The bytes cannot be parsed. The validator gets no further either, and has the better message.
    Malformed,
}

impl From<wasmparser::Error> for Stop {
    fn from(_: wasmparser::Error) -> Self {
        Self::Malformed
    }
}

/// Checks a module or a component, with those inside it.
pub(crate) fn check(bytes: &[u8]) -> Result<(), Unrunnable> {
    match check_parts(bytes) {
        Err(Stop::Refused(why)) => Err(Unrunnable::Invalid(why)),
        Ok(()) | Err(Stop::Malformed) => Ok(()),
    }
}

fn check_parts(bytes: &[u8]) -> Result<(), Stop> {
    let mut parts = 0;
    for payload in Parser::new(0).parse_all(bytes) {
        let payload = payload?;
        if matches!(payload, Payload::Version { .. }) {
            parts += 1;
        }
        if parts > MAX_PARTS {
            return Err(Stop::Refused(format!("it has more than {MAX_PARTS} modules and components")));
        }
        check_section(&payload, bytes)?;
    }
    Ok(())
}

fn check_section(payload: &Payload<'_>, bytes: &[u8]) -> Result<(), Stop> {
    let Some((_, range)) = payload.as_section() else { return Ok(()) };
    // A nested module may claim more bytes than there are.
    let offsets = usize::try_from(range.start).ok().zip(usize::try_from(range.end).ok());
    let content = offsets.and_then(|(start, end)| bytes.get(start..end)).unwrap_or_default();
    let reader = &mut BinaryReader::new(content, range.start);
    match payload {
        Payload::TypeSection(_) => check_each(reader, check_recursion_group),
        Payload::CoreTypeSection(_) => check_each(reader, check_core_type),
        Payload::ComponentTypeSection(_) => check_each(reader, |reader| check_component_type(reader, 0)),
        // The validator allows only few items in the other sections, or reserves nothing for them.
        Payload::ImportSection(_)
        | Payload::FunctionSection(_)
        | Payload::TagSection(_)
        | Payload::GlobalSection(_)
        | Payload::ExportSection(_)
        | Payload::ElementSection(_)
        | Payload::ComponentCanonicalSection(_)
        | Payload::ComponentExportSection(_) => read_count(reader).map(drop),
        _ => Ok(()),
    }
}

/// Reads the length of a list. Each item takes at least one byte.
fn read_count(reader: &mut BinaryReader<'_>) -> Result<u32, Stop> {
    let offset = reader.original_position();
    let count = reader.read_var_u32()?;
    let size = reader.bytes_remaining();
    if count as usize > size {
        return Err(Stop::Refused(format!("{size} bytes cannot hold {count} items (at offset {offset:#x})")));
    }
    Ok(count)
}

/// Reads a list.
fn check_each<'a>(
    reader: &mut BinaryReader<'a>,
    check_item: impl Fn(&mut BinaryReader<'a>) -> Result<(), Stop>,
) -> Result<(), Stop> {
    (0..read_count(reader)?).try_for_each(|_| check_item(reader))
}

fn peek(reader: &BinaryReader<'_>) -> Result<u8, Stop> {
    Ok(reader.clone().read_u8()?)
}

/// Reads the next byte if it is this one.
fn accept(reader: &mut BinaryReader<'_>, byte: u8) -> Result<bool, Stop> {
    let is_next = peek(reader)? == byte;
    if is_next {
        reader.read_u8()?;
    }
    Ok(is_next)
}

/// Reads something that contains neither a recursion group nor the declarations of another type.
fn skip<'a, T: wasmparser::FromReader<'a>>(reader: &mut BinaryReader<'a>) -> Result<(), Stop> {
    reader.read::<T>()?;
    Ok(())
}

fn check_recursion_group(reader: &mut BinaryReader<'_>) -> Result<(), Stop> {
    if accept(reader, RECURSION_GROUP)? {
        check_each(reader, skip::<SubType>)
    } else {
        skip::<SubType>(reader)
    }
}

fn check_core_type(reader: &mut BinaryReader<'_>) -> Result<(), Stop> {
    if peek(reader)? == SUBTYPE_PREFIX {
        return skip::<CoreType<'_>>(reader);
    }
    if !accept(reader, MODULE_TYPE)? {
        return check_recursion_group(reader);
    }
    check_each(reader, |reader| {
        if accept(reader, TYPE_DECLARATION)? {
            check_recursion_group(reader)
        } else {
            skip::<ModuleTypeDeclaration<'_>>(reader)
        }
    })
}

/// `depth` is the number of types around this one.
fn check_component_type(reader: &mut BinaryReader<'_>, depth: u32) -> Result<(), Stop> {
    if !accept(reader, COMPONENT_TYPE)? && !accept(reader, INSTANCE_TYPE)? {
        return skip::<ComponentType<'_>>(reader);
    }
    if depth >= MAX_TYPE_DEPTH {
        return Err(Stop::Refused(format!("its types are nested more than {MAX_TYPE_DEPTH} levels deep")));
    }
    check_each(reader, |reader| {
        if accept(reader, CORE_TYPE_DECLARATION)? {
            check_core_type(reader)
        } else if accept(reader, TYPE_DECLARATION)? {
            check_component_type(reader, depth + 1)
        } else {
            skip::<ComponentTypeDeclaration<'_>>(reader)
        }
    })
}

#[cfg(test)]
mod tests {
    use crate::{detect, is_synchronous};

    const MODULE: &[u8] = b"\0asm\x01\0\0\0";
    const COMPONENT: &[u8] = b"\0asm\x0d\0\x01\0";
    /// The number 884735.
    const MANY: &[u8] = &[0xff, 0xff, 0x35];

    fn with_section(header: &[u8], id: u8, content: &[u8]) -> Vec<u8> {
        let size = [0, 1, 2, 3].map(|index| ((content.len() >> (7 * index)) & 127) as u8 | 128);
        [header, &[id], &size, &[0], content].concat()
    }

    /// The messages for a module or component with this section, alone and inside a component.
    fn refusals(header: &[u8], id: u8, content: &[u8]) -> [String; 2] {
        let alone = with_section(header, id, content);
        let nested = with_section(COMPONENT, if header == MODULE { 1 } else { 4 }, &alone);
        [alone, nested].map(|bytes| detect(&bytes).unwrap_err().to_string())
    }

    #[test]
    fn a_list_that_claims_more_items_than_it_has_bytes_is_refused() {
        let sections = [1, 2, 3, 6, 7, 9, 13].map(|id| (MODULE, id, &[][..]));
        let of_components = [3, 7, 8, 11].map(|id| (COMPONENT, id, &[][..]));
        let recursion_groups = [
            (MODULE, 1, &[2, 0x60, 0, 0, 0x4e][..]),
            (COMPONENT, 3, &[2, 0, 0x50, 0, 0x60, 0, 0, 0x4e]),
            (COMPONENT, 3, &[1, 0x50, 1, 1, 0x4e]),
            (COMPONENT, 7, &[2, 0x73, 0x41, 1, 1, 0x42, 1, 0, 0x4e]),
        ];
        for (header, id, before) in sections.into_iter().chain(of_components).chain(recursion_groups) {
            for error in refusals(header, id, &[before, MANY].concat()) {
                assert!(error.contains("0 bytes cannot hold 884735 items"), "{id} {before:?}: {error}");
            }
        }
    }

    #[test]
    fn types_are_nested_up_to_a_limit() {
        let nested = |levels: usize| [&[1][..], &[0x42, 1, 1].repeat(levels - 1), &[0x42, 0]].concat();
        for (levels, expected) in [(100, "exports neither"), (101, "100 levels"), (100_000, "100 levels")] {
            for error in refusals(COMPONENT, 7, &nested(levels)) {
                assert!(error.contains(expected), "{levels}: {error}");
            }
            assert_eq!(is_synchronous(&with_section(COMPONENT, 7, &nested(levels))), levels == 100);
        }
    }

    #[test]
    fn a_chain_of_instances_that_is_too_long_for_the_validator_is_refused() {
        for (length, expected) in
            [(100, "exports neither"), (101, "nesting is too deep"), (200, "nesting is too deep")]
        {
            let mut text = "(component (instance)".to_owned();
            for index in 0..length - 1 {
                text.push_str(&format!("(instance (export \"a\" (instance {index})))"));
            }
            let bytes = wat::parse_str(text + ")").unwrap();
            let error = detect(&bytes).unwrap_err().to_string();
            assert!(error.contains(expected), "{length}: {error}");
            assert_eq!(is_synchronous(&bytes), length == 100);
        }
    }

    #[test]
    fn modules_and_components_are_counted_up_to_a_limit() {
        for (parts, expected) in [(1000, "exports neither"), (1001, "more than 1000 modules")] {
            let nested = (1..parts).fold(COMPONENT.to_vec(), |inner, _| with_section(COMPONENT, 4, &inner));
            let flat = (1..parts).fold(COMPONENT.to_vec(), |before, _| with_section(&before, 1, MODULE));
            for bytes in [nested, flat] {
                let error = detect(&bytes).unwrap_err().to_string();
                assert!(error.contains(expected), "{parts}: {error}");
            }
        }
    }
}

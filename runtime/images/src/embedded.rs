//! The images that are built into this program.

use std::sync::LazyLock;

use crate::{Digest, Flavor, ImageConfig, ModuleBytes, ModuleSource, Reference};

/// The toolbox's image: one module with all its programs, chosen by the base name of argument 0.
pub const TOOLBOX: &str = "docker.io/sampan/toolbox:latest";
/// The built-in image that other images may name as their module.
pub const ENGINE: &str = "sampan/js";
const ENGINE_IMAGE: &str = "docker.io/sampan/js:latest";
pub(crate) const ENGINE_FLAVOR: Flavor = Flavor::CommandP2;
/// Why a build lacks a built-in image.
pub(crate) const LEFT_OUT: &str = "this sampan was built without the Cargo feature `gateway`";

/// A built-in image.
pub(crate) struct Embedded {
    /// Its full name.
    pub name: &'static str,
    /// Its module; the module's digest is the image's ID.
    pub module: ModuleSource,
    /// The module's size.
    pub size: u64,
    /// The configuration for running it.
    pub config: ImageConfig,
}

/// Includes a module as `build.rs` packed it.
macro_rules! module {
    ($file:literal) => {
        include_bytes!(concat!(env!("OUT_DIR"), "/", $file))
    };
}

/// The same for a module of the Cargo feature `gateway`. It is empty in a build that leaves the feature out.
macro_rules! gateway_module {
    ($file:literal) => {
        if cfg!(feature = "gateway") { module!($file) } else { &[] }
    };
}

/// Name, program and module. The toolbox has no program of its own: the container's command names one. Without
/// a command the image's name does, including the name of an image that the toolbox replaces.
static MODULES: [(&str, &[&str], Flavor, &[u8]); 9] = [
    ("docker.io/sampan/hello:latest", &["hello"], Flavor::CommandP2, module!("hello")),
    ("docker.io/sampan/hello-http:latest", &["hello-http"], Flavor::HttpP2, module!("hello-http")),
    ("docker.io/sampan/site:latest", &["site"], Flavor::HttpP2, module!("site")),
    (TOOLBOX, &[], Flavor::CommandP2, module!("toolbox")),
    ("docker.io/sampan/forward:latest", &["forward"], Flavor::CommandP2, gateway_module!("forward")),
    (ENGINE_IMAGE, &["js"], ENGINE_FLAVOR, gateway_module!("js")),
    ("docker.io/sampan/modbus:latest", &["modbus"], Flavor::CommandP2, gateway_module!("modbus")),
    ("docker.io/sampan/mqtt:latest", &["mqtt"], Flavor::CommandP2, gateway_module!("mqtt")),
    ("docker.io/sampan/opcua:latest", &["opcua"], Flavor::CommandP2, gateway_module!("opcua")),
];

static IMAGES: LazyLock<Vec<Embedded>> = LazyLock::new(|| {
    let image = |(name, program, flavor, packed): &(&'static str, &[&str], Flavor, &'static [u8])| {
        let module = unpack(packed, *flavor)?;
        Some(Embedded {
            name,
            size: module.bytes.size(),
            module,
            config: ImageConfig {
                entrypoint: program.iter().map(|word| (*word).to_owned()).collect(),
                allows_reuse: *flavor == Flavor::HttpP2,
                // Scripts have one claim for their messages, their stores and their databases.
                env: if *program == ["js"] { vec!["SAMPAN_STATE_DIR=/data".into()] } else { Vec::new() },
                ..ImageConfig::default()
            },
        })
    };
    MODULES.iter().filter_map(image).collect()
});

fn unpack(packed: &'static [u8], flavor: Flavor) -> Option<ModuleSource> {
    let (digest, frame) = packed.split_first_chunk()?;
    Some(ModuleSource { digest: Digest::from(*digest), flavor, bytes: ModuleBytes::Embedded(frame) })
}

/// The guest that runs SQLite for other guests. It is no image.
#[must_use]
pub fn sqlite_module() -> Option<ModuleSource> {
    unpack(module!("sqlite"), Flavor::CoreP1)
}

/// All built-in images.
pub(crate) fn all() -> &'static [Embedded] {
    &IMAGES
}

/// The engine, unless this build lacks it.
pub(crate) fn engine() -> Option<&'static Embedded> {
    all().iter().find(|image| image.name == ENGINE_IMAGE)
}

/// What an index has in place of the digest of the engine's module, which differs between versions of sampan. It is the
/// digest of a name, so no module has it.
pub(crate) fn engine_reference() -> Digest {
    Digest::of(ENGINE_IMAGE.as_bytes())
}

/// Whether this build lacks a built-in image of this name. No registry is asked for it: the name there is not ours.
pub(crate) fn is_left_out(name: &Reference) -> bool {
    let name = name.to_string();
    MODULES.iter().any(|(built_in, .., packed)| *built_in == name && packed.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::detect;

    #[test]
    fn embedded_modules_have_the_stated_flavor_digest_and_size() {
        for image in all() {
            let bytes = image.module.bytes.read().unwrap();
            assert_eq!((Digest::of(&bytes), bytes.len() as u64), (image.module.digest, image.size));
            assert_eq!(detect(&bytes), Ok(image.module.flavor), "{}", image.name);
            assert_eq!(crate::allows_reuse(&bytes), image.config.allows_reuse, "{}", image.name);
            assert_eq!(image.name.parse::<Reference>().unwrap().to_string(), image.name);
        }
    }
}

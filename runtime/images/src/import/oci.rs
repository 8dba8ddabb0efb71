//! The documents of the OCI image specification (and Docker's, which are nearly the same), with the
//! fields that are used here.

use std::collections::BTreeMap;

use sampan_util::architecture;
use serde::Deserialize;

use crate::{ImageConfig, media_type};

/// A reference to a blob.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Descriptor {
    #[serde(default)]
    pub media_type: String,
    pub digest: String,
    pub size: u64,
    pub platform: Option<Platform>,
    #[serde(default, deserialize_with = "nullable")]
    pub annotations: BTreeMap<String, String>,
}

/// The platform of an image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct Platform {
    #[serde(default)]
    pub os: String,
    #[serde(default)]
    pub architecture: String,
    /// The variant of the architecture, for example `v7`.
    #[serde(default)]
    pub variant: String,
}

/// A list of images.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct ImageIndex {
    #[serde(default, deserialize_with = "nullable")]
    pub manifests: Vec<Descriptor>,
}

/// An image.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Manifest {
    pub schema_version: u32,
    pub config: Descriptor,
    #[serde(default, deserialize_with = "nullable")]
    pub layers: Vec<Descriptor>,
}

/// A container image's configuration.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Config {
    #[serde(default)]
    pub os: String,
    #[serde(default)]
    pub architecture: String,
    #[serde(default)]
    pub variant: String,
    #[serde(default, deserialize_with = "nullable")]
    pub config: Execution,
    #[serde(default, deserialize_with = "nullable")]
    pub rootfs: RootFs,
}

/// The command, environment and working directory of a container image.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Execution {
    #[serde(default, deserialize_with = "nullable")]
    entrypoint: Vec<String>,
    #[serde(default, deserialize_with = "nullable")]
    cmd: Vec<String>,
    #[serde(default, deserialize_with = "nullable")]
    env: Vec<String>,
    #[serde(default, deserialize_with = "nullable")]
    working_dir: String,
}

/// The digests of the unpacked layers.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct RootFs {
    #[serde(default, deserialize_with = "nullable")]
    pub diff_ids: Vec<String>,
}

/// Go writes empty lists as `null`.
pub(super) fn nullable<'de, T, D>(deserializer: D) -> Result<T, D::Error>
where
    T: Default + Deserialize<'de>,
    D: serde::Deserializer<'de>,
{
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

impl Manifest {
    /// The type of its configuration. One without room for a field (no bytes, or `{}`) is empty, whatever its media type.
    pub(super) fn config_kind(&self) -> media_type::Config {
        if self.config.size <= 2 {
            media_type::Config::Empty
        } else {
            media_type::config(&self.config.media_type)
        }
    }
}

impl Platform {
    /// Whether the platform is WebAssembly; there are several ways to write it.
    pub(super) fn is_wasm(&self) -> bool {
        matches!(self.architecture.as_str(), "wasm" | "wasm32") || self.os.to_lowercase().starts_with("wasi")
    }

    /// How far the platform is from that of this machine's Linux images; `None` if they are for another processor.
    pub(super) fn distance_from_this_machine(&self) -> Option<u32> {
        architecture::platform_distance(&self.to_string(), &architecture::image_platform())
    }

    /// Whether the platform is unspecified.
    pub(super) fn is_unknown(&self) -> bool {
        let unknown = |part: &str| part.is_empty() || part == "unknown";
        unknown(&self.os) && unknown(&self.architecture)
    }

    /// A rank for the choice among several platforms: newer WASI interfaces come first.
    pub(super) fn rank(&self) -> u8 {
        match self.os.to_lowercase().as_str() {
            "wasip3" => 0,
            "wasip2" => 1,
            "wasip1" => 2,
            _ => 3,
        }
    }
}

impl std::fmt::Display for Platform {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)?;
        if self.variant.is_empty() { Ok(()) } else { write!(f, "/{}", self.variant) }
    }
}

impl Config {
    /// The image's platform.
    pub(super) fn platform(&self) -> Platform {
        Platform {
            os: self.os.clone(),
            architecture: self.architecture.clone(),
            variant: self.variant.clone(),
        }
    }

    /// The configuration for running it.
    pub(super) fn image_config(&self) -> ImageConfig {
        let Execution { entrypoint, cmd, env, working_dir } = self.config.clone();
        let working_dir = Some(working_dir).filter(|directory| !directory.is_empty());
        ImageConfig { entrypoint, cmd, env, working_dir, ..ImageConfig::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_said_in_several_ways() {
        for text in ["{}", r#"{"config": null, "rootfs": null}"#, r#"{"config": {"Env": null, "Cmd": []}}"#] {
            let config: Config = serde_json::from_str(text).unwrap();
            assert_eq!(config.image_config(), ImageConfig::default(), "{text}");
        }
    }

    #[test]
    fn webassembly_is_said_in_several_ways() {
        for (os, architecture, wasm) in [
            ("wasi", "wasm", true),
            ("wasip2", "wasm", true),
            ("Wasip1", "", true),
            ("wasip1", "", true),
            ("wasi", "wasm32", true),
            ("linux", "wasm", true),
            ("linux", "amd64", false),
            ("unknown", "unknown", false),
        ] {
            let platform =
                Platform { os: os.into(), architecture: architecture.into(), variant: String::new() };
            assert_eq!(platform.is_wasm(), wasm, "{platform}");
        }
    }
}

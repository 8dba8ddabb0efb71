//! The software bills of materials (SBOMs) of a bundle's images. They are ordinary files of the bundle, so its signature
//! covers them, and versions that do not know them store them unread. Nothing here validates one against its schema.

use std::io::Read;

use sampan_images::{Digest, TarReader};
use sampan_util::bounded;
use serde_json::Value;

use crate::contents::Signed;
use crate::{BundleError, Entry, FormatError, PublicKey, archive};

/// The directory of a bundle with its SBOMs.
pub const SBOMS: &str = "sbom";
/// The most bytes in one SBOM.
pub const MAX_SBOM: u64 = 16 << 20;
/// The most bytes in all SBOMs of a new bundle. Each machine that gets the bundle stores them.
pub const MAX_SBOMS: u64 = 64 << 20;

/// A CycloneDX or SPDX document in JSON, byte for byte as its author wrote it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sbom(Vec<u8>);

/// Why a file is not accepted as an SBOM.
#[derive(Debug, thiserror::Error)]
pub enum SbomError {
    /// It has another syntax, such as XML or SPDX's tags and values.
    #[error("expected CycloneDX or SPDX as JSON")]
    Json(#[source] serde_json::Error),
    /// It is another kind of JSON document.
    #[error(
        "expected CycloneDX (with bomFormat and specVersion) or SPDX (with spdxVersion, or the @context of SPDX 3)"
    )]
    UnknownFormat,
}

impl Sbom {
    /// Accepts a JSON document that declares one of the two formats.
    pub fn parse(bytes: Vec<u8>) -> Result<Self, SbomError> {
        let document: Value =
            serde_json::from_str(&sampan_util::text::lossy(&bytes)).map_err(SbomError::Json)?;
        if !is_cyclonedx(&document) && !is_spdx(&document) {
            return Err(SbomError::UnknownFormat);
        }
        Ok(Self(bytes))
    }

    /// The document.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Its path in a bundle. Images with the same SBOM share the file.
    #[must_use]
    pub fn path(&self) -> String {
        format!("{SBOMS}/{}.json", Digest::of(&self.0).hex())
    }
}

fn is_cyclonedx(document: &Value) -> bool {
    let format = document.get("bomFormat").and_then(Value::as_str);
    format == Some("CycloneDX") && document.get("specVersion").is_some_and(Value::is_string)
}

fn is_spdx(document: &Value) -> bool {
    if let Some(version) = document.get("spdxVersion").and_then(Value::as_str) {
        return version.starts_with("SPDX-");
    }
    // SPDX 3 is JSON-LD, which has one context or a list of them.
    let contexts = match document.get("@context") {
        Some(Value::Array(contexts)) => contexts.as_slice(),
        Some(context) => std::slice::from_ref(context),
        None => return false,
    };
    contexts.iter().filter_map(Value::as_str).any(|context| context.starts_with("https://spdx.org/rdf/3."))
}

/// Verifies a whole bundle, as [`crate::read`] does, and returns the SBOM of one of its images, if it has one.
pub fn read_sbom(
    from: &mut dyn Read,
    keys: &[PublicKey],
    image: &str,
) -> Result<Option<Vec<u8>>, BundleError> {
    let mut tar = TarReader::new(from);
    let mut entries = tar.entries()?;
    let (list, signature) = archive::head(&mut entries)?;
    let contents = Signed::verify(list, signature, keys)?.contents;
    let Some(path) = contents.sboms.get(image) else {
        archive::require_all(&contents, &archive::files(entries, &contents, &mut |_, _| None)?)?;
        return Ok(None);
    };
    let Some(wanted) = contents.files.get(path) else {
        return Err(BundleError::Format(FormatError::Missing(path.clone())));
    };
    if wanted.size > MAX_SBOM {
        return Err(BundleError::Format(FormatError::TooLarge(path.clone())));
    }
    let copy = tempfile::NamedTempFile::new()?;
    let mut place = |_: &str, entry: &Entry| (entry == wanted).then(|| copy.path().to_owned());
    archive::require_all(&contents, &archive::files(entries, &contents, &mut place)?)?;
    Ok(Some(bounded::read_file(copy.path(), MAX_SBOM)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_json_that_declares_cyclonedx_or_spdx_is_an_sbom() {
        let cases = [
            (r#"{"bomFormat": "CycloneDX", "specVersion": "1.6"}"#, true),
            ("\u{feff}{\"spdxVersion\": \"SPDX-2.3\"}", true),
            (r#"{"@context": "https://spdx.org/rdf/3.0.1/spdx-context.jsonld"}"#, true),
            (r#"{"@context": [{}, "https://spdx.org/rdf/3.0.1/spdx-context.jsonld"]}"#, true),
            (r#"{"@context": "https://openvex.dev/ns/v0.2.0"}"#, false),
            (r#"{"bomFormat": "CycloneDX"}"#, false),
            (r#"{"bomFormat": "CycloneDX", "specVersion": "1.6""#, false),
            (r#"{"spdxVersion": 2}"#, false),
            (r#"["CycloneDX", "1.6"]"#, false),
            (r#"<bom xmlns="http://cyclonedx.org/schema/bom/1.6"/>"#, false),
            ("SPDXVersion: SPDX-2.3", false),
            ("", false),
        ];
        for (text, is_accepted) in cases {
            assert_eq!(Sbom::parse(text.as_bytes().to_vec()).is_ok(), is_accepted, "{text}");
        }
    }
}

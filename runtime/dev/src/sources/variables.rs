//! Fills in the `${VAR}` of manifests as a Release does, from their defaults and from the values of this machine.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use sampan_base::error::{CommandError, WithContext};
use sampan_bundle::{UnclearVariables, Variables};
use sampan_manifests::{Loaded, Manifest};
use serde_json::Value;

/// The file with the values, in a folder that was given or beside a file. It is not part of a bundle.
pub(super) const FILE: &str = "device.env";

/// The file with the values for a path. It need not exist.
pub(super) fn file(path: &Path) -> PathBuf {
    if path.is_dir() { path.join(FILE) } else { path.with_file_name(FILE) }
}

/// The values for all paths. Later ones win.
pub(super) fn read(paths: &[PathBuf]) -> Result<Variables, CommandError> {
    let mut values = Variables::new();
    for file in paths.iter().map(|path| file(path)).filter(|file| file.exists()) {
        values.extend(
            sampan_bundle::read_variables(&file).with_context(|| "the values of variables".to_owned())?,
        );
    }
    Ok(values)
}

/// Replaces the variables, and returns the names of those without a value. These stay as they are written, and so does an
/// object whose `${…}` may be a script's: manifests that never go into a bundle use that syntax too.
pub(super) fn fill_in(loaded: &mut Loaded, values: &Variables) -> BTreeSet<String> {
    let is_definition = |manifest: &&Manifest| manifest.kind() == "CustomResourceDefinition";
    let definitions: Vec<Manifest> = loaded.manifests.iter().filter(is_definition).cloned().collect();
    let mut undefined = BTreeSet::new();
    for manifest in &mut loaded.manifests {
        let mut object = manifest.object.clone();
        if let Err(unclear) = sampan_bundle::escape_literals(&mut object) {
            // An object whose only `${…}` are in a script is most likely meant as it is.
            if !matches!(&unclear, UnclearVariables::Ambiguous { others, .. } if others.is_empty()) {
                let what = &manifest.location.what;
                sampan_base::output::warn(&format!("the variables of {what} are not filled in: {unclear}"));
            }
            continue;
        }
        let Some(usage) = sampan_bundle::inspect(&object).filter(|usage| usage.malformed.is_none()) else {
            continue;
        };
        // The definition has the types of a custom resource's fields.
        let definition = definitions.iter().filter(|definition| definition.defines(manifest));
        let objects: Vec<Value> =
            definition.map(|definition| definition.object.clone()).chain([object]).collect();

        // The errors so far are those of the text with variables.
        loaded.errors.retain(|error| error.location != manifest.location);
        loaded.errors.extend(usage.mistakes.into_iter().map(|what| manifest.error(what)));
        match sampan_bundle::render_known(objects, values) {
            Ok(mut rendered) => {
                manifest.object = rendered.objects.pop().unwrap_or_default();
                undefined.append(&mut rendered.undefined);
            }
            Err(error) => loaded.errors.push(manifest.error(error.to_string())),
        }
    }
    undefined
}

/// The warning for variables without a value.
pub(super) fn warning(undefined: &BTreeSet<String>) -> String {
    let names = Vec::from_iter(undefined.iter().map(String::as_str)).join(", ");
    format!(
        "these variables have neither a default nor a value in {FILE}, and stay as they are written: {names}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_and_defaults_are_filled_in_and_scripts_stay() {
        let text = "{apiVersion: apps/v1, kind: Deployment, metadata: {name: '${NAME:=a}'}, spec: {replicas: '${COUNT:=1}'}}\n---\n\
                    {apiVersion: v1, kind: ConfigMap, metadata: {name: b}, data: {a: '${NONE%.txt}', b: '$${COUNT}'}}\n---\n\
                    {apiVersion: v1, kind: ConfigMap, metadata: {name: c}, data: {run: 'echo ${KEEP:-3}'}}";
        let mut loaded = sampan_manifests::parse(Path::new("app.yaml"), text);
        let undefined = fill_in(&mut loaded, &Variables::from([("COUNT".to_owned(), "3".to_owned())]));
        assert!(loaded.errors.is_empty(), "{:?}", loaded.errors);
        assert_eq!(Vec::from_iter(undefined), ["NONE"]);
        let found =
            |index: usize, pointer| loaded.manifests[index].object.pointer(pointer).unwrap().to_string();
        assert_eq!([found(0, "/metadata/name"), found(0, "/spec/replicas")], [r#""a""#, "3"]);
        assert_eq!(found(1, "/data"), r#"{"a":"${NONE%.txt}","b":"${COUNT}"}"#);
        assert_eq!(found(2, "/data/run"), r#""echo ${KEEP:-3}""#);
    }
}

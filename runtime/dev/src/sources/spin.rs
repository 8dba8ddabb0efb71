//! A directory with a `spin.toml`: its components are built, and unless it has manifests, it gets the objects that run it.

use std::path::Path;

use sampan_images::{ImageSource, SpinBuild, SpinImage, SpinManifest};
use sampan_manifests::{Location, Manifest};
use serde_json::Value;

use super::build_command::run_build;
use super::builds::{BuildKey, Builds};
use super::project::{Module, tagged};
use super::stamps::{GENERATED_DIRS, Stamps};
use super::workload::{self, Workload, object_name};
use sampan_base::error::{CommandError, WithContext};
use sampan_base::output::print;

/// What a Spin application contributes to the sources.
pub(super) enum Contribution {
    /// The directory's own manifests are applied; the image is built if they name it.
    Image(Option<Module>),
    /// The image, and the objects that run it.
    Objects(Module, Vec<Manifest>),
}

/// Builds the application in `file`, which the user has named by `path`. `variables` go into its container's environment.
///
/// # Errors
/// When it cannot run. With manifests of its own that is only printed: they may get the image elsewhere.
pub(super) fn build(
    path: &Path,
    file: &Path,
    variables: &[(String, String)],
    builds: &mut Builds,
) -> Result<Contribution, CommandError> {
    let manifest = SpinManifest::read(file).with_context(|| "the Spin application cannot run".to_owned());
    let Some(own) = own_manifests(path) else {
        let (module, image) = build_image(&manifest?, file, builds)?;
        let objects = workload::manifests(&module, workload(&image), variables);
        return Ok(Contribution::Objects(module, objects));
    };
    let module = manifest.and_then(|manifest| {
        let name = object_name(manifest.name());
        if !own.iter().any(|own| names_image(&own.object, &name)) {
            print(&format!("{} is not built: no manifest names the image {name}\n", file.display()));
            return Ok(None);
        }
        Ok(Some(build_image(&manifest, file, builds)?.0))
    });
    Ok(Contribution::Image(module.inspect_err(CommandError::print).unwrap_or_default()))
}

/// The valid manifests of a directory; `None` if it has neither valid nor invalid ones, apart from its build's output.
fn own_manifests(path: &Path) -> Option<Vec<Manifest>> {
    if !path.is_dir() {
        return None;
    }
    let loaded = sampan_manifests::load(&[path.to_owned()]);
    let is_own = |location: &Location| {
        let below = location.file.strip_prefix(path).unwrap_or(&location.file);
        location.file != path && !below.iter().any(|part| GENERATED_DIRS.iter().any(|made| part == *made))
    };
    let has_any = loaded.manifests.iter().any(|manifest| is_own(&manifest.location))
        || loaded.errors.iter().any(|error| is_own(&error.location));
    has_any.then_some(loaded.manifests)
}

fn names_image(value: &Value, name: &str) -> bool {
    match value {
        Value::Object(members) => {
            members.get("image").and_then(Value::as_str) == Some(name)
                || members.values().any(|member| names_image(member, name))
        }
        Value::Array(items) => items.iter().any(|item| names_image(item, name)),
        _ => false,
    }
}

/// The state of all files of an application.
pub(super) fn all_files(file: &Path) -> Stamps {
    let mut stamps = Stamps::default();
    let paths = SpinManifest::read(file).map(|manifest| manifest.paths()).unwrap_or_default();
    paths.iter().for_each(|path| stamps.add(path, &[]));
    stamps.add_sources(&file.with_file_name("."), &[]);
    stamps
}

/// Runs the builds whose sources have changed, and returns whether all have succeeded. The sources of a build are the files
/// that it names in `watch`, and those that no build names; without `watch`, they are all files.
fn run_builds(manifest: &SpinManifest, file: &Path, builds: &mut Builds) -> bool {
    let (watched, manifests) = (manifest.build_sources(), builds.manifests.clone());
    let unwatched = || {
        let mut stamps = all_files(file);
        stamps.remove(watched.iter().chain(&manifests));
        stamps
    };
    let (before, mut succeeded, mut is_complete) = (unwatched(), Vec::new(), true);
    for SpinBuild { component, commands, directory, sources } in manifest.builds() {
        let mut own = Stamps::default();
        for source in if sources.is_empty() { &watched } else { &sources } {
            own.add(source, &[]);
        }
        let key = BuildKey { directory, commands, name: component };
        let run = |command: &String| run_build("component", &key.name, command, &key.directory);
        if builds.check(&key, &own.clone().with(&before))
            || key.commands.iter().try_for_each(run).inspect_err(CommandError::print).is_ok()
        {
            succeeded.push((key, own));
        } else {
            is_complete = false;
        }
    }
    let after = unwatched();
    for (key, own) in succeeded {
        builds.record(key, own.with(&after));
    }
    is_complete
}

/// Runs the builds. A failed one is only reported if the modules exist nevertheless.
fn build_image(
    manifest: &SpinManifest,
    file: &Path,
    builds: &mut Builds,
) -> Result<(Module, SpinImage), CommandError> {
    let has_failed = !run_builds(manifest, file, builds);
    let image = manifest.inspect().with_context(|| "the Spin application cannot run".to_owned())?;
    if has_failed {
        print("A build has failed; the modules that exist are used.\n");
    }
    let name = object_name(manifest.name());
    let (source, used_as) = (ImageSource::new(file), super::ImageUse::WebAssembly);
    Ok((Module { image: tagged(&name, &image.id.hex()), name, source, used_as }, image))
}

/// What an application needs of its pod.
fn workload(image: &SpinImage) -> Workload {
    let application = image.configs.first().and_then(|config| config.application.as_ref());
    let mut permissions = image.configs.iter().filter_map(|config| config.permissions.as_ref());
    Workload {
        keeps_running: application.is_some(),
        serves_http: application.is_some_and(|application| !application.routes.is_empty()),
        keeps_data: permissions
            .any(|may| !may.key_value_stores.is_empty() || !may.sqlite_databases.is_empty()),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::json;

    use super::super::Sources;
    use super::*;

    const WAGI: &str = "[[trigger.http]]\nroute = '/...'\ncomponent = 'a'\nexecutor.type = 'wagi'";

    /// An application whose build runs `source.sh`, which writes `a.wasm` with the shell alone.
    fn application(trigger: &str, fields: &str) -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        let text = format!(
            "spin_manifest_version = 2\n[application]\nname = 'My App'\n{trigger}\n\
             [component.a]\nsource = 'a.wasm'\n{fields}\n\
             build = {{ command = '. ./source.sh', watch = ['source.*'] }}\n"
        );
        fs::write(directory.path().join("spin.toml"), text).unwrap();
        let module = wat::parse_str(r#"(module (func (export "_start")))"#).unwrap();
        let escapes: Vec<_> = module.iter().map(|byte| format!("\\{byte:03o}")).collect();
        fs::write(directory.path().join("source.sh"), format!("printf '{}' >a.wasm", escapes.concat()))
            .unwrap();
        directory
    }

    fn read(path: &Path) -> Result<Sources, String> {
        let variables = vec![("SPIN_VARIABLE_A".to_owned(), "$(B)".to_owned())];
        Sources::new(vec![path.to_owned()], true, variables)
            .map_err(|error| sampan_util::error::chain(&error))
    }

    fn kinds(sources: &Sources) -> Vec<&str> {
        let mut kinds: Vec<_> = sources.first.manifests.iter().map(Manifest::kind).collect();
        kinds.sort_unstable();
        kinds
    }

    #[test]
    fn an_application_gets_the_objects_that_it_needs() {
        for (trigger, fields, expected) in [
            (WAGI, "", &["Deployment", "Service"][..]),
            (WAGI, "sqlite_databases = ['default']", &["Deployment", "PersistentVolumeClaim", "Service"]),
            ("[[trigger.cron]]\ncomponent = 'a'\ncron_expression = '* * * * * *'", "", &["Deployment"]),
            ("[[trigger.command]]\ncomponent = 'a'", "", &["Job"]),
        ] {
            let directory = application(trigger, fields);
            let sources = read(directory.path()).unwrap();
            assert_eq!(kinds(&sources), expected);
            let mut objects = sources.first.manifests.iter().map(|manifest| &manifest.object);
            let container =
                objects.find_map(|object| object.pointer("/spec/template/spec/containers/0")).unwrap();
            assert_eq!(container["image"], sources.first.modules[0].image.as_str());
            assert_eq!(container["env"], json!([{"name": "SPIN_VARIABLE_A", "value": "$$(B)"}]));
        }
    }

    #[test]
    fn a_failed_build_is_an_error_only_without_its_module() {
        let directory = application(WAGI, "");
        let built = read(directory.path()).unwrap().first.modules;
        fs::remove_file(directory.path().join("source.sh")).unwrap();
        assert_eq!(read(directory.path()).unwrap().first.modules, built);
        fs::remove_file(directory.path().join("a.wasm")).unwrap();
        let error = read(directory.path()).unwrap_err();
        assert!(error.contains("a.wasm does not exist"), "{error}");
    }

    #[test]
    fn a_directory_with_manifests_keeps_them_whatever_its_application_is() {
        for (trigger, image, modules) in
            [(WAGI, "my-app", 1), (WAGI, "other", 0), ("[[trigger.redis]]\ncomponent = 'a'", "my-app", 0)]
        {
            let directory = application(trigger, "");
            let pod = format!(
                "apiVersion: v1\nkind: Pod\nmetadata: {{name: p}}\nspec: {{containers: [{{name: c, image: {image}}}]}}\n"
            );
            fs::write(directory.path().join("pod.yaml"), pod).unwrap();
            let sources = read(directory.path()).unwrap();
            assert_eq!((kinds(&sources), sources.first.modules.len()), (vec!["Pod"], modules));
            let expected = sources.first.modules.first().map_or(image, |module| module.image.as_str());
            assert_eq!(sources.first.manifests[0].object["spec"]["containers"][0]["image"], expected);
        }
    }

    #[test]
    fn a_change_of_a_source_is_noticed_and_the_builds_output_is_none() {
        let directory = application(WAGI, "");
        let sources = read(&directory.path().join("spin.toml")).unwrap();
        assert!(!sources.has_changed());
        for file in ["page.html", "source.c"] {
            fs::write(directory.path().join(file), "").unwrap();
            assert!(sources.has_changed());
            sources.read().unwrap();
            assert!(!sources.has_changed());
        }
    }

    #[test]
    fn only_the_components_whose_sources_have_changed_are_built_again() {
        let second = "[[trigger.http]]\nroute = '/b'\ncomponent = 'b'\nexecutor.type = 'wagi'\n\
                      [component.b]\nsource = 'a.wasm'\nbuild = { command = 'printf b >>.built', watch = ['b.*'] }";
        let directory = application(&format!("{WAGI}\n{second}"), "");
        let append = |name: &str, text: &str| {
            let path = directory.path().join(name);
            fs::write(&path, fs::read_to_string(&path).unwrap_or_default() + text).unwrap();
        };
        append("source.sh", "; printf a >>.built");
        append("b.c", "");
        append(
            "pod.yaml",
            "{apiVersion: v1, kind: Pod, metadata: {name: p}, spec: {containers: [{name: c, image: my-app}]}}",
        );
        let sources = read(directory.path()).unwrap();
        for (changed, expected) in
            [("pod.yaml", ""), ("spin.toml", ""), ("b.c", "b"), ("source.sh", "a"), ("other.h", "ab")]
        {
            fs::write(directory.path().join(".built"), "").unwrap();
            append(changed, "\n");
            sources.read().unwrap();
            let mut built = fs::read(directory.path().join(".built")).unwrap();
            built.sort_unstable();
            assert_eq!(built, expected.as_bytes(), "{changed}");
        }
    }
}

//! `sampan new NAME`: a small project that `sampan dev` builds and runs. The files are in `templates/`.

mod templates;

use std::path::Path;
use std::process::ExitCode;

use sampan_base::error::{CommandError, WithContext};
use sampan_config::args::{NewArgs, Template};

pub(super) fn run(args: &NewArgs) -> Result<ExitCode, CommandError> {
    let folder = &args.folder;
    let name = folder.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    if let Some(mistake) = sampan_api::names::is_dns1035_label(name).first() {
        return Err(CommandError::new(format!("invalid application name {name:?}: {mistake}")));
    }
    if folder.exists() {
        return Err(CommandError::new(format!("{} already exists", folder.display())));
    }
    for (file, content) in templates::files(name, args.lang, args.template) {
        let path = folder.join(file);
        write(&path, &content).with_context(|| format!("{} cannot be written", path.display()))?;
    }
    let needs = templates::needs(args.lang);
    let broker = match args.template {
        Some(Template::Messages) => " It expects an MQTT broker on this machine: see README.md.",
        _ => "",
    };
    super::print(&format!(
        "{} is a new project. {needs}{broker}\n\n  cd {}\n  sampan dev --watch .\n",
        folder.display(),
        folder.display()
    ));
    Ok(ExitCode::SUCCESS)
}

fn write(path: &Path, content: &[u8]) -> std::io::Result<()> {
    path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    std::fs::write(path, content)
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum as _;
    use sampan_config::args::Language;
    use sampan_dev::sources::Sources;
    use serde_json::Value;

    use super::*;

    /// The kinds of the objects that `sampan dev` reads from a project, after checking them against the API's schema.
    fn kinds(folder: &Path) -> Vec<String> {
        let project = std::fs::read_to_string(folder.join("sampan.yaml")).unwrap();
        let value = |key: &str| project.lines().find_map(|line| line.trim().strip_prefix(key)).unwrap();
        // A script that needs no toolchain takes the place of the project's own.
        write(&folder.join(value("module: ")), b"module").unwrap();
        assert!(folder.join("build.sh").is_file());
        std::fs::write(folder.join("build.sh"), "").unwrap();
        let sources = Sources::new(vec![folder.to_owned()], false, Vec::new()).unwrap();
        let objects: Vec<_> = sources.first.manifests.iter().map(|manifest| &manifest.object).collect();
        let text = serde_json::to_string(&objects).unwrap();
        assert!(text.contains(&sources.first.modules[0].image), "{text}");
        let check = |object: &Value| {
            let kind = object["kind"].as_str().unwrap();
            let (group, version) =
                sampan_api::scheme::split_api_version(object["apiVersion"].as_str().unwrap());
            let schema = sampan_api::schema::kind(group, version, kind).unwrap();
            assert_eq!(sampan_api::strict::conform(schema, &mut object.clone()), Ok(Vec::new()), "{object}");
            kind.to_owned()
        };
        let mut kinds: Vec<_> = objects.into_iter().map(check).collect();
        kinds.sort();
        kinds
    }

    /// Checks that no placeholder is left, and that the headers, types and WIT packages that the files name are there.
    fn assert_complete(files: &[(&str, Vec<u8>)]) {
        let texts: Vec<_> =
            files.iter().map(|(path, content)| (*path, String::from_utf8_lossy(content))).collect();
        for (path, text) in &texts {
            for placeholder in ["needs", "usage", "growing", "module", "dependencies", "world", "reuse"] {
                assert!(!text.contains(&format!("{{{placeholder}}}")), "{path}: {placeholder}");
            }
            assert!(!text.contains("{name}"), "{path}");
            for line in text.lines().map(str::trim) {
                if let Some(named) = line.strip_prefix("#include \"").or_else(|| line.strip_prefix("cat ")) {
                    let named = named.split(['"', ' ']).next().unwrap();
                    let beside = Path::new(path).with_file_name(named);
                    let is_there = texts.iter().any(|(other, _)| Path::new(other) == beside);
                    assert!(is_there || named.starts_with('>'), "{path}: {line}");
                }
                let interface = line.strip_prefix("import ").or_else(|| line.strip_prefix("export "));
                if let Some(interface) = interface.filter(|_| *path == "wit/world.wit") {
                    let (package, version) =
                        (interface.split_once('/').unwrap().0, interface.split_once('@').unwrap().1);
                    let declaration = format!("package {package}@{version}");
                    assert!(texts.iter().any(|(_, other)| other.contains(&declaration)), "{line}");
                }
            }
        }
    }

    #[test]
    fn every_project_is_complete_and_one_that_dev_takes() {
        let parent = tempfile::tempdir().unwrap();
        for &lang in Language::value_variants() {
            let default: &[&str] =
                if lang == Language::C { &["Deployment"] } else { &["Deployment", "Service"] };
            for (template, expected) in [
                (None, default),
                (Some(Template::Http), &["Deployment", "Service"]),
                (Some(Template::Messages), &["Deployment"]),
                (Some(Template::Job), &["Job"]),
            ] {
                assert_complete(&templates::files("my-app", lang, template));
                let folder = parent.path().join(format!("{lang:?}/{template:?}/my-app"));
                let args = NewArgs { folder: folder.clone(), lang, template };
                assert_eq!(run(&args).unwrap(), ExitCode::SUCCESS);
                assert!(run(&args).unwrap_err().to_string().contains("already exists"));
                let mut expected = [expected, &["PersistentVolumeClaim"]].concat();
                expected.sort_unstable();
                assert_eq!(kinds(&folder), expected, "{args:?}");
            }
        }
        let wrong = NewArgs { folder: parent.path().join("My App"), lang: Language::C, template: None };
        assert!(run(&wrong).is_err());
    }

    #[test]
    fn a_build_without_its_toolchain_says_what_to_install() {
        let parent = tempfile::tempdir().unwrap();
        for (lang, advice) in [
            (Language::Rust, "install Rust"),
            (Language::C, "pip install ziglang"),
            (Language::Go, "install Go"),
            (Language::Js, "install Node.js"),
            (Language::Python, "install Python"),
        ] {
            for &template in Template::value_variants() {
                let folder = parent.path().join(format!("{lang:?}/{template:?}/my-app"));
                let args = NewArgs { folder: folder.clone(), lang, template: Some(template) };
                assert_eq!(run(&args).unwrap(), ExitCode::SUCCESS);
                let mut build = std::process::Command::new("/bin/sh");
                let output = build
                    .arg("build.sh")
                    .current_dir(&folder)
                    .env_clear()
                    .env("PATH", &folder)
                    .output()
                    .unwrap();
                let error = String::from_utf8_lossy(&output.stderr);
                assert!(!output.status.success() && error.contains(advice), "{lang:?} {template:?}: {error}");
            }
        }
    }
}

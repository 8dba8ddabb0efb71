//! `sampan new NAME`: a small project that `sampan dev` builds and runs, and `sampan sdk LANG`: its support code. The files
//! are in `templates/`.

mod support;
mod templates;

use std::path::Path;
use std::process::ExitCode;

use sampan_base::error::{CommandError, WithContext};
use sampan_config::args::{NewArgs, SdkArgs, Template};

use self::templates::SUPPORT;

pub(super) fn run(args: &NewArgs) -> Result<ExitCode, CommandError> {
    let folder = &args.folder;
    let name = folder.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    if let Some(mistake) = sampan_api::names::is_dns1035_label(name).first() {
        return Err(CommandError::new(format!("invalid application name {name:?}: {mistake}")));
    }
    if folder.exists() {
        return Err(CommandError::new(format!("{} already exists", folder.display())));
    }
    let mut advice = String::new();
    if args.site || args.empty {
        for (file, content) in templates::without_program(name, args.site) {
            write(&folder.join(file), content.as_bytes())?;
        }
        if args.empty {
            advice.push_str(" Run 'sampan new' in it to add parts.");
        }
    } else {
        advice = write_program(args, name)?;
    }

    let parent = sampan_util::file::parent(folder);
    let (what, project) = match sampan_dev::sources::add_part(parent, name)? {
        true => ("a new part of the project", parent),
        false => ("a new project", folder.as_path()),
    };
    let enter =
        if project == Path::new(".") { String::new() } else { format!("  cd {}\n", project.display()) };
    super::print(&format!("{} is {what}.{advice}\n\n{enter}  sampan dev --watch .\n", folder.display()));
    Ok(ExitCode::SUCCESS)
}

/// Writes a project in one of the languages, and returns the sentences on what it needs.
fn write_program(args: &NewArgs, name: &str) -> Result<String, CommandError> {
    for (file, content) in templates::files(name, args.lang, args.template) {
        if !file.starts_with(SUPPORT) {
            write(&args.folder.join(file), &content)?;
        }
    }
    support::update(&args.folder.join(SUPPORT), &templates::support(args.lang, args.template))?;
    let broker = match args.template {
        Some(Template::Messages) => " It expects an MQTT broker on this machine: see README.md.",
        _ => "",
    };
    Ok(format!(" {}{broker}", templates::needs(args.lang, args.template)))
}

/// Writes the support code into the current directory.
pub(super) fn sdk(args: &SdkArgs) -> Result<ExitCode, CommandError> {
    support::update(Path::new(SUPPORT), &templates::support(args.lang, args.template))?;
    Ok(ExitCode::SUCCESS)
}

fn write(path: &Path, content: &[u8]) -> Result<(), CommandError> {
    std::fs::create_dir_all(sampan_util::file::parent(path))
        .and_then(|()| std::fs::write(path, content))
        .with_context(|| format!("{} cannot be written", path.display()))
}

#[cfg(test)]
mod tests {
    use clap::{Parser as _, ValueEnum as _};
    use sampan_config::args::{Cli, Command, Language};
    use sampan_dev::sources::Sources;
    use serde_json::Value;

    use super::*;

    /// The kinds of the objects that `sampan dev` reads from a project, after checking them against the API's schema.
    fn kinds(folder: &Path) -> Vec<String> {
        let project = std::fs::read_to_string(folder.join("sampan.yaml")).unwrap();
        let value = |key: &str| project.lines().find_map(|line| line.trim().strip_prefix(key));
        // A script that needs no toolchain takes the place of the project's own.
        write(&folder.join(value("module: ").unwrap()), b"module").unwrap();
        if let Some(files) = value("files: ") {
            std::fs::create_dir_all(folder.join(files)).unwrap();
        }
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
    fn assert_complete(files: &templates::Files) {
        let texts: Vec<_> =
            files.iter().map(|(path, content)| (*path, String::from_utf8_lossy(content))).collect();
        for (path, text) in &texts {
            // The support code has format strings of its own.
            let common = "name needs usage growing module layer ignored mounts lang template dependencies";
            let placeholders = if path.starts_with(SUPPORT) { "world model" } else { common };
            for placeholder in placeholders.split(' ') {
                assert!(!text.contains(&format!("{{{placeholder}}}")), "{path}: {placeholder}");
            }
            for line in text.lines().map(str::trim) {
                if let Some(named) = line.strip_prefix("#include \"") {
                    let beside = Path::new(path).with_file_name(named.split('"').next().unwrap());
                    assert!(files.contains_key(beside.to_str().unwrap()), "{path}: {line}");
                }
                for named in
                    line.split(' ').filter(|word| line.starts_with("cat ") && word.starts_with(SUPPORT))
                {
                    assert!(files.contains_key(named), "{path}: {line}");
                }
                let interface = line.strip_prefix("import ").or_else(|| line.strip_prefix("export "));
                if let Some(interface) = interface.filter(|_| path.ends_with("/world.wit")) {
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
                let args = NewArgs { folder: folder.clone(), lang, template, site: false, empty: false };
                assert_eq!(run(&args).unwrap(), ExitCode::SUCCESS);
                assert!(run(&args).unwrap_err().to_string().contains("already exists"));
                let mut expected = [expected, &["PersistentVolumeClaim"]].concat();
                expected.sort_unstable();
                assert_eq!(kinds(&folder), expected, "{args:?}");
            }
        }
        let wrong = NewArgs {
            folder: parent.path().join("My App"),
            lang: Language::C,
            template: None,
            site: false,
            empty: false,
        };
        assert!(run(&wrong).is_err());
    }

    #[test]
    fn a_site_becomes_a_part_of_the_project_around_it() {
        let parent = tempfile::tempdir().unwrap();
        let root = parent.path().join("store");
        for (folder, site) in [(root.clone(), false), (root.join("web"), true), (root.join("help"), true)] {
            let args = NewArgs { folder, lang: Language::Rust, template: None, site, empty: !site };
            assert_eq!(run(&args).unwrap(), ExitCode::SUCCESS);
        }
        let content = Sources::new(vec![root], false, Vec::new()).unwrap().first;
        assert_eq!(Vec::from_iter(content.modules.iter().map(|module| &module.name)), ["web", "help"]);
        let text = serde_json::to_string(&content.manifests).unwrap();
        assert!(content.modules.iter().all(|module| text.contains(&module.image)), "{text}");
    }

    #[test]
    fn a_build_asks_for_the_support_code_that_its_project_began_with() {
        for &lang in Language::value_variants() {
            for template in Template::value_variants().iter().copied().map(Some).chain([None]) {
                let files = templates::files("my-app", lang, template);
                let script = String::from_utf8_lossy(&files["build.sh"]);
                let call = script.lines().find_map(|line| line.split_once("}\" sdk ")).unwrap().1;
                let words = ["sampan", "sdk"].into_iter().chain(call.split(' '));
                let Command::Sdk(args) = Cli::try_parse_from(words).unwrap().command else {
                    panic!("{call}")
                };
                assert!(
                    templates::support(args.lang, args.template) == templates::support(lang, template),
                    "{call}"
                );
            }
        }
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
                let args = NewArgs {
                    folder: folder.clone(),
                    lang,
                    template: Some(template),
                    site: false,
                    empty: false,
                };
                assert_eq!(run(&args).unwrap(), ExitCode::SUCCESS);
                std::os::unix::fs::symlink("/bin/sh", folder.join("sh")).unwrap();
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

//! Which files of `templates/` make up the project for each language and template. Pure.

use std::collections::BTreeMap;

use clap::ValueEnum;
use sampan_config::args::{Language, Template};

/// The text of a file in `templates/`.
macro_rules! text {
    ($path:literal) => {
        include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/templates/", $path))
    };
}

/// The text of one of the node's interfaces, for the languages that make their bindings from such files.
macro_rules! interface {
    ($name:literal) => {
        include_str!(concat!("../../../../../sdk/wit/deps/", $name))
    };
}

mod c;
mod go;
mod js;
mod python;
mod rust;

/// The directory of the support code. It is the same in all projects of one language and template.
pub(super) const SUPPORT: &str = "support/";

/// The path of a file in a project, and its text with placeholders such as `{name}`.
type File = (&'static str, &'static str);

/// The contents of files, by their paths.
pub(super) type Files = BTreeMap<&'static str, Vec<u8>>;

/// The parts of a project that depend on its language.
#[derive(Default)]
struct Code {
    /// They include `support/build.sh`. A file replaces the common one with the same path.
    files: Vec<File>,
    /// The files that are not text.
    binaries: Vec<(&'static str, &'static [u8])>,
    /// The language's own placeholders and their values. Only these are replaced in the support code too.
    values: Vec<(&'static str, &'static str)>,
    /// The `module` of `sampan.yaml`.
    module: &'static str,
    /// The `files` of `sampan.yaml`.
    layer: Option<&'static str>,
    /// The objects of `app.yaml` before the claim, in place of the template's common ones.
    manifest: Option<&'static str>,
    /// The last volume mounts in `service.yaml`.
    mounts: &'static str,
    /// The last lines of `.gitignore`.
    ignored: &'static str,
    /// The sentence that lists the tools for building the project.
    needs: &'static str,
    /// The README's section on trying the project, in place of the template's common one.
    usage: Option<&'static str>,
    /// The README's section on files, packages, databases and requests.
    growing: &'static str,
}

const COMMON: [File; 4] = [
    ("README.md", text!("README.md")),
    (".gitignore", text!("gitignore.txt")),
    ("build.sh", text!("build.sh")),
    ("sampan.yaml", text!("sampan.yaml")),
];
/// The placeholder in `wit/world.wit` for the last items of the world.
const WORLD: &str = "{world}\n";
const INTERFACES: [File; 6] = [
    ("support/wit/world.wit", text!("wit/world.wit")),
    ("support/wit/deps/config.wit", interface!("config.wit")),
    ("support/wit/deps/keyvalue.wit", interface!("keyvalue.wit")),
    ("support/wit/deps/logging.wit", interface!("logging.wit")),
    ("support/wit/deps/spin.wit", interface!("spin.wit")),
    ("support/wit/deps/sqlite.wit", interface!("sqlite.wit")),
];
const HTTP_INTERFACES: [File; 3] = [
    ("support/wit/deps/http.wit", text!("wit/wasi/http.wit")),
    ("support/wit/deps/io.wit", text!("wit/wasi/io.wit")),
    ("support/wit/deps/clocks.wit", text!("wit/wasi/clocks.wit")),
];
const MESSAGING_INTERFACE: File = ("support/wit/deps/messaging.wit", interface!("messaging.wit"));
const COMMAND_INTERFACE: File = ("support/wit/deps/cli.wit", interface!("cli.wit"));

const HTTP_WORLD: &str = "  export wasi:http/incoming-handler@0.2.12;\n";
const MESSAGES_WORLD: &str =
    "  import wasmcloud:messaging/consumer@0.2.0;\n  export wasmcloud:messaging/handler@0.2.0;\n";
const JOB_WORLD: &str = "  export wasi:cli/run@0.2.0;\n";

// The custom sections that a build appends to a core module. `templates/types/generate.sh` writes them.
const HTTP_TYPES: &[u8] = include_bytes!("../../../templates/types/http.bin");
const MESSAGE_TYPES: &[u8] = include_bytes!("../../../templates/types/messages.bin");
const COMMAND_TYPES: &[u8] = include_bytes!("../../../templates/types/command.bin");

/// The sentence that lists the tools for building a project.
pub(super) fn needs(language: Language, template: Option<Template>) -> &'static str {
    code(language, template).needs
}

/// The files of the project `name`, with its support code. Without a template it is an HTTP handler, and in C a command
/// that keeps running.
pub(super) fn files(name: &str, language: Language, template: Option<Template>) -> Files {
    let code = code(language, template);
    let kind = match (template, language) {
        (Some(template), _) => template,
        // The support code of a command is the same, whether it ends or not.
        (None, Language::C) => Template::Job,
        (None, _) => Template::Http,
    };
    let (manifest, usage) = match kind {
        Template::Http => (text!("service.yaml"), text!("readme/http.md")),
        Template::Messages => (text!("messages.yaml"), text!("readme/messages.md")),
        Template::Job => (text!("job.yaml"), text!("readme/job.md")),
    };
    let manifest = [code.manifest.unwrap_or(manifest), text!("claim.yaml")].concat();
    let layer = code.layer.map(|directory| format!("    files: {directory}\n")).unwrap_or_default();
    let language_name = argument(&language);
    let template_name = argument(&kind);
    // The name comes last, because other values contain it.
    let common_values = [
        ("{usage}", code.usage.unwrap_or(usage).trim_end()),
        ("{growing}", code.growing.trim_end()),
        ("{needs}", code.needs),
        ("{module}", code.module),
        ("# {layer}\n", &layer),
        ("# {ignored}\n", code.ignored),
        ("# {mounts}\n", code.mounts),
        ("\"{lang}\"", &language_name),
        ("\"{template}\"", &template_name),
        ("{name}", name),
    ];

    let mut files = Files::new();
    for (path, text) in COMMON.into_iter().chain([("app.yaml", manifest.as_str())]).chain(code.files) {
        let mut text = fill(text, &code.values);
        if !path.starts_with(SUPPORT) {
            text = fill(&text, &common_values);
        }
        files.insert(path, text.into_bytes());
    }
    files.extend(code.binaries.into_iter().map(|(path, bytes)| (path, bytes.to_vec())));
    files
}

/// The files of a static site, or else of a project that has only parts.
pub(super) fn without_program(name: &str, is_site: bool) -> Vec<(&'static str, String)> {
    let files: &[File] = if is_site {
        &[
            ("sampan.yaml", text!("site/sampan.yaml")),
            ("app.yaml", text!("site/app.yaml")),
            ("public/index.html", text!("site/index.html")),
        ]
    } else {
        &[("sampan.yaml", text!("empty.yaml"))]
    };
    let ignored = (".gitignore", "/device.env\n*.bundle\n");
    files.iter().chain([&ignored]).map(|(path, text)| (*path, fill(text, &[("{name}", name)]))).collect()
}

/// The support code, by its paths below [`SUPPORT`].
pub(super) fn support(language: Language, template: Option<Template>) -> Files {
    let all = files("", language, template).into_iter();
    all.filter_map(|(path, content)| Some((path.strip_prefix(SUPPORT)?, content))).collect()
}

fn code(language: Language, template: Option<Template>) -> Code {
    let or_http = template.unwrap_or(Template::Http);
    match language {
        Language::Rust => rust::code(or_http),
        Language::C => c::code(template),
        Language::Go => go::code(or_http),
        Language::Js => js::code(or_http),
        Language::Python => python::code(or_http),
    }
}

fn fill(text: &str, values: &[(&str, &str)]) -> String {
    values.iter().fold(text.to_owned(), |text, (key, value)| text.replace(key, value))
}

/// A value as it is written on the command line.
fn argument(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

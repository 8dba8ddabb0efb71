//! Which files of `templates/` make up the project for each language and template. Pure.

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

mod js;
mod python;

/// The path of a file in a project, and its text with placeholders such as `{name}`.
type File = (&'static str, &'static str);

/// The parts of a project that depend on its language.
#[derive(Default)]
struct Code {
    files: Vec<File>,
    /// The custom section that `build.sh` appends to a core module. `templates/types/generate.sh` writes it.
    types: Option<&'static [u8]>,
    /// The file that `build.sh` writes.
    module: &'static str,
    /// The middle of `Cargo.toml`.
    dependencies: &'static str,
    /// The last items of the world in `wit/world.wit`.
    world: &'static str,
    /// The end of `build.sh`, if that allows the reuse of instances.
    reuse: &'static str,
    /// The last volume mounts of an HTTP handler.
    mounts: &'static str,
    /// The README's section on files, packages, databases and requests.
    growing: &'static str,
}

const COMMON: [File; 3] = [
    ("README.md", text!("README.md")),
    (".gitignore", text!("gitignore.txt")),
    ("sampan.yaml", text!("sampan.yaml")),
];
const INTERFACES: [File; 6] = [
    ("wit/world.wit", text!("wit/world.wit")),
    ("wit/deps/config.wit", interface!("config.wit")),
    ("wit/deps/keyvalue.wit", interface!("keyvalue.wit")),
    ("wit/deps/logging.wit", interface!("logging.wit")),
    ("wit/deps/spin.wit", interface!("spin.wit")),
    ("wit/deps/sqlite.wit", interface!("sqlite.wit")),
];
const HTTP_INTERFACES: [File; 3] = [
    ("wit/deps/http.wit", text!("wit/wasi/http.wit")),
    ("wit/deps/io.wit", text!("wit/wasi/io.wit")),
    ("wit/deps/clocks.wit", text!("wit/wasi/clocks.wit")),
];
const MESSAGING_INTERFACE: File = ("wit/deps/messaging.wit", interface!("messaging.wit"));
const COMMAND_INTERFACE: File = ("wit/deps/cli.wit", interface!("cli.wit"));

const HTTP_WORLD: &str = "  export wasi:http/incoming-handler@0.2.12;\n";
const MESSAGES_WORLD: &str =
    "  import wasmcloud:messaging/consumer@0.2.0;\n  export wasmcloud:messaging/handler@0.2.0;\n";
const JOB_WORLD: &str = "  export wasi:cli/run@0.2.0;\n";
/// The version of WASI in `templates/wit/wasi`.
const WASI_VERSION: &str = "@0.2.12";
/// The version of WASI that JavaScript's engine has, which a world must name exactly.
const JS_WASI_VERSION: &str = "@0.2.10";

const HTTP_TYPES: &[u8] = include_bytes!("../../../templates/types/http.bin");
const MESSAGE_TYPES: &[u8] = include_bytes!("../../../templates/types/messages.bin");
const COMMAND_TYPES: &[u8] = include_bytes!("../../../templates/types/command.bin");
const RUN_TYPES: &[u8] = include_bytes!("../../../templates/types/run.bin");

/// The sentence that lists the tools for building a project.
pub(super) fn needs(language: Language) -> &'static str {
    match language {
        Language::Rust => {
            "It requires Rust with its target for WebAssembly: `rustup target add wasm32-wasip2`."
        }
        Language::C => {
            "It requires zig, which `pip install ziglang` installs, or another compiler: `CC=/opt/wasi-sdk/bin/clang`."
        }
        Language::Go => "It requires Go 1.24 or later.",
        Language::Js => "It requires Node.js 26 or later, with npm.",
        Language::Python => "It requires Python 3.10 or later.",
    }
}

/// The paths and contents of the files of the project `name`. Without a template it is an HTTP handler, and in C a
/// command that keeps running.
pub(super) fn files(
    name: &str,
    language: Language,
    template: Option<Template>,
) -> Vec<(&'static str, Vec<u8>)> {
    let (manifest, usage) = match (template, language) {
        (None, Language::C) => (text!("worker.yaml"), text!("readme/worker.md")),
        (None | Some(Template::Http), _) => (text!("service.yaml"), text!("readme/http.md")),
        (Some(Template::Messages), _) => (text!("messages.yaml"), text!("readme/messages.md")),
        (Some(Template::Job), _) => (text!("job.yaml"), text!("readme/job.md")),
    };
    let or_http = template.unwrap_or(Template::Http);
    let code = match language {
        Language::Rust => rust(or_http),
        Language::C => c(template),
        Language::Go => go(or_http),
        Language::Js => js::code(or_http),
        Language::Python => python::code(or_http),
    };
    // Python has no client of its own for HTTPS.
    let client = match language {
        Language::Python => "  import wasi:http/outgoing-handler@0.2.12;\n",
        _ => "",
    };
    let world = format!("{client}{}", code.world);
    let wasi_version = match language {
        Language::Js => JS_WASI_VERSION,
        _ => WASI_VERSION,
    };
    // The name and the version come last, because other values contain them.
    let values = [
        ("{usage}", usage.trim_end()),
        ("{growing}", code.growing.trim_end()),
        ("{needs}", needs(language)),
        ("{module}", code.module),
        ("{dependencies}", code.dependencies),
        ("{world}\n", world.as_str()),
        ("# {reuse}\n", code.reuse),
        ("# {mounts}\n", code.mounts),
        ("{name}", name),
        (WASI_VERSION, wasi_version),
    ];
    let fill =
        |text: &str| values.iter().fold(text.to_owned(), |text, (key, value)| text.replace(key, value));
    let manifest = [manifest, text!("claim.yaml")].concat();
    let texts = code.files.into_iter().chain(COMMON).chain([("app.yaml", manifest.as_str())]);
    // The support code is the same in all projects, and its own format strings are no placeholders.
    let texts = texts.map(|(path, text)| {
        let text = if path.starts_with("support/") { text.to_owned() } else { fill(text) };
        (path, text.into_bytes())
    });
    texts.chain(code.types.map(|bytes| ("component-type.bin", bytes.to_vec()))).collect()
}

fn rust(template: Template) -> Code {
    let mut code = Code {
        files: vec![("Cargo.toml", text!("rust/Cargo.toml.txt")), ("build.sh", text!("rust/build.sh"))],
        module: "target/wasm32-wasip2/release/{name}.wasm",
        growing: text!("readme/rust.md"),
        ..Code::default()
    };
    match template {
        Template::Http => {
            code.files.push(("src/main.rs", text!("rust/http.rs.txt")));
            code.dependencies = "[dependencies]\nwstd = \"0.6\"";
        }
        Template::Messages => {
            code.files.extend([("src/lib.rs", text!("rust/messages.rs.txt")), MESSAGING_INTERFACE]);
            code.files.extend(INTERFACES);
            code.world = MESSAGES_WORLD;
            code.dependencies =
                "[lib]\nname = \"app\"\ncrate-type = [\"cdylib\"]\n\n[dependencies]\nwit-bindgen = \"0.64\"";
            code.module = "target/wasm32-wasip2/release/app.wasm";
        }
        Template::Job => {
            code.files.push(("src/main.rs", text!("rust/job.rs.txt")));
            code.dependencies = "[dependencies]";
        }
    }
    code
}

fn c(template: Option<Template>) -> Code {
    let command = |main| vec![("main.c", main), ("build.sh", text!("c/build.sh"))];
    let (mut files, types) = match template {
        None => (command(text!("c/worker.c")), COMMAND_TYPES),
        Some(Template::Job) => (command(text!("c/job.c")), COMMAND_TYPES),
        Some(Template::Http) => (
            vec![
                ("main.c", text!("c/http.c")),
                ("build.sh", text!("c/build-handler.sh")),
                ("support/wasihttp.h", text!("c/support/wasihttp.h")),
                ("support/wasihttp.c", text!("c/support/wasihttp.c")),
            ],
            HTTP_TYPES,
        ),
        Some(Template::Messages) => (
            vec![
                ("main.c", text!("c/messages.c")),
                ("build.sh", text!("c/build-handler.sh")),
                ("support/messaging.h", text!("c/support/messaging.h")),
                ("support/messaging.c", text!("c/support/messaging.c")),
            ],
            MESSAGE_TYPES,
        ),
    };
    files.extend([
        ("support/abi.h", text!("c/support/abi.h")),
        ("support/abi.c", text!("c/support/abi.c")),
        ("support/database.h", text!("c/support/database.h")),
        ("support/database.c", text!("c/support/database.c")),
        ("support/fetch.h", text!("c/support/fetch.h")),
        ("support/fetch.c", text!("c/support/fetch.c")),
    ]);
    Code {
        files,
        types: Some(types),
        module: "{name}.wasm",
        growing: text!("readme/c.md"),
        ..Code::default()
    }
}

fn go(template: Template) -> Code {
    let mut code = Code {
        files: vec![
            ("go.mod", text!("go/go.mod.txt")),
            ("internal/abi/abi_wasip1.go", text!("go/internal/abi/abi_wasip1.go")),
            ("sqlite/sqlite.go", text!("go/sqlite/sqlite.go")),
            ("sqlite/driver_wasip1.go", text!("go/sqlite/driver_wasip1.go")),
            ("sqlite/host_wasip1.go", text!("go/sqlite/host_wasip1.go")),
            ("wasihttp/wasihttp.go", text!("go/wasihttp/wasihttp.go")),
            ("wasihttp/client_wasip1.go", text!("go/wasihttp/client_wasip1.go")),
            ("wasihttp/imports_wasip1.go", text!("go/wasihttp/imports_wasip1.go")),
            ("wasihttp/message_wasip1.go", text!("go/wasihttp/message_wasip1.go")),
        ],
        module: "app.wasm",
        growing: text!("readme/go.md"),
        ..Code::default()
    };
    match template {
        Template::Http => {
            code.files.extend([
                ("main.go", text!("go/http.go")),
                ("build.sh", text!("go/build-handler.sh")),
                ("wasihttp/server.go", text!("go/wasihttp/server.go")),
                ("wasihttp/server_wasip1.go", text!("go/wasihttp/server_wasip1.go")),
            ]);
            code.types = Some(HTTP_TYPES);
            code.reuse = text!("reuse.txt");
        }
        Template::Messages => {
            code.files.extend([
                ("main.go", text!("go/messages.go")),
                ("build.sh", text!("go/build-handler.sh")),
                ("messaging/messaging.go", text!("go/messaging/messaging.go")),
                ("messaging/host_wasip1.go", text!("go/messaging/host_wasip1.go")),
            ]);
            code.types = Some(MESSAGE_TYPES);
        }
        Template::Job => {
            code.files.extend([
                ("main.go", text!("go/job.go")),
                ("run.go", text!("go/run.go")),
                ("build.sh", text!("go/build-job.sh")),
            ]);
            code.types = Some(RUN_TYPES);
        }
    }
    code
}

//! The files of a project in Rust.

use sampan_config::args::Template;

use super::{Code, INTERFACES, MESSAGES_WORLD, MESSAGING_INTERFACE, WORLD};

/// The placeholder for the middle of `Cargo.toml`.
const DEPENDENCIES: &str = "{dependencies}";
const LIBRARY: &str =
    "[lib]\nname = \"app\"\ncrate-type = [\"cdylib\"]\n\n[dependencies]\nwit-bindgen = \"0.64\"";

pub(super) fn code(template: Template) -> Code {
    let mut code = Code {
        files: vec![
            ("Cargo.toml", text!("rust/Cargo.toml.txt")),
            ("support/build.sh", text!("rust/support/build.sh")),
        ],
        module: "target/wasm32-wasip2/release/{name}.wasm",
        needs: "It requires Rust with its target for WebAssembly: `rustup target add wasm32-wasip2`.",
        growing: text!("readme/rust.md"),
        ..Code::default()
    };
    match template {
        Template::Http => {
            code.files.push(("src/main.rs", text!("rust/http.rs.txt")));
            code.values.push((DEPENDENCIES, "[dependencies]\nwstd = \"0.6\""));
        }
        Template::Messages => {
            code.files.extend([("src/lib.rs", text!("rust/messages.rs.txt")), MESSAGING_INTERFACE]);
            code.files.extend(INTERFACES);
            code.values.extend([(WORLD, MESSAGES_WORLD), (DEPENDENCIES, LIBRARY)]);
            code.module = "target/wasm32-wasip2/release/app.wasm";
        }
        Template::Job => {
            code.files.push(("src/main.rs", text!("rust/job.rs.txt")));
            code.values.push((DEPENDENCIES, "[dependencies]"));
        }
    }
    code
}

//! The files of a project in C.

use sampan_config::args::Template;

use super::{COMMAND_TYPES, Code, HTTP_TYPES, MESSAGE_TYPES};

/// Without a template it is a command that keeps running.
pub(super) fn code(template: Option<Template>) -> Code {
    let mut code = Code {
        files: vec![
            ("support/build.sh", text!("c/support/build.sh")),
            ("support/abi.h", text!("c/support/abi.h")),
            ("support/abi.c", text!("c/support/abi.c")),
            ("support/database.h", text!("c/support/database.h")),
            ("support/database.c", text!("c/support/database.c")),
            ("support/fetch.h", text!("c/support/fetch.h")),
            ("support/fetch.c", text!("c/support/fetch.c")),
        ],
        module: "app.wasm",
        needs: "It requires zig, which `pip install ziglang` installs, or another compiler: `CC=/opt/wasi-sdk/bin/clang`.",
        growing: text!("readme/c.md"),
        ..Code::default()
    };
    let (model, types) = match template {
        None => {
            code.files.push(("main.c", text!("c/worker.c")));
            code.manifest = Some(text!("worker.yaml"));
            code.usage = Some(text!("readme/worker.md"));
            ("command", COMMAND_TYPES)
        }
        Some(Template::Job) => {
            code.files.push(("main.c", text!("c/job.c")));
            ("command", COMMAND_TYPES)
        }
        Some(Template::Http) => {
            code.files.extend([
                ("main.c", text!("c/http.c")),
                ("support/wasihttp.h", text!("c/support/wasihttp.h")),
                ("support/wasihttp.c", text!("c/support/wasihttp.c")),
            ]);
            ("reactor", HTTP_TYPES)
        }
        Some(Template::Messages) => {
            code.files.extend([
                ("main.c", text!("c/messages.c")),
                ("support/messaging.h", text!("c/support/messaging.h")),
                ("support/messaging.c", text!("c/support/messaging.c")),
            ]);
            ("reactor", MESSAGE_TYPES)
        }
    };
    code.values.push(("{model}", model));
    code.binaries.push(("support/component-type.bin", types));
    code
}

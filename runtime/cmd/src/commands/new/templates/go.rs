//! The files of a project in Go.

use sampan_config::args::Template;

use super::{Code, HTTP_TYPES, MESSAGE_TYPES};

const TYPES: &str = "support/component-type.bin";
const RUN_TYPES: &[u8] = include_bytes!("../../../../templates/types/run.bin");

pub(super) fn code(template: Template) -> Code {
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
        needs: "It requires Go 1.24 or later.",
        growing: text!("readme/go.md"),
        ..Code::default()
    };
    match template {
        Template::Http => {
            code.files.extend([
                ("main.go", text!("go/http.go")),
                ("support/build.sh", text!("go/build-handler.sh")),
                ("wasihttp/server.go", text!("go/wasihttp/server.go")),
                ("wasihttp/server_wasip1.go", text!("go/wasihttp/server_wasip1.go")),
            ]);
            code.binaries.push((TYPES, HTTP_TYPES));
            code.reuse = text!("reuse.txt");
        }
        Template::Messages => {
            code.files.extend([
                ("main.go", text!("go/messages.go")),
                ("support/build.sh", text!("go/build-handler.sh")),
                ("messaging/messaging.go", text!("go/messaging/messaging.go")),
                ("messaging/host_wasip1.go", text!("go/messaging/host_wasip1.go")),
            ]);
            code.binaries.push((TYPES, MESSAGE_TYPES));
        }
        Template::Job => {
            code.files.extend([
                ("main.go", text!("go/job.go")),
                ("run.go", text!("go/run.go")),
                ("support/build.sh", text!("go/build-job.sh")),
            ]);
            code.binaries.push((TYPES, RUN_TYPES));
        }
    }
    code
}

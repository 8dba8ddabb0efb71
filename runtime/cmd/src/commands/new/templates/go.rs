//! The files of a project in Go.

use sampan_config::args::Template;

use super::{Code, File};

/// A file that has the same path in a project as in `templates/go`.
macro_rules! support {
    ($path:literal) => {
        (
            concat!("support/", $path),
            include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/templates/go/support/", $path)),
        )
    };
}

const COMMON: &[File] = &[
    ("go.mod", text!("go/go.mod.txt")),
    support!("build.sh"),
    support!("_overlay/crypto/x509/roots_wasip1.go"),
    support!("_overlay/internal/poll/pollables_wasip1.go"),
    support!("_overlay/net/host_wasip1.go"),
    support!("_overlay/net/imports_wasip1.go"),
    support!("_overlay/net/options_wasip1.go"),
    support!("_overlay/net/resolver_wasip1.go"),
    support!("_overlay/net/socket_wasip1.go"),
    support!("_overlay/net/tcp_wasip1.go"),
    support!("_overlay/net/udp_wasip1.go"),
    support!("_overlay/os/signal/signal_unix.go"),
    support!("_overlay/os/sys_bsd.go"),
    support!("_overlay/runtime/component_wasip1.go"),
    support!("_overlay/runtime/netpoll_wasip1.go"),
    support!("_overlay/syscall/host_wasip1.go"),
    support!("_overlay/time/zoneinfo_wasip1.go"),
    support!("sqlite/driver_wasip1.go"),
    support!("sqlite/host_wasip1.go"),
    support!("sqlite/sqlite.go"),
    support!("sqlite/turn_wasip1.go"),
];
const MESSAGING: [File; 2] = [support!("messaging/host_wasip1.go"), support!("messaging/messaging.go")];

// The custom sections that the build appends. `templates/go/types/generate.sh` writes them.
const COMMAND_TYPES: &[u8] = include_bytes!("../../../../templates/go/types/command.bin");
const MESSAGE_TYPES: &[u8] = include_bytes!("../../../../templates/go/types/messages.bin");

pub(super) fn code(template: Template) -> Code {
    let (main, types) = match template {
        Template::Http => (text!("go/http.go"), COMMAND_TYPES),
        Template::Messages => (text!("go/messages.go"), MESSAGE_TYPES),
        Template::Job => (text!("go/job.go"), COMMAND_TYPES),
    };
    let mut code = Code {
        files: [COMMON, &[("main.go", main)]].concat(),
        binaries: vec![("support/component-type.bin", types)],
        module: "app.wasm",
        needs: "It requires Go 1.24 or later.",
        growing: text!("readme/go.md"),
        ..Code::default()
    };
    match template {
        Template::Http => {
            code.usage = Some(text!("readme/go-http.md"));
            // A second pod would have variables of its own.
            code.values.push(("replicas: 2", "replicas: 1"));
        }
        Template::Messages => code.files.extend(MESSAGING),
        Template::Job => {}
    }
    code
}

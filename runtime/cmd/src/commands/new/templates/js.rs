//! The files of a project in JavaScript or TypeScript. Its build bundles it for the built-in engine, `sampan/js`.

use sampan_config::args::Template;

use super::{Code, File};

const FILES: [File; 24] = [
    ("package.json", text!("js/package.json")),
    ("support/build.sh", text!("js/support/build.sh")),
    ("support/package.json", text!("js/support/package.json")),
    ("support/package-lock.json", text!("js/support/package-lock.json")),
    ("support/sampan.d.ts", include_str!("../../../../../../modules/js/types/sampan.d.ts")),
    ("support/build/lower.js", text!("js/support/build/lower.js")),
    ("support/build/main.js", text!("js/support/build/main.js")),
    ("support/build/modules.js", text!("js/support/build/modules.js")),
    ("support/build/project.js", text!("js/support/build/project.js")),
    ("support/node/assert-strict.js", text!("js/support/node/assert-strict.js")),
    ("support/node/async_hooks.js", text!("js/support/node/async_hooks.js")),
    ("support/node/buffer.js", text!("js/support/node/buffer.js")),
    ("support/node/context.js", text!("js/support/node/context.js")),
    ("support/node/crypto.js", text!("js/support/node/crypto.js")),
    ("support/node/events.js", text!("js/support/node/events.js")),
    ("support/node/follow.js", text!("js/support/node/follow.js")),
    ("support/node/globals.js", text!("js/support/node/globals.js")),
    ("support/node/net.js", text!("js/support/node/net.js")),
    ("support/node/path.js", text!("js/support/node/path.js")),
    ("support/node/path-win32.js", text!("js/support/node/path-win32.js")),
    ("support/node/process.js", text!("js/support/node/process.js")),
    ("support/node/socket.js", text!("js/support/node/socket.js")),
    ("support/node/timers.js", text!("js/support/node/timers.js")),
    ("support/node/tls.js", text!("js/support/node/tls.js")),
];

pub(super) fn code(template: Template) -> Code {
    let (main, manifest) = match template {
        Template::Http => (text!("js/http.js"), text!("js/service.yaml")),
        Template::Messages => (text!("js/messages.js"), text!("js/messages.yaml")),
        Template::Job => (text!("js/job.js"), text!("js/job.yaml")),
    };
    let mut files = FILES.to_vec();
    files.push(("app.js", main));
    Code {
        files,
        module: "sampan/js",
        layer: Some("dist"),
        manifest: Some(manifest),
        ignored: "/dist/\n",
        needs: "It requires Node.js 26 or later, with npm.",
        growing: text!("readme/js.md"),
        ..Code::default()
    }
}

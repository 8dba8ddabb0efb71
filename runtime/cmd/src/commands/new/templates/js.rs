//! The files of a project in JavaScript or TypeScript.

use sampan_config::args::Template;

use super::{COMMAND_INTERFACE, Code, HTTP_INTERFACES, INTERFACES, MESSAGING_INTERFACE, WORLD};

/// The last items of a world, after the imports that `support/process.js` needs.
macro_rules! world {
    ($($item:literal),+) => {
        concat!(
            "  import wasi:cli/environment@0.2.10;\n",
            "  import wasi:cli/exit@0.2.10;\n",
            $("  ", $item, ";\n"),+
        )
    };
}

pub(super) fn code(template: Template) -> Code {
    let mut code = Code {
        files: vec![
            ("support/build.sh", text!("js/build.sh")),
            ("package.json", text!("js/package.json")),
            ("support/application.js", text!("js/support/application.js")),
            ("support/build/bundle.js", text!("js/support/build/bundle.js")),
            ("support/build/cache.js", text!("js/support/build/cache.js")),
            ("support/build/memory.js", text!("js/support/build/memory.js")),
            ("support/build/modules.js", text!("js/support/build/modules.js")),
            ("support/build/positions.js", text!("js/support/build/positions.js")),
            ("support/build/project.js", text!("js/support/build/project.js")),
            ("support/database.js", text!("js/support/database.js")),
            ("support/errors.js", text!("js/support/errors.js")),
            ("support/process.js", text!("js/support/process.js")),
            ("support/web/body.js", text!("js/support/web/body.js")),
            ("support/web/fetch.js", text!("js/support/web/fetch.js")),
            ("support/web/forms.js", text!("js/support/web/forms.js")),
            ("support/web/globals.js", text!("js/support/web/globals.js")),
            ("support/web/messages.js", text!("js/support/web/messages.js")),
            ("support/web/streams.js", text!("js/support/web/streams.js")),
            ("support/wit/deps/process.wit", text!("js/process.wit")),
        ],
        module: "app.wasm",
        needs: "It requires Node.js 26 or later, with npm.",
        growing: text!("readme/js.md"),
        ..Code::default()
    };
    code.files.extend(INTERFACES);
    match template {
        Template::Http => {
            code.files.extend([
                ("app.js", text!("js/http.js")),
                ("support/entry.js", text!("js/support/entry-http.js")),
                ("support/public.js", text!("js/support/public.js")),
                ("support/server.js", text!("js/support/server.js")),
            ]);
            code.files.extend(HTTP_INTERFACES);
            code.values.push((WORLD, world!("export wasi:http/incoming-handler@0.2.10")));
        }
        Template::Messages => {
            code.files.extend([
                ("app.js", text!("js/messages.js")),
                ("support/entry.js", text!("js/support/entry-messages.js")),
                MESSAGING_INTERFACE,
            ]);
            code.values.push((
                WORLD,
                world!(
                    "import wasmcloud:messaging/consumer@0.2.0",
                    "export wasmcloud:messaging/handler@0.2.0"
                ),
            ));
        }
        Template::Job => {
            code.files.extend([
                ("app.js", text!("js/job.js")),
                ("support/entry.js", text!("js/support/entry-job.js")),
                COMMAND_INTERFACE,
            ]);
            code.values.push((WORLD, world!("export wasi:cli/run@0.2.0")));
        }
    }
    // A world must name exactly the version of WASI that the engine has.
    code.values.push(("@0.2.12", "@0.2.10"));
    code
}

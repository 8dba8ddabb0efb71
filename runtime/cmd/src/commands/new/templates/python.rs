//! The files of a project in Python.

use sampan_config::args::Template;

use super::{
    COMMAND_INTERFACE, Code, HTTP_INTERFACES, HTTP_WORLD, INTERFACES, JOB_WORLD, MESSAGES_WORLD,
    MESSAGING_INTERFACE, WORLD,
};

/// The mount of the directory in which Flask keeps an application's database.
const INSTANCE_FOLDER: &str =
    "            - name: data\n              mountPath: /app/instance\n              subPath: instance\n";

pub(super) fn code(template: Template) -> Code {
    let mut code = Code {
        files: vec![
            ("support/build.sh", text!("python/support/build.sh")),
            ("requirements.txt", text!("python/requirements.txt")),
            ("support/__init__.py", text!("python/support/__init__.py.txt")),
            ("support/bodies.py", text!("python/support/bodies.py.txt")),
            ("support/build.py", text!("python/support/build.py.txt")),
            ("support/bytecode.py", text!("python/support/bytecode.py.txt")),
            ("support/database.py", text!("python/support/database.py.txt")),
            ("support/entry.py", text!("python/support/entry.py.txt")),
            ("support/files.py", text!("python/support/files.py.txt")),
            ("support/hashes.py", text!("python/support/hashes.py.txt")),
            ("support/https.py", text!("python/support/https.py.txt")),
            ("support/locks.py", text!("python/support/locks.py.txt")),
            ("support/native.base64", text!("python/support/native.base64")),
            ("support/preload.py", text!("python/support/preload.py.txt")),
            ("support/sources.py", text!("python/support/sources.py.txt")),
            ("support/sqlite.py", text!("python/support/sqlite.py.txt")),
            ("support/ssl.py", text!("python/support/ssl.py.txt")),
            ("support/timezone.py", text!("python/support/timezone.py.txt")),
            ("support/unsupported.py", text!("python/support/unsupported.py.txt")),
        ],
        module: "app.wasm",
        layer: Some("venv/app"),
        // Python has no client of its own for HTTPS.
        values: vec![(WORLD, "  import wasi:http/outgoing-handler@0.2.12;\n{world}\n")],
        needs: "It requires Python 3.10 or later.",
        growing: text!("readme/python.md"),
        ..Code::default()
    };
    code.files.extend(INTERFACES);
    code.files.extend(HTTP_INTERFACES);
    match template {
        Template::Http => {
            code.files.extend([
                ("app.py", text!("python/http.py.txt")),
                ("support/wsgi.py", text!("python/support/wsgi.py.txt")),
            ]);
            code.values.push((WORLD, HTTP_WORLD));
            code.mounts = INSTANCE_FOLDER;
        }
        Template::Messages => {
            code.files.extend([("app.py", text!("python/messages.py.txt")), MESSAGING_INTERFACE]);
            code.values.push((WORLD, MESSAGES_WORLD));
        }
        Template::Job => {
            code.files.extend([("app.py", text!("python/job.py.txt")), COMMAND_INTERFACE]);
            code.values.push((WORLD, JOB_WORLD));
        }
    }
    code
}

//! What only Linux can do is refused by name on the portable side.

use std::process::Command;

#[test]
fn commands_and_options_that_need_linux_are_refused_before_they_write() {
    let root = tempfile::tempdir().unwrap();
    for (line, name) in [
        ("server --data-dir data --write-kubeconfig kubeconfig --https-listen-port 0", "'sampan server'"),
        ("agent --data-dir data --server https://127.0.0.1:1 --token t", "'sampan agent'"),
        ("install --root . server", "'sampan install'"),
        ("uninstall --root .", "'sampan uninstall'"),
        ("upgrade --data-dir data binary", "'sampan upgrade'"),
        ("dev --data-dir data --container-runtime-endpoint socket", "--container-runtime-endpoint"),
        ("dev --data-dir data --device-plugin-dir plugins", "--device-plugin-dir"),
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_sampan"));
        command.args(line.split(' ')).current_dir(root.path()).env_clear();
        let output = command.env("HOME", root.path()).env("SAMPAN_PORTABLE", "1").output().unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && errors.contains(&format!("{name} needs Linux")),
            "{line}: {errors}"
        );
        assert_eq!(std::fs::read_dir(root.path()).unwrap().count(), 0, "{line}");
    }
}

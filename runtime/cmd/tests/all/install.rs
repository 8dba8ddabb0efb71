//! This program as a service: the files that `install` writes, and the notifications to the init system.

use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::Output;

use crate::cluster::{TEST_TIMEOUT, sampan};
use crate::machine::Machine;

fn run(command: &str, root: &Path, arguments: &[&str]) -> Output {
    sampan().args([command, "--root"]).arg(root).args(arguments).output().unwrap()
}

fn ok(output: &Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout.clone()).unwrap()
}

fn write(root: &Path, path: &str, text: &str) {
    let path = root.join(path);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, text).unwrap();
}

fn mode(path: &Path) -> u32 {
    std::fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[test]
fn a_service_runs_as_the_user_who_owns_its_data() {
    let machine = tempfile::tempdir().unwrap();
    let root = machine.path();
    let (user, group) = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
    let accounts = format!("edge2:x:{}:{group}:::\nedge:x:{user}:{group}:::\n", user + 1);
    std::fs::create_dir_all(root.join("var/lib/sampan/db")).unwrap();
    std::fs::create_dir(root.join("etc")).unwrap();
    std::fs::write(root.join("etc/passwd"), accounts).unwrap();
    for (name, part) in [("a b", "--user"), ("edge2", "another user's data")] {
        let refused = run("install", root, &["server", "--user", name]);
        assert!(String::from_utf8_lossy(&refused.stderr).contains(part), "{refused:?}");
    }
    ok(&run("install", root, &["server", "--user", "edge"]));
    let unit = std::fs::read_to_string(root.join("etc/systemd/system/sampan.service")).unwrap();
    assert!(unit.contains("\nUser=edge\nAmbientCapabilities=CAP_NET_ADMIN "), "{unit}");
    assert!(unit.contains("--write-kubeconfig=/var/lib/sampan/kubeconfig.yaml"), "{unit}");
    ok(&run("install", root, &["server"]));
    assert_eq!(std::fs::read_to_string(root.join("etc/systemd/system/sampan.service")).unwrap(), unit);
}

#[test]
fn a_second_installation_keeps_the_options_of_the_first_and_says_what_changes() {
    let machine = tempfile::tempdir().unwrap();
    let install = |arguments: &[&str]| {
        let said = ok(&run("install", machine.path(), &[&["server"], arguments].concat()));
        (std::fs::read_to_string(machine.path().join("etc/systemd/system/sampan.service")).unwrap(), said)
    };
    install(&["--snapshot-schedule", "0 3 * * *", "--ui", "--node-name=a", "--force-new-cluster"]);
    let (unit, said) = install(&["--node-name", "b", "--unset", "ui"]);
    assert!(
        unit.contains("\"--snapshot-schedule=0 3 * * *\"")
            && unit.contains("--node-name=b")
            && !unit.contains("--ui"),
        "{unit}"
    );
    for part in [
        "now has --node-name=b.",
        "no longer has --node-name=a --ui --force-new-cluster.",
        "keeps --snapshot-schedule=0 3 * * *;",
    ] {
        assert!(said.contains(part), "{said}");
    }
}

#[test]
fn a_machine_gets_a_service_whose_flags_change_and_whose_data_outlive_it() {
    let machine = tempfile::tempdir().unwrap();
    let root = machine.path();
    let read = |path: &str| std::fs::read_to_string(root.join(path)).unwrap();
    let unit = "etc/systemd/system/sampan.service";
    ok(&run(
        "install",
        root,
        &["server", "--node-label", "site=harbour", "--token-file", "/etc/t", "--server", "https://a"],
    ));
    assert!(
        read(unit).contains("\"server\"") && read(unit).contains("\"--node-label=site=harbour\""),
        "{}",
        read(unit)
    );
    assert!(
        root.join("etc/systemd/system/multi-user.target.wants/sampan.service").symlink_metadata().is_ok()
    );
    for (path, wanted) in [
        (unit, 0o644),
        ("etc/sampan", 0o755),
        ("etc/sampan/sampan.env", 0o600),
        ("var/lib/sampan", 0o700),
        ("usr/local/bin/sampan", 0o755),
    ] {
        assert_eq!(mode(&root.join(path)), wanted, "{path}");
    }

    // Installed again as an agent, with a secret, and without starting it.
    ok(&run("install", root, &["agent", "--server", "https://a:6443", "--token", "K1.secret", "--no-start"]));
    assert!(read(unit).contains("\"agent\"") && !read(unit).contains("harbour"), "{}", read(unit));
    assert!(
        read("etc/sampan/sampan.env").contains("SAMPAN_TOKEN='K1.secret'") && !read(unit).contains("secret")
    );
    assert!(
        root.join("etc/systemd/system/multi-user.target.wants/sampan.service").symlink_metadata().is_err()
    );

    std::fs::create_dir(root.join("var/lib/sampan/db")).unwrap();
    let said = ok(&run("uninstall", root, &[]));
    assert!(said.contains("/var/lib/sampan") && root.join("var/lib/sampan/db").exists(), "{said}");
    assert!(!root.join(unit).exists() && !root.join("usr/local/bin/sampan").exists());
    assert!(!root.join("etc/sampan/sampan.env").exists());
    ok(&run("uninstall", root, &["--purge"]));
    assert!(!root.join("var/lib/sampan").exists() && !root.join("etc/sampan").exists());
}

#[test]
fn a_second_installation_keeps_the_variables_of_the_first() {
    let machine = tempfile::tempdir().unwrap();
    let file = machine.path().join("etc/sampan/sampan.env");
    let install = |variables: &[(&str, &str)], options: &[&str]| {
        let mut command = sampan();
        command.env_remove("SAMPAN_DATA_DIR").envs(variables.iter().copied());
        let said = ok(&command
            .args(["install", "--root"])
            .arg(machine.path())
            .arg("agent")
            .args(options)
            .output()
            .unwrap());
        (std::fs::read_to_string(&file).unwrap(), said)
    };
    let variables = [
        ("SAMPAN_URL", "https://a:6443"),
        ("SAMPAN_LINK", "metered"),
        ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://collector:4318"),
        ("OTEL_SERVICE_NAME", "shop"),
    ];
    let (first, _) = install(&variables, &["--token", "K1.secret", "--data-dir", "/srv/sampan"]);
    let first = first + "# By hand.\nSSL_CERT_FILE=\"/etc/my ca.pem\"\n";
    std::fs::write(&file, &first).unwrap();
    let (second, _) = install(&[], &["--node-name", "other"]);
    let lines = |text: &str| text.lines().map(str::to_owned).collect::<std::collections::BTreeSet<_>>();
    assert_eq!((lines(&second), second.len()), (lines(&first), first.len()));

    let (third, said) = install(&[("OTEL_SERVICE_NAME", "")], &["--link=unmetered", "--token-file=/token"]);
    for name in ["OTEL_SERVICE_NAME", "SAMPAN_LINK=", "SAMPAN_TOKEN="] {
        assert!(!third.contains(name) && said.contains(name.trim_end_matches('=')), "{name}: {third}{said}");
    }
    assert!(
        third.contains("SAMPAN_URL=") && third.contains("/srv/sampan") && third.contains("collector"),
        "{third}"
    );

    assert!(install(&[("SAMPAN_DATA_CAP", "500M")], &[]).0.contains("SAMPAN_DATA_CAP="));
    let (last, said) = install(&[("SAMPAN_DATA_CAP", "")], &[]);
    assert!(!last.contains("SAMPAN_DATA_CAP") && said.contains("SAMPAN_DATA_CAP"), "{last}{said}");
}

#[test]
fn a_purge_leaves_only_the_files_of_other_programs() {
    let machine = tempfile::tempdir().unwrap();
    let root = machine.path();
    ok(&run("install", root, &["server"]));
    let record = r#"{"socket": "/run/c.sock", "networks": "/etc/cni/net.d", "plugins": "/opt/cni/bin"}"#;
    for (path, text) in [
        ("etc/sampan/config.yaml", "data-dir: /data/sampan\n"),
        ("data/sampan/kubelet/linux/runtime.json", record),
        ("etc/cni/net.d/10-sampan.conflist", "{}"),
        ("etc/cni/net.d/99-other.conflist", "{}"),
        ("etc/systemd/system/sampan.service.d/limits.conf", ""),
        ("var/log/sampan.log", ""),
    ] {
        write(root, path, text);
    }
    std::fs::set_permissions(root.join("data/sampan"), std::fs::Permissions::from_mode(0o700)).unwrap();
    std::fs::create_dir_all(root.join("opt/cni/bin")).unwrap();
    for name in ["sampan-cni", "loopback"] {
        std::os::unix::fs::symlink("/usr/local/bin/sampan", root.join("opt/cni/bin").join(name)).unwrap();
    }
    ok(&run("uninstall", root, &["--purge"]));
    let (mut directories, mut left) = (vec![root.to_owned()], Vec::new());
    while let Some(directory) = directories.pop() {
        for entry in directory.read_dir().unwrap().map(Result::unwrap) {
            if entry.file_type().unwrap().is_dir() && !entry.file_name().to_string_lossy().contains("sampan")
            {
                directories.push(entry.path());
            } else {
                left.push(entry.path());
            }
        }
    }
    assert_eq!(left, [root.join("etc/cni/net.d/99-other.conflist")]);
}

#[test]
fn an_installation_follows_the_configuration_file() {
    let machine = tempfile::tempdir().unwrap();
    let root = machine.path();
    let (user, group) = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
    write(root, "etc/passwd", &format!("edge:x:{user}:{group}:::\n"));
    let config = "data-dir: /real\nwrite-kubeconfig: /real/k.yaml\nshutdown-grace-period: 5m\n";
    write(root, "etc/sampan/config.yaml", config);
    let output = run("install", root, &["server", "--user", "edge", "--data-dir", "/given"]);
    ok(&output);
    assert!(String::from_utf8_lossy(&output.stderr).contains("uses /real and not /given"), "{output:?}");
    assert!(root.join("real").is_dir() && !root.join("given").exists());
    let unit = std::fs::read_to_string(root.join("etc/systemd/system/sampan.service")).unwrap();
    assert!(unit.contains("\nTimeoutStopSec=330\n") && unit.contains("\nWants=real.mount\n"), "{unit}");
    assert!(!unit.contains("--write-kubeconfig"), "{unit}");
}

#[test]
fn no_command_takes_the_default_directory_for_one_that_a_lost_configuration_named() {
    let machine = tempfile::tempdir().unwrap();
    let root = machine.path();
    write(root, "site.yaml", "data-dir: /data\n");
    write(root, "data/tls/machine.key", "");
    ok(&run("install", root, &["server", "--config", "/site.yaml"]));
    assert_eq!(mode(&root.join("data")), mode(&root.join("data/tls")), "others may share the directory");
    let refused = run("install", root, &["server", "--unset", "config"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("has its data in /data"), "{refused:?}");

    write(root, "var/lib/sampan/tls/machine.key", "");
    std::fs::remove_file(root.join("site.yaml")).unwrap();
    let refused = run("uninstall", root, &["--purge"]);
    assert!(!refused.status.success() && root.join("var/lib/sampan/tls").exists(), "{refused:?}");
}

#[test]
fn uninstall_says_what_it_has_removed_and_what_stays() {
    let machine = tempfile::tempdir().unwrap();
    let root = machine.path();
    assert_eq!(ok(&run("uninstall", root, &[])), "No service was installed.\n");

    write(root, "site.yaml", "data-dir: /data\ndefault-local-storage-path: /claims\n");
    ok(&run("install", root, &["server", "--config", "/site.yaml", "--write-kubeconfig", "/k.yaml"]));
    write(root, "claims/a", "");
    write(root, "k.yaml", "");
    write(root, "site.yaml", "data-dir: [");
    let refused = run("uninstall", root, &["--purge"]);
    assert!(!refused.status.success() && root.join("etc/sampan").exists(), "{refused:?}");

    write(root, "site.yaml", "data-dir: /data\ndefault-local-storage-path: /claims\n");
    let said = ok(&run("uninstall", root, &["--purge"]));
    for part in
        ["service is removed", "/data is deleted", "/claims stays", "/k.yaml stays", "/site.yaml stays"]
    {
        assert!(said.contains(part), "{part}: {said}");
    }
    assert!(!root.join("data").exists());

    write(root, "usr/lib/systemd/system/sampan.service", "ExecStart=/usr/bin/sampan agent\n");
    write(root, "usr/bin/sampan", "");
    let said = ok(&run("uninstall", root, &[]));
    assert!(said.contains("sampan.service stays") && said.contains("/usr/bin/sampan stays"), "{said}");
    assert!(!said.contains("removed"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_says_why_a_start_has_failed_until_one_succeeds() {
    let health = |server: &Machine| {
        let output = server.run(&["health"]);
        (output.status.code(), String::from_utf8(output.stdout).unwrap())
    };
    let mut server = Machine::server("s1", &["--frobnicate"]);
    server.refused();
    let (code, said) = health(&server);
    assert!(code == Some(2) && said.contains("it failed") && said.contains("--frobnicate"), "{said}");

    server.set_arguments(&["server", "--disable-agent", "--bind-address", "127.0.0.1"]);
    server.start().await;
    server.ok(&["health", "--wait"]);
    // The refusal of a second process is not the first one's failure.
    server.refused();
    server.stop();
    let (code, said) = health(&server);
    assert!(code == Some(2) && !said.contains("it failed"), "{said}");
}

#[test]
fn a_machine_with_openrc_gets_a_script() {
    let machine = tempfile::tempdir().unwrap();
    let root = machine.path();
    std::fs::create_dir(root.join("sbin")).unwrap();
    std::fs::write(root.join("sbin/openrc-run"), "").unwrap();
    ok(&run("install", root, &["server", "--data-dir", "/data/sampan"]));
    assert_eq!(mode(&root.join("etc/init.d/sampan")), 0o755);
    assert!(root.join("etc/runlevels/default/sampan").symlink_metadata().is_ok());
    assert!(root.join("data/sampan").is_dir() && !root.join("etc/systemd").exists());
    // Files that do not belong to sampan are not deleted.
    std::fs::write(root.join("data/sampan/thesis.tex"), "x").unwrap();
    let refused = run("uninstall", root, &["--purge"]);
    assert!(!refused.status.success() && root.join("etc/init.d/sampan").exists(), "{refused:?}");
}

#[test]
fn mistakes_are_told_and_nothing_is_written() {
    let machine = tempfile::tempdir().unwrap();
    let output = run("install", machine.path(), &["server", "--frobnicate"]);
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.code() == Some(1) && text.contains("--frobnicate"), "{text}");
    assert_eq!(std::fs::read_dir(machine.path()).unwrap().count(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_init_system_learns_that_a_server_is_ready_lives_and_stops() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    let told = || {
        let mut message = [0; 1024];
        let length = socket.recv(&mut message).unwrap();
        String::from_utf8(message[..length].to_vec()).unwrap()
    };
    let range = crate::cluster::range();
    let services = crate::cluster::services(&range);
    let mut server = Machine::server("s1", &["--cluster-cidr", &range, "--service-cidr", &services]);
    server.set_environment(vec![("NOTIFY_SOCKET", path.clone().into()), ("WATCHDOG_USEC", "200000".into())]);
    server.start().await;
    while !told().contains("READY=1") {}
    while told() != "WATCHDOG=1" {}
    server.stop();
    while !told().contains("STOPPING=1") {}
}

#[test]
fn absolute_links_of_an_image_do_not_lead_to_the_machine_that_builds_it() {
    let (image, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let root = image.path();
    write(outside.path(), "sampan/tls/key", "of the build machine");
    for link in ["data", "usr/local", "etc/sampan"] {
        std::fs::create_dir_all(root.join(link).parent().unwrap()).unwrap();
        std::os::unix::fs::symlink(outside.path(), root.join(link)).unwrap();
    }
    let unit = root.join("etc/systemd/system/sampan.service");
    std::fs::create_dir_all(unit.parent().unwrap()).unwrap();
    std::os::unix::fs::symlink("/masked", &unit).unwrap();
    let mut install = sampan();
    install.args(["install", "--root"]).arg(root).args(["server", "--data-dir", "/data/sampan"]);
    let installed = install.env("HTTPS_PROXY", "http://proxy.invalid:3128").output().unwrap();
    ok(&installed);
    assert!(
        String::from_utf8_lossy(&installed.stderr).contains("the service gets HTTPS_PROXY"),
        "{installed:?}"
    );
    assert!(!unit.is_symlink() && !root.join("masked").exists(), "a link in place of a file is replaced");
    let inside = root.join(outside.path().strip_prefix("/").unwrap());
    for path in ["bin/sampan", "sampan", "sampan.env"] {
        assert!(inside.join(path).exists(), "{path}");
    }

    ok(&run("uninstall", root, &["--purge"]));
    assert!(!inside.join("sampan").exists());
    assert!(outside.path().join("sampan/tls/key").exists());
    assert_eq!(std::fs::read_dir(outside.path()).unwrap().count(), 1);
}

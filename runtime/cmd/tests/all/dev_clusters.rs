//! Named, detached and throwaway clusters of `sampan dev`.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::cluster::{TEST_TIMEOUT, binary, keep_offline, program_as};
use crate::privileges::Privileges;

const MAP: &str = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: one}\n";

/// A user with empty home and temporary directories.
struct User(TempDir);

impl User {
    fn new() -> Self {
        let user = Self(tempfile::tempdir().unwrap());
        fs::create_dir(user.path("tmp")).unwrap();
        user
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Spares the cluster `a` the compilation of the built-in images.
    fn with_code() -> Self {
        let user = Self::new();
        crate::shared_code::copy_to(&user.path(".local/share/sampan-clusters/a/data"));
        user
    }

    fn sampan(&self, command: &str) -> Command {
        let mut sampan = program_as(Privileges::Ordinary, binary());
        sampan.current_dir(self.0.path()).env("HOME", self.0.path()).env("TMPDIR", self.path("tmp"));
        sampan
            .env("SAMPAN_DATA_DIR", self.path("usual"))
            .env_remove("XDG_DATA_HOME")
            .env_remove("KUBECONFIG");
        sampan.arg(command).stdin(Stdio::null());
        if command == "dev" {
            keep_offline(&mut sampan);
        }
        sampan
    }

    fn run(&self, command: &str, arguments: &[&str]) -> Output {
        self.sampan(command).args(arguments).output().unwrap()
    }

    fn ok(&self, command: &str, arguments: &[&str]) -> String {
        let output = self.run(command, arguments);
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// The name and the status of each cluster.
    fn clusters(&self) -> Vec<String> {
        let row = |line: &str| line.split_whitespace().take(2).collect::<Vec<_>>().join(" ");
        self.ok("cluster", &["list"]).lines().skip(1).map(row).collect()
    }

    fn assert_nothing_is_left(&self) {
        assert_eq!(fs::read_dir(self.path("tmp")).unwrap().count(), 0);
        assert!(!self.path("usual").exists() && !self.path(".local/share/sampan").exists());
    }
}

impl Drop for User {
    fn drop(&mut self) {
        self.run("cluster", &["delete", "--all"]);
    }
}

#[test]
fn named_clusters_run_side_by_side_until_they_are_stopped_or_deleted() {
    let user = User::new();
    fs::write(user.path("list"), MAP).unwrap();
    let said = user.ok("dev", &["--name", "a", "--detach", "--merge-kubeconfig", "list"]);
    assert!(said.contains("configmap/one created") && said.contains("sampan cluster stop a"), "{said}");
    let kubeconfig = || fs::read_to_string(user.path(".kube/config")).unwrap();
    assert!(kubeconfig().contains("current-context: sampan-a"), "{}", kubeconfig());
    user.ok("dev", &["--name", "b", "--detach"]);
    for (name, path, cause) in [("a", "list", "already running"), ("c", "missing", "cannot be read")] {
        let refused = user.run("dev", &["--name", name, "--detach", path]);
        assert_eq!(refused.status.code(), Some(1));
        assert!(String::from_utf8_lossy(&refused.stderr).contains(cause), "{refused:?}");
    }
    assert_eq!(user.clusters(), ["a running", "b running"]);
    let get = || {
        user.sampan("get")
            .env_remove("SAMPAN_DATA_DIR")
            .args(["configmap", "one", "-o", "name"])
            .output()
            .unwrap()
    };
    assert_eq!(get().stdout, b"configmap/one\n", "the selected context counts: {:?}", get());

    user.ok("cluster", &["stop", "a"]);
    assert_eq!(user.clusters(), ["a stopped", "b running"]);
    assert!(!kubeconfig().contains("sampan-a"), "{}", kubeconfig());
    let said = user.ok("dev", &["--name", "a", "--detach", "list"]);
    assert!(said.contains("configmap/one unchanged"), "{said}");

    user.ok("cluster", &["delete", "a", "b"]);
    assert_eq!(fs::read_dir(user.path(".local/share/sampan-clusters")).unwrap().count(), 0);
    assert_eq!(user.run("cluster", &["stop", "a"]).status.code(), Some(1));
    user.assert_nothing_is_left();
}

#[test]
fn a_cluster_takes_standard_input_and_a_chart_and_commands_take_its_name() {
    let user = User::new();
    fs::write(user.path("map"), MAP).unwrap();
    let mut piped = user.sampan("dev");
    let piped = piped.args(["--name", "a", "--detach", "-"]).stdin(fs::File::open(user.path("map")).unwrap());
    assert!(piped.output().unwrap().status.success());

    fs::create_dir(user.path("shop")).unwrap();
    fs::write(user.path("shop/Chart.yaml"), "name: shop").unwrap();
    let with_programs = |directory: &str| {
        let mut dev = user.sampan("dev");
        dev.env("PATH", user.path(directory)).args(["--name", "b", "--detach", "shop"]).output().unwrap()
    };
    assert!(String::from_utf8_lossy(&with_programs("none").stderr).contains("needs helm on the PATH"));
    // It prints a ConfigMap with the name of the release, and a hook that must not run.
    let helm = "#!/bin/sh\necho \"{apiVersion: v1, kind: ConfigMap, metadata: {name: $5}}\"; echo ---\n\
    echo '{apiVersion: v1, kind: ConfigMap, metadata: {name: wipe, annotations: {helm.sh/hook: pre-delete}}}'";
    fs::write(user.path("helm"), helm).unwrap();
    fs::set_permissions(user.path("helm"), std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    assert!(with_programs("").status.success());

    for (cluster, expected) in [("a", "one"), ("b", "shop")] {
        let maps = user
            .ok("get", &["configmaps", "-o", "name", "--cluster", cluster])
            .replace("configmap/kube-root-ca.crt\n", "");
        assert_eq!(maps, format!("configmap/{expected}\n"));
    }
    assert!(user.ok("image", &["ls", "--cluster=b"]).contains("sampan/hello"));
    let unknown = user.run("get", &["pods", "--cluster", "c"]);
    assert!(String::from_utf8_lossy(&unknown.stderr).contains("there is no cluster c"), "{unknown:?}");
}

#[test]
fn a_password_that_a_chart_generates_stays_the_same() {
    let user = User::new();
    fs::create_dir(user.path("shop")).unwrap();
    fs::write(user.path("shop/Chart.yaml"), "name: shop").unwrap();
    let run = |name: &str| {
        let helm = format!(
            "#!/bin/sh\necho \"{{apiVersion: v1, kind: Secret, metadata: {{name: db}}, stringData: {{user: {name}, password: password$$}}}}\"\n\
            echo ---; echo \"{{apiVersion: v1, kind: ConfigMap, metadata: {{name: db}}, data: {{url: 'db://password$$@db'}}}}\""
        );
        fs::write(user.path("helm"), helm).unwrap();
        fs::set_permissions(user.path("helm"), std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
        let mut dev = user.sampan("dev");
        let output =
            dev.env("PATH", user.path("")).args(["--name", "a", "--detach", "shop"]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let secret = user.ok("get", &["secret", "db", "-o", "json", "--cluster", "a"]);
        let map = user.ok("get", &["configmap", "db", "-o", "json", "--cluster", "a"]);
        user.ok("cluster", &["stop", "a"]);
        [secret, map].map(|text| serde_json::from_str::<serde_json::Value>(&text).unwrap()["data"].take())
    };
    let [first, first_map] = run("one");
    // The chart drops the Secret for a while.
    fs::write(
        user.path("helm"),
        "#!/bin/sh\necho '{apiVersion: v1, kind: ConfigMap, metadata: {name: other}}'",
    )
    .unwrap();
    let mut dev = user.sampan("dev");
    assert!(
        dev.env("PATH", user.path(""))
            .args(["--name", "a", "--detach", "shop"])
            .output()
            .unwrap()
            .status
            .success()
    );
    user.ok("cluster", &["stop", "a"]);
    let [second, second_map] = run("two");
    assert_eq!(first_map, second_map);
    assert_eq!(first["password"], second["password"]);
    assert_ne!(first["user"], second["user"]);
}

#[test]
fn a_pod_reaches_the_machines_loopback_by_its_name_and_not_as_localhost() {
    let user = User::with_code();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            BufReader::new(&stream)
                .lines()
                .map_while(Result::ok)
                .take_while(|line| !line.is_empty())
                .for_each(drop);
            std::io::Write::write_all(&mut stream, b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").unwrap();
        }
    });
    let script =
        format!("curl -sf http://host.sampan.internal:{port}/ && ! curl -sf http://127.0.0.1:{port}/");
    let container =
        serde_json::json!({"name": "c", "image": "sampan/toolbox", "command": ["sh", "-c", script]});
    let spec = serde_json::json!({"backoffLimit": 0, "template": {"spec": {"restartPolicy": "Never", "containers": [container]}}});
    fs::write(
        user.path("job"),
        format!("{{apiVersion: batch/v1, kind: Job, metadata: {{name: j}}, spec: {spec}}}"),
    )
    .unwrap();
    user.ok("dev", &["--name", "a", "--detach", "--loopback-only", "job"]);

    user.ok("cluster", &["stop", "a"]);
    let again = user.run("dev", &["--name", "a", "--detach"]);
    assert!(String::from_utf8_lossy(&again.stderr).contains("keeps --loopback-only"), "{again:?}");
    let addresses = user.ok("get", &["nodes", "--cluster=a", "-o", "wide"]);
    assert!(addresses.contains("127.0.0.1"), "{addresses}");
}

#[test]
fn commands_act_on_the_cluster_that_is_meant_and_name_it_or_refuse() {
    let user = User::new();
    let run = |line: &str, kubeconfig: &str| {
        let (command, arguments) = line.split_once(' ').unwrap();
        let mut sampan = user.sampan(command);
        sampan.env_remove("SAMPAN_DATA_DIR").env("KUBECONFIG", kubeconfig).args(arguments.split(' '));
        let output = sampan.output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (output.status.success(), text(output.stdout), text(output.stderr))
    };
    let work = "{current-context: work, contexts: [{name: work, context: {cluster: work}}], \
        clusters: [{name: work, cluster: {server: 'https://127.0.0.1:0'}}]}";
    fs::create_dir(user.path(".kube")).unwrap();
    fs::write(user.path(".kube/config"), work).unwrap();
    fs::write(user.path("map"), MAP).unwrap();
    let changes = ["apply -f map", "delete -f map", "image import --volume files:v1 map"];

    assert!(run("image ls", "").1.contains("sampan/hello"));
    assert!(!run("image rm none", "").0 && !run("image import app missing", "").0);
    user.assert_nothing_is_left();

    user.ok("dev", &["--name", "a", "--detach"]);
    for line in ["token create", "member list", "node pending", "snapshot save s"] {
        let (is_done, _, errors) = run(line, "");
        assert!(!is_done && errors.contains("is a development cluster, which has no"), "{line}: {errors}");
    }
    for line in changes {
        let (is_done, output, errors) = run(line, "");
        assert!(is_done && errors.contains("this changes cluster a in"), "{line}: {errors}");
        assert_eq!(output.lines().count(), 1, "{line}: {output}");
    }
    assert!(run("image import --volume other:v2 map", "").1.starts_with("docker.io/library/other:v2 "));
    assert_eq!(run("get cm", "").2, "");
    assert!(run("image ls", ".kube/config").2.contains("none is known for context work"));

    user.ok("dev", &["--name", "b", "--detach"]);
    for line in
        changes.into_iter().chain(["get cm", "dashboard --no-browser", "token create", "snapshot save s"])
    {
        let (is_done, _, errors) = run(line, "");
        assert!(!is_done && errors.contains("(--cluster a, running) or --data-dir"), "{line}: {errors}");
    }
    fs::copy(user.path(".local/share/sampan-clusters/b/data/kubeconfig.yaml"), user.path("copy")).unwrap();
    assert!(!run("image ls", "missing:copy").1.contains("files:v1"));
    assert!(run(changes[2], "missing:copy").2.contains("this changes cluster b in"));

    // The current context still names a cluster that has stopped.
    user.ok("cluster", &["stop", "b"]);
    fs::copy(user.path("copy"), user.path(".kube/config")).unwrap();
    for line in changes.into_iter().chain(["health --ignore-pods"]) {
        let (is_done, _, errors) = run(line, "");
        assert!(!is_done && errors.contains("does not run; choose one with"), "{line}: {errors}");
    }
    fs::write(user.path(".kube/config"), work).unwrap();

    user.ok("cluster", &["delete", "b"]);
    user.ok("cluster", &["stop", "a"]);
    let (_, _, errors) = run("delete -f map", "");
    assert!(errors.contains("(--cluster a, stopped) or --context work"), "{errors}");
}

#[test]
fn a_command_gets_a_fresh_cluster_and_the_standard_streams_and_returns_its_exit_code() {
    let user = User::new();
    fs::write(user.path("a.yaml"), MAP).unwrap();
    fs::write(user.path("b.yaml"), MAP).unwrap();
    let script = r#"read -r given; read -r first < "$KUBECONFIG"; echo "$given, $first"; exit 7"#;
    let mut command = user.sampan("dev");
    command.args(["a.yaml", "b.yaml", "--", "sh", "-c", script]);
    let output = command.stdin(fs::File::open(user.path("a.yaml")).unwrap()).output().unwrap();
    assert_eq!(output.status.code(), Some(7), "{output:?}");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "apiVersion: v1, apiVersion: v1\n");
    let told = String::from_utf8_lossy(&output.stderr);
    let before = told.split_once("configmap/one created").unwrap().0;
    assert!(before.contains("b.yaml (ConfigMap one): the same object is also defined in a.yaml"), "{told}");
    assert_eq!(user.run("dev", &["--", "./missing"]).status.code(), Some(127));
    user.assert_nothing_is_left();
}

#[test]
fn a_build_ends_with_a_cluster_that_is_killed() {
    let user = User::new();
    // The build's standard output stays open for as long as any of its processes runs.
    let build = "(trap '' TERM; echo building; while test -e sampan.yaml; do :; done) & wait";
    let project = serde_json::json!({"images": [{"name": "app", "build": build, "module": "app.wasm"}]});
    fs::write(user.path("sampan.yaml"), project.to_string()).unwrap();
    let mut dev = user.sampan("dev").arg(".").stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(dev.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line == "building"));
    dev.kill().unwrap();
    dev.wait().unwrap();

    let (ended, end) = std::sync::mpsc::channel();
    std::thread::spawn(move || ended.send(lines.count()));
    assert_eq!(end.recv_timeout(TEST_TIMEOUT), Ok(0));
}

#[test]
fn the_import_of_a_module_that_can_never_run_fails_and_changes_nothing() {
    let user = User::new();
    for (file, import) in
        [("good.wasm", ""), ("bad.wasm", r#"(import "wasi_snapshot_preview1" "fd_write" (func))"#)]
    {
        let module = wat::parse_str(format!(r#"(module {import} (func (export "_start")))"#)).unwrap();
        fs::write(user.path(file), module).unwrap();
    }
    let images = || user.ok("image", &["ls", "--data-dir", "data"]);
    user.ok("image", &["import", "app", "good.wasm", "--data-dir", "data"]);
    let before = images();
    for name in ["app", "other"] {
        let output = user.run("image", &["import", name, "bad.wasm", "--data-dir", "data"]);
        assert!(!output.status.success(), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("cannot be linked"), "{output:?}");
        assert_eq!(images(), before);
    }
    user.ok("image", &["import", "app", "good.wasm", "--data-dir", "data"]);
    assert_eq!(images(), before);
}

#[test]
fn a_command_gets_signals() {
    let user = User::new();
    let mut command = user.sampan("dev");
    command.args(["--", "sh", "-c", "echo started; read -r never"]);
    let mut sampan = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    // `wait` would close it.
    let _stdin = sampan.stdin.take();
    let mut line = String::new();
    BufReader::new(sampan.stdout.take().unwrap()).read_line(&mut line).unwrap();
    kill_process(Pid::from_child(&sampan), Signal::TERM).unwrap();
    assert_eq!((sampan.wait().unwrap().code(), line.as_str()), (Some(143), "started\n"));
    user.assert_nothing_is_left();
}

#[test]
fn the_cluster_of_a_killed_run_removes_itself() {
    let user = User::new();
    // This returns when the cluster's process has closed standard error.
    let output = user.run("dev", &["--", "sh", "-c", "kill -9 $PPID"]);
    assert_eq!(output.status.code(), None, "{output:?}");
    user.assert_nothing_is_left();
}

#[test]
fn a_command_does_not_run_before_the_workloads_are_ready() {
    let user = User::new();
    let spec = "{nodeSelector: {none: such}, containers: [{name: c, image: sampan/hello}]}";
    fs::write(
        user.path("pod.yaml"),
        format!("apiVersion: v1\nkind: Pod\nmetadata: {{name: p}}\nspec: {spec}\n"),
    )
    .unwrap();
    let output = user.run("dev", &["pod.yaml", "--wait", "1s", "--", "sh", "-c", "echo ran"]);
    assert_eq!((output.status.code(), output.stdout.len()), (Some(1), 0), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("not ready after 1s"), "{output:?}");
    user.assert_nothing_is_left();
}

/// A Deployment `web` with these fields of its container.
fn web(container: &str) -> String {
    let template =
        format!("{{metadata: {{labels: {{app: web}}}}, spec: {{containers: [{{name: c, {container}}}]}}}}");
    format!(
        "apiVersion: apps/v1\nkind: Deployment\nmetadata: {{name: web}}\n\
         spec: {{selector: {{matchLabels: {{app: web}}}}, template: {template}}}\n"
    )
}

#[test]
fn a_container_that_crashes_at_once_is_no_success() {
    let user = User::new();
    let trap = wat::parse_str(r#"(module (func (export "_start") unreachable))"#).unwrap();
    fs::write(user.path("trap.wasm"), trap).unwrap();
    let project = "{images: [{name: trap, module: trap.wasm}], manifests: [app.yaml]}";
    fs::write(user.path("sampan.yaml"), project).unwrap();
    let pod = "apiVersion: v1\nkind: Pod\nmetadata: {name: p}\nspec: {restartPolicy: Never, containers: [{name: c, image: trap}]}\n";
    fs::write(user.path("app.yaml"), pod).unwrap();
    let output = user.run("dev", &[".", "--", "sh", "-c", "echo ran"]);
    assert_eq!((output.status.code(), output.stdout.len()), (Some(1), 0), "{output:?}");
    let told = String::from_utf8_lossy(&output.stderr);
    assert!(told.contains("has failed: pod/p: container c exited with code"), "{told}");
    assert!(!told.contains("Everything runs"), "{told}");
}

#[test]
fn a_container_that_has_opened_its_port_still_gets_time_to_crash() {
    let user = User::with_code();
    let pod = serde_json::json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": {
        "volumes": [{"name": "v", "hostPath": {"path": user.path("")}}],
        "containers": [{
            "name": "c", "image": "sampan/toolbox", "ports": [{"containerPort": 8080}],
            "command": ["sh", "-c", "touch /v/opened; nc -lk -p 8080"],
            "readinessProbe": {"tcpSocket": {"port": 8080}, "periodSeconds": 1},
            "volumeMounts": [{"name": "v", "mountPath": "/v"}],
        }],
    }});
    fs::write(user.path("app.yaml"), pod.to_string()).unwrap();
    user.ok("dev", &["--name", "a", "--detach", "app.yaml"]);
    let opened = fs::metadata(user.path("opened")).unwrap().modified().unwrap();
    assert!(opened.elapsed().unwrap() >= sampan_readiness::SETTLE);
}

#[test]
fn detach_fails_for_a_pod_that_is_not_ready_in_time_and_leaves_the_cluster_running() {
    let user = User::new();
    let slow =
        web("image: sampan/hello-http, readinessProbe: {tcpSocket: {port: 8080}, initialDelaySeconds: 600}");
    fs::write(user.path("app.yaml"), slow).unwrap();
    let output = user.run("dev", &["--name", "a", "--detach", "--wait", "1s", "app.yaml"]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let told = String::from_utf8_lossy(&output.stderr);
    assert!(told.contains("not ready after 1s: deployment.apps/web: "), "{told}");
    assert_eq!(user.clusters(), ["a running"]);
}

#[test]
fn what_cannot_work_is_named_and_gets_no_address_or_command() {
    let user = User::with_code();
    let service = |name: &str, app: &str, target: u16| {
        format!(
            "---\napiVersion: v1\nkind: Service\nmetadata: {{name: {name}}}\n\
             spec: {{selector: {{app: {app}}}, ports: [{{port: 8000, targetPort: {target}}}]}}\n"
        )
    };
    let job = "---\napiVersion: batch/v1\nkind: Job\nmetadata: {name: later}\nspec: {suspend: true, template: {spec: \
               {restartPolicy: Never, containers: [{name: c, image: sampan/hello, envFrom: [{secretRef: {name: key}}]}]}}}\n";
    let services = [service("good", "web", 8080), service("typo", "wbe", 8080), service("deaf", "web", 8081)];
    fs::write(user.path("app.yaml"), web("image: sampan/hello-http") + job + &services.concat()).unwrap();
    let mut dev = user.sampan("dev");
    let output =
        dev.env("PATH", user.path("tmp")).args(["--name", "a", "--detach", "app.yaml"]).output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{output:?}");
    for part in [
        "warning: service/typo: its selector app=wbe matches no pod",
        "warning: service/deaf: none of its pods accepts connections at port 8081",
        "warning: job.batch/later: Secret key does not exist",
        "\n  good  http://",
        "/sampan get nodes",
    ] {
        assert!(said.contains(part), "{part}: {said}");
    }
    for part in ["Everything runs", "\n  typo ", "\n  deaf  http", "kubectl"] {
        assert!(!said.contains(part), "{part}: {said}");
    }
}

#[test]
fn health_names_a_release_that_is_not_ready() {
    let user = User::new();
    let release = "apiVersion: sampan.dev/v1\nkind: Release\nmetadata: {name: shop}\nspec: {}\n";
    fs::write(user.path("release.yaml"), release).unwrap();
    user.ok("dev", &["--name", "a", "--detach", "--wait", "0", "release.yaml"]);
    let said =
        user.ok("health", &["--wait", "--ignore-pods", "--data-dir", ".local/share/sampan-clusters/a/data"]);
    assert!(said.contains("\nrelease shop: no version runs: "), "{said}");
}

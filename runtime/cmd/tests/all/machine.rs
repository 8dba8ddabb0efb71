//! Servers and agents for tests: separate processes, whose directories outlive them.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Child, Output, Stdio};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, ObjectMeta, PostParams};

use crate::cluster::{
    TEST_TIMEOUT, binary, client_of, config_of, keep_offline, program, program_as, range, services,
};
use crate::node_directory::NodeDirectory;
use crate::privileges::Privileges;
use crate::shared_code;

/// The binary of a machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Build {
    /// The binary under test.
    Present,
    /// The binary under test with `--emulated-version`.
    Emulating(&'static str),
    /// Another binary.
    Other(PathBuf),
}

/// A machine that runs `sampan server` or `sampan agent`.
pub(crate) struct Machine {
    pub(crate) name: String,
    directory: NodeDirectory,
    arguments: Vec<String>,
    environment: Vec<(&'static str, OsString)>,
    /// Its network namespace, if that is not the test's.
    namespace: Option<String>,
    /// The binary from the next start on.
    pub(crate) build: Build,
    /// The port of the first start, which later starts use again, so that others find the server.
    port: Option<u16>,
    process: Option<Child>,
}

impl Machine {
    /// A server without a node, which listens on loopback.
    pub(crate) fn server(name: &str, arguments: &[&str]) -> Self {
        let mut all = vec!["server", "--disable-agent", "--bind-address", "127.0.0.1"];
        all.extend(arguments);
        Self::new(name, &all)
    }

    pub(crate) fn agent(name: &str, arguments: &[&str]) -> Self {
        let mut all = vec!["agent", "--local-listen-port", "0"];
        all.extend(arguments);
        Self::new(name, &all)
    }

    /// A server or an agent, depending on the arguments, in a network namespace.
    pub(crate) fn inside(namespace: &str, name: &str, arguments: &[&str]) -> Self {
        let mut machine = Self::new(name, arguments);
        machine.namespace = Some(namespace.to_owned());
        machine
    }

    fn new(name: &str, arguments: &[&str]) -> Self {
        Self {
            name: name.to_owned(),
            directory: NodeDirectory::new(),
            arguments: arguments.iter().map(ToString::to_string).collect(),
            environment: Vec::new(),
            namespace: None,
            build: Build::Present,
            port: None,
            process: None,
        }
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.directory.data_dir()
    }

    pub(crate) fn kubeconfig(&self) -> PathBuf {
        self.directory.path().join("kubeconfig.yaml")
    }

    /// The output of all its runs to standard error.
    pub(crate) fn errors(&self) -> String {
        std::fs::read_to_string(self.directory.path().join("stderr")).unwrap_or_default()
    }

    /// Replaces the arguments from the next start on.
    pub(crate) fn set_arguments(&mut self, arguments: &[&str]) {
        self.arguments = arguments.iter().map(ToString::to_string).collect();
    }

    /// Adds arguments from the next start on.
    pub(crate) fn add_arguments(&mut self, arguments: &[&str]) {
        self.arguments.extend(arguments.iter().map(ToString::to_string));
    }

    /// Sets the environment variables that the program gets from its next start on.
    pub(crate) fn set_environment(&mut self, environment: Vec<(&'static str, OsString)>) {
        self.environment = environment;
    }

    /// Shifts the program's clock by a number of seconds from its next start on, with a preloaded library.
    pub(crate) fn set_clock(&mut self, library: &Path, off_by: i64) {
        self.set_environment(vec![
            ("LD_PRELOAD", library.as_os_str().to_owned()),
            ("CLOCK_OFF_BY", off_by.to_string().into()),
        ]);
    }

    /// Uses the port of another server, which has stopped.
    pub(crate) fn listens_where(&mut self, other: &Self) {
        self.port = other.port;
    }

    /// Listens on this port from the next start on, as if it had another address.
    pub(crate) fn move_to(&mut self, port: u16) {
        self.port = Some(port);
    }

    fn is_server(&self) -> bool {
        self.arguments[0] == "server"
    }

    fn command(&self) -> std::process::Command {
        let mut command = self.program();
        keep_offline(command.arg(&self.arguments[0]));
        command.envs(self.environment.iter().cloned());
        command.args(&self.arguments[1..]).arg("--data-dir").arg(self.data_dir());
        if !self.name.is_empty() {
            command.args(["--node-name", &self.name]);
        }
        if self.is_server() {
            let port = self.port.unwrap_or(0).to_string();
            command.args(["--https-listen-port", &port, "--write-kubeconfig"]).arg(self.kubeconfig());
        }
        if let Build::Emulating(version) = &self.build {
            command.args(["--emulated-version", version]);
        }
        command
    }

    /// A command for its binary, without environment variables that would change its behaviour.
    fn program(&self) -> std::process::Command {
        let path = match &self.build {
            Build::Other(path) => path,
            Build::Present | Build::Emulating(_) => binary(),
        };
        let Some(namespace) = &self.namespace else { return program(path) };
        let mut inside = program_as(Privileges::Root, Path::new("ip"));
        inside.args(["netns", "exec", namespace]).arg(path);
        inside
    }

    /// Starts the process without waiting for anything.
    pub(crate) fn spawn(&mut self) {
        if !self.arguments.iter().any(|argument| argument == "--disable-agent") {
            self.directory.assign_loopback_ranges();
            shared_code::copy_to(&self.data_dir());
        }
        self.spawn_again();
    }

    /// The same without writing to the data directory first.
    pub(crate) fn spawn_again(&mut self) {
        let log = self.directory.path().join("stderr");
        let log = std::fs::File::options().create(true).append(true).open(log).unwrap();
        self.process = Some(self.command().stdout(Stdio::null()).stderr(log).spawn().unwrap());
    }

    /// Starts a server and waits until it is ready.
    pub(crate) async fn start(&mut self) {
        drop(std::fs::remove_file(self.kubeconfig()));
        self.spawn();
        let deadline = Instant::now() + TEST_TIMEOUT;
        // The server writes its URL after the kubeconfig.
        while !self.is_ready().await || !self.data_dir().join("server").exists() {
            self.assert_runs();
            assert!(Instant::now() < deadline, "{} is not ready in time: {}", self.name, self.errors());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        self.port = Some(self.url().rsplit_once(':').unwrap().1.parse().unwrap());
    }

    pub(crate) fn assert_runs(&mut self) {
        if let Some(status) = self.process.as_mut().unwrap().try_wait().unwrap() {
            panic!("{} ended with {status}: {}", self.name, self.errors());
        }
    }

    pub(crate) fn has_ended(&mut self) -> bool {
        self.process.as_mut().unwrap().try_wait().unwrap().is_some()
    }

    async fn is_ready(&self) -> bool {
        let Ok(client) = client_of(&self.kubeconfig()).await else { return false };
        let request = http::Request::get("/readyz").body(Vec::new()).unwrap();
        client.request_text(request).await.is_ok_and(|text| text == "ok")
    }

    /// Runs a machine that must refuse to start; returns its error.
    pub(crate) fn refused(&self) -> String {
        let output = self.command().output().unwrap();
        let text = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(1), "{text}");
        // Log lines may come first; the error is the last line.
        let last = text.trim_end().lines().last().unwrap_or_default().to_owned();
        assert!(last.starts_with("sampan: "), "{text}");
        last
    }

    /// Waits until the process ends by itself; returns its last line.
    pub(crate) fn ended(&mut self) -> String {
        let deadline = Instant::now() + TEST_TIMEOUT;
        let mut process = self.process.take().unwrap();
        while process.try_wait().unwrap().is_none() {
            assert!(Instant::now() < deadline, "{} goes on: {}", self.name, self.errors());
            std::thread::sleep(Duration::from_millis(20));
        }
        self.errors().trim_end().lines().last().unwrap_or_default().to_owned()
    }

    pub(crate) fn url(&self) -> String {
        std::fs::read_to_string(self.data_dir().join("server")).unwrap().trim().to_owned()
    }

    pub(crate) async fn client(&self) -> kube::Client {
        client_of(&self.kubeconfig()).await.unwrap()
    }

    /// A client that returns the first error: the other one sends requests again which got 503.
    pub(crate) async fn client_without_retries(&self) -> kube::Client {
        let mut config = config_of(&self.kubeconfig()).await.unwrap();
        config.default_retry = false;
        kube::Client::try_from(config).unwrap()
    }

    /// Runs `sampan ARGUMENTS --data-dir` with this machine's directory.
    pub(crate) fn run(&self, arguments: &[&str]) -> Output {
        self.program().args(arguments).arg("--data-dir").arg(self.data_dir()).output().unwrap()
    }

    /// The same; the command must succeed. Returns its standard output.
    pub(crate) fn ok(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments);
        assert!(output.status.success(), "{arguments:?}: {output:?}\n{}", self.errors());
        String::from_utf8(output.stdout).unwrap()
    }

    pub(crate) fn token(&self, role: &str) -> String {
        self.ok(&["token", "create", "--ttl", "1h", "--role", role]).trim().to_owned()
    }

    /// Kills the process, as a power failure would.
    pub(crate) fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().unwrap();
            process.wait().unwrap();
        }
    }

    /// The ID of its running process.
    pub(crate) fn pid(&self) -> u32 {
        self.process.as_ref().unwrap().id()
    }

    pub(crate) fn signal(&self, signal: rustix::process::Signal) {
        let pid = rustix::process::Pid::from_child(self.process.as_ref().unwrap());
        rustix::process::kill_process(pid, signal).unwrap();
    }

    pub(crate) fn stop(&mut self) {
        let Some(mut process) = self.process.take() else { return };
        let pid = rustix::process::Pid::from_child(&process);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
        let deadline = Instant::now() + TEST_TIMEOUT;
        while process.try_wait().unwrap().is_none() {
            if Instant::now() > deadline {
                process.kill().unwrap();
                panic!("{} did not stop in time: {}", self.name, self.errors());
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            return self.kill();
        }
        self.stop();
    }
}

/// A first server that others can join.
pub(crate) async fn first(arguments: &[&str]) -> Machine {
    first_of(Build::Present, arguments).await
}

/// The same with a given binary.
pub(crate) async fn first_of(build: Build, arguments: &[&str]) -> Machine {
    let cidr = range();
    let services = services(&cidr);
    let mut all = vec!["--cluster-init", "--cluster-cidr", &cidr, "--service-cidr", &services];
    all.extend(arguments);
    let mut server = Machine::server("s1", &all);
    server.build = build;
    server.start().await;
    server
}

/// A server that has joined another one and is ready.
pub(crate) async fn joined(name: &str, first: &Machine) -> Machine {
    let mut server = Machine::server(name, &["--server", &first.url(), "--token", &first.token("server")]);
    server.build = first.build.clone();
    server.start().await;
    server
}

/// Three servers, which all have a vote.
pub(crate) async fn three() -> [Machine; 3] {
    three_of(Build::Present).await
}

/// The same with a given binary.
pub(crate) async fn three_of(build: Build) -> [Machine; 3] {
    let first = first_of(build, &[]).await;
    let second = joined("s2", &first).await;
    let third = joined("s3", &first).await;
    wait_for_voters(&first, 3).await;
    [first, second, third]
}

pub(crate) async fn wait_for_voters(server: &Machine, count: usize) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let members = server.ok(&["member", "list"]);
        if members.lines().filter(|line| line.contains("voter")).count() == count {
            return;
        }
        assert!(Instant::now() < deadline, "not {count} voters: {members}\n{}", server.errors());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// The index of the leader in `servers`.
pub(crate) fn leader(servers: &[Machine], asked: &Machine) -> usize {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let members = asked.ok(&["member", "list"]);
        let line = members.lines().find(|line| line.contains("leader"));
        if let Some(line) = line {
            return servers.iter().position(|server| line.contains(&server.name)).unwrap();
        }
        // A new leader is being elected.
        assert!(Instant::now() < deadline, "{members}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Creates a config map through a server; retries until that succeeds, because
/// writes are refused while there is no leader.
pub(crate) async fn write(server: &Machine, name: &str) {
    let maps = Api::<ConfigMap>::default_namespaced(server.client().await);
    let map = ConfigMap {
        metadata: ObjectMeta { name: Some(name.to_owned()), ..ObjectMeta::default() },
        data: Some([("k".to_owned(), name.to_owned())].into()),
        ..ConfigMap::default()
    };
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        match maps.create(&PostParams::default(), &map).await {
            Ok(_) => return,
            // An earlier try succeeded, but its response was lost.
            Err(kube::Error::Api(status)) if status.reason == "AlreadyExists" => return,
            Err(error) => assert!(Instant::now() < deadline, "{name}: {error}\n{}", server.errors()),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Reads a config map's newest state through a server, as a list without a resource version does.
pub(crate) async fn reads(server: &Machine, name: &str) -> bool {
    let maps = Api::<ConfigMap>::default_namespaced(server.client().await);
    maps.get_opt(name).await.unwrap_or_else(|error| panic!("{name}: {error}\n{}", server.errors())).is_some()
}

pub(crate) fn path(directory: &Path, name: &str) -> String {
    directory.join(name).to_str().unwrap().to_owned()
}

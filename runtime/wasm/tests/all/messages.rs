//! Handlers for messages against Mosquitto, outgoing MQTT, and schedules.

mod mock;
mod sessions;

use std::net::TcpStream;
use std::process::Stdio;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use rcgen::{CertifiedKey, generate_simple_self_signed};
use sampan_cri::testing::reserved_port;
use sampan_cri::{
    ContainerConfig, ContainerEvent, ContainerId, ContainerRuntime as _, ContainerState, EventStream, Mount,
    Owner, Succession,
};
use sampan_images::ImageConfig;
use sampan_images::application::{self, Application, Permissions, Schedule, Subscription};
use tokio::process::{Child, Command};

use super::node::{Node, TEST_TIMEOUT, container, modules};

/// The address of the pods and of the broker.
const HOST: &str = "127.42.71.1";
/// The exports of `msgguest` that the node prefers, the best one first.
const PREFERRED: [&str; 2] = ["messaging/handler@0.3.0", "messaging/handler@0.2.0"];

/// A handler of `msgguest`, by how many of the preferred ones are hidden.
#[derive(Clone, Copy)]
enum Handler {
    WasmcloudV3 = 0,
    Sdk = 1,
    Spin = 2,
}

/// A node with an image of `msgguest`, and the port of a broker.
struct Site {
    node: Node,
    events: EventStream,
    config: ContainerConfig,
    port: u16,
    broker: Option<Child>,
}

async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let wait = async {
        let mut began = Instant::now();
        while !condition().await {
            // Reading a long log again and again would take the CPU from the guest, whose priority is lower.
            tokio::time::sleep(Duration::from_millis(10).max(began.elapsed() * 4)).await;
            began = Instant::now();
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, wait).await.unwrap_or_else(|_| panic!("timed out before {what}"));
}

fn module(handler: Handler) -> Vec<u8> {
    let mut bytes = std::fs::read(modules().join("msgguest.wasm")).unwrap();
    for name in &PREFERRED[..handler as usize] {
        let hidden = name.replace("handler", "ignored");
        while let Some(at) = memchr::memmem::find(&bytes, name.as_bytes()) {
            bytes[at..at + name.len()].copy_from_slice(hidden.as_bytes());
        }
    }
    bytes
}

impl Site {
    fn new(handler: Handler) -> Self {
        Self::with(handler, |_| ImageConfig::default())
    }

    /// `image` gets the broker's address.
    fn with(handler: Handler, image: impl FnOnce(String) -> ImageConfig) -> Self {
        let bytes = module(handler);
        let (node, port) = (Node::new(), reserved_port(HOST));
        let mut config =
            container(&node.configured_component(&bytes, image(format!("mqtt://{HOST}:{port}"))));
        let host_path = node.path("config");
        std::fs::create_dir(&host_path).unwrap();
        config.mounts.push(Mount { container_path: "/etc/config".into(), host_path, read_only: true });
        Self { events: node.runtime.events(), node, config, port, broker: None }
    }

    /// A site with a running broker, whose containers subscribe to `in/#`.
    async fn subscribing(handler: Handler) -> Self {
        let mut site = Self::new(handler);
        site.set("SAMPAN_MQTT_BROKER", &format!("mqtt://{HOST}:{}", site.port));
        site.set("SAMPAN_MQTT_TOPICS", "in/#");
        site.start_broker("allow_anonymous true").await;
        site
    }

    fn set(&mut self, name: &str, value: &str) {
        self.config.env.push((name.into(), value.into()));
    }

    /// Makes the next pods those of a workload; an empty kind makes them bare pods.
    fn own(&mut self, kind: &str, name: &str) {
        self.config.owner = (!kind.is_empty()).then(|| Owner { kind: kind.into(), name: name.into() });
    }

    /// Starts the runtime again on its directory, which kills the containers of [`Handler::Sdk`].
    fn restart_node(&mut self) {
        self.node = self.node.restarted();
        self.events = self.node.runtime.events();
        self.config.image_id = self.node.configured_component(&module(Handler::Sdk), ImageConfig::default());
    }

    /// Ends a container's pod for good, as the kubelet does.
    async fn delete(&self, id: &ContainerId, succession: Succession, grace: Duration) {
        let runtime = &self.node.runtime;
        assert!(runtime.has_sessions(id));
        runtime.retire_container(id, succession);
        self.stop(id, grace).await;
        runtime.stop_sandbox(&runtime.container_status(id).await.unwrap().sandbox).await.unwrap();
    }

    fn write(&self, path: &str, content: impl AsRef<[u8]>) {
        std::fs::write(self.node.path(path), content).unwrap();
    }

    /// Starts a broker without any sessions.
    async fn start_broker(&mut self, settings: &str) {
        self.stop_broker().await;
        self.write("conf", format!("user root\nlog_dest none\nlistener {} {HOST}\n{settings}\n", self.port));
        let mut broker = Command::new("/usr/sbin/mosquitto");
        broker.args(["-c", "conf"]).current_dir(self.node.path("")).kill_on_drop(true);
        self.broker = Some(broker.spawn().unwrap());
        until("the broker listens", async || TcpStream::connect((HOST, self.port)).is_ok()).await;
    }

    async fn stop_broker(&mut self) {
        if let Some(mut broker) = self.broker.take() {
            broker.kill().await.unwrap();
        }
    }

    /// Runs one of Mosquitto's clients, and returns its output.
    async fn client(&self, program: &str, arguments: &[&str]) -> String {
        let mut command = Command::new(program);
        command.args(["-h", HOST, "-p", &self.port.to_string(), "-q", "1"]).args(arguments);
        let output = command.current_dir(self.node.path("")).stdin(Stdio::null()).kill_on_drop(true).output();
        let output = tokio::time::timeout(TEST_TIMEOUT, output).await.expect("the client ends").unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    async fn publish(&self, topic: &str, payload: &str) {
        self.client("mosquitto_pub", &["-t", topic, "-m", payload]).await;
    }

    /// Makes the broker keep the messages of a filter for [`Self::observed`].
    async fn observe(&self, filter: &str) {
        self.client("mosquitto_sub", &["-c", "-i", "observer", "-t", filter, "-E"]).await;
    }

    async fn observed(&self, count: usize) -> String {
        self.client("mosquitto_sub", &["-c", "-i", "observer", "-t", "none", "-v", "-C", &count.to_string()])
            .await
    }

    async fn create(&mut self, pod: &str) -> ContainerId {
        let mut sandbox = self.node.sandbox(HOST);
        (sandbox.pod.name, sandbox.pod.uid) = (pod.into(), format!("uid-of-{pod}"));
        self.config.attempt += 1;
        self.config.log_path = format!("guest/{}.log", self.config.attempt).into();
        let sandbox = self.node.runtime.run_sandbox(sandbox).await.unwrap();
        self.node.runtime.create_container(&sandbox, self.config.clone()).await.unwrap()
    }

    async fn start(&mut self, pod: &str) -> ContainerId {
        let id = self.create(pod).await;
        self.node.runtime.start_container(&id).await.unwrap();
        id
    }

    async fn start_ready(&mut self, pod: &str) -> ContainerId {
        let id = self.start(pod).await;
        self.ready(&id).await;
        id
    }

    async fn ready(&self, id: &ContainerId) {
        until("the container is ready", async || !self.node.runtime.declares_unready(id)).await;
    }

    async fn stop(&self, id: &ContainerId, grace: Duration) {
        self.node.runtime.stop_container(id, grace).await.unwrap();
        self.node.ended(id).await;
    }

    /// The lines of a container's log that begin with this text.
    async fn lines(&self, id: &ContainerId, prefix: &str) -> Vec<String> {
        let lines = self.node.log(id).await.into_iter().map(|(_, line)| line);
        lines.filter(|line| line.starts_with(prefix)).collect()
    }

    async fn logs(&self, id: &ContainerId, prefix: &str, count: usize) {
        until(prefix, async || self.lines(id, prefix).await.len() >= count).await;
    }

    /// The message of the next warning with this reason.
    async fn warning(&mut self, wanted: &str) -> String {
        loop {
            let event = tokio::time::timeout(TEST_TIMEOUT, self.events.next()).await.expect(wanted);
            match event.unwrap() {
                ContainerEvent::Warning { reason, message, .. } if reason == wanted => return message,
                _ => {}
            }
        }
    }
}

#[tokio::test]
async fn a_handler_that_nothing_would_call_does_not_start_and_one_with_a_schedule_is_called() {
    let mut site = Site::new(Handler::Sdk);
    for (variable, expected) in [
        (("SAMPAN_MQTT_BROKER", "broker"), "set its variables SAMPAN_MQTT_BROKER and SAMPAN_MQTT_TOPICS"),
        (("SAMPAN_MQTT_TOPICS", "a"), "names no MQTT broker"),
        (("SAMPAN_CRON", "61 * * * * *"), "invalid schedule"),
    ] {
        site.config.env = vec![(variable.0.into(), variable.1.into())];
        let id = site.create("pod").await;
        assert!(site.node.runtime.start_container(&id).await.is_err());
        let exit = site.node.ended(&id).await;
        assert!(exit.message.contains(expected), "{exit:?}");
    }
    site.set("SAMPAN_CRON", "* * * * * *");
    site.set("FAIL", "not today");
    let id = site.start("pod").await;
    assert!(site.warning("UnusedHandler").await.contains("names no topics"));
    assert_eq!(site.warning("HandlerFailed").await, "the module failed to handle a cron event: not today");
    site.logs(&id, "cron ", 2).await;
    let times = site.lines(&id, "cron ").await;
    assert!(times[0] < times[1], "{times:?}");
    site.stop(&id, TEST_TIMEOUT).await;
    assert_eq!(site.node.ended(&id).await.code, 143);
}

#[ignore = "needs Debian's mosquitto; .ci/run runs it"]
#[tokio::test]
async fn messages_that_were_not_handled_reach_the_next_pod() {
    let mut site = Site::subscribing(Handler::Sdk).await;
    site.config.resources.memory_limit_bytes = Some(32 << 20);
    site.set("SAMPAN_MQTT_ORDER", "relaxed");
    site.own("Deployment", "alarm");
    let first = site.start_ready("alarm-bcdfghjklm-bbbbb").await;
    for payload in ["needs fix", "trap", "grow"] {
        site.publish("in/a", payload).await;
    }
    site.write("large", vec![b'x'; 3 << 20]);
    site.client("mosquitto_pub", &["-t", "in/a", "-f", "large"]).await;
    assert!(site.warning("MessageTooLarge").await.contains("raise its memory limit"));
    // More than the broker sends without an acknowledgement.
    site.client("mosquitto_pub", &["-t", "in/a", "-m", "good", "--repeat", "40"]).await;
    site.logs(&first, "handled in/a good as call 1", 40).await;
    // A kill may cost the last acknowledgements. The broker sends all of these only when it has the earlier ones.
    site.client("mosquitto_pub", &["-t", "in/a", "-m", "later", "--repeat", "40"]).await;
    site.logs(&first, "handled in/a later", 40).await;
    site.logs(&first, "called in/a needs fix", 2).await;
    site.publish("in/b", "awaits fix").await;
    site.logs(&first, "called in/b", 1).await;
    let state = site.node.runtime.container_status(&first).await.unwrap().state;
    assert!(matches!(state, ContainerState::Running { .. }), "{state:?}");
    site.stop(&first, Duration::ZERO).await;

    site.publish("in/a", "meanwhile").await;
    site.write("config/fix", "");
    let second = site.start("alarm-cdfghjklmb-ccccc").await;
    for line in
        ["handled in/a needs fix", "handled in/b awaits fix", "called in/a trap", "handled in/a meanwhile"]
    {
        site.logs(&second, line, 1).await;
    }
    assert_eq!(site.lines(&second, "called in/a good").await, [""; 0]);
    site.stop(&second, TEST_TIMEOUT).await;

    // The large message gets a pod of its own: the guest prints it in parts, between which other calls' lines would land.
    site.config.resources.memory_limit_bytes = Some(64 << 20);
    let third = site.start("alarm-dfghjklmbc-ddddd").await;
    site.logs(&third, "handled in/a xxx", 1).await;
}

#[ignore = "needs Debian's mosquitto; .ci/run runs it"]
#[tokio::test]
async fn an_old_command_that_is_retried_does_not_win_over_a_newer_one() {
    let mut site = Site::subscribing(Handler::Sdk).await;
    let id = site.start_ready("valve").await;
    site.publish("in/a", "needs fix").await;
    site.client("mosquitto_pub", &["-t", "in/a", "-m", "newer", "--repeat", "4"]).await;
    let has_problems = async |site: &Site, expected: &[&str]| {
        until(&format!("the problems are {expected:?}"), async || {
            let problems = site.node.runtime.problems(&id).into_iter();
            let mut reasons = Vec::from_iter(problems.map(|problem| problem.reason));
            reasons.sort();
            reasons == expected
        })
        .await;
    };
    has_problems(&site, &["CallsFailing", "TopicStuck"]).await;
    site.publish("in/b", "other").await;
    has_problems(&site, &["TopicStuck"]).await;
    assert_eq!(site.lines(&id, "called in/a newer").await, [""; 0]);
    site.write("config/fix", "");
    site.logs(&id, "handled in/a newer", 1).await;
    assert!(site.lines(&id, "handled in/a").await[0].contains("needs fix"));
    has_problems(&site, &[]).await;
}

#[ignore = "needs Debian's mosquitto; .ci/run runs it"]
#[tokio::test]
async fn messages_that_always_fail_make_way_or_become_dead_letters() {
    let mut site = Site::subscribing(Handler::Sdk).await;
    site.set("SAMPAN_MQTT_MAX_ATTEMPTS", "1");
    let id = site.start_ready("crowded").await;
    site.client("mosquitto_pub", &["-t", "in/a", "-m", "fail", "--repeat", "40"]).await;
    site.publish("in/a", "good").await;
    site.logs(&id, "handled in/a good", 1).await;
    assert!(site.warning("MessageDiscarded").await.contains("SAMPAN_MQTT_DEAD_LETTER_TOPIC"));
    site.stop(&id, TEST_TIMEOUT).await;

    site.set("SAMPAN_MQTT_DEAD_LETTER_TOPIC", "dead");
    site.config.annotations.insert("sampan.dev/request-timeout".into(), "0.5s500ms".into());
    site.observe("dead/#").await;
    let id = site.start_ready("careful").await;
    site.publish("in/a", "awaits ever").await;
    assert_eq!(site.observed(1).await, "dead/in/a awaits ever\n");
    site.logs(&id, "error: the module failed to handle a message from \"in/a\": it took longer than 1 s", 1)
        .await;
}

#[ignore = "needs Debian's mosquitto; .ci/run runs it"]
#[tokio::test]
async fn a_stop_finishes_the_call_in_progress_and_a_replica_leaves_its_share_to_the_others() {
    let mut site = Site::subscribing(Handler::Sdk).await;
    let id = site.start_ready("pod").await;
    site.publish("in/a", "awaits go").await;
    site.logs(&id, "called in/a", 1).await;
    tokio::join!(biased; site.stop(&id, TEST_TIMEOUT), async { site.write("config/go", "") });
    assert_eq!(site.lines(&id, "handled").await.len(), 1);
    let id = site.start_ready("pod").await;
    site.publish("in/a", "next").await;
    site.logs(&id, "handled", 1).await;
    assert_eq!(site.lines(&id, "called").await, ["called in/a next"]);

    site.set("SAMPAN_MQTT_GROUP", "all");
    site.own("Deployment", "app");
    let replicas =
        [site.start_ready("app-bcdfghjklm-bbbbb").await, site.start_ready("app-bcdfghjklm-ccccc").await];
    site.client("mosquitto_pub", &["-t", "in/a", "-m", "shared", "--repeat", "10"]).await;
    for replica in &replicas {
        site.logs(replica, "handled in/a shared", 5).await;
    }
    site.delete(&replicas[0], Succession::ThisNode, TEST_TIMEOUT).await;
    site.client("mosquitto_pub", &["-t", "in/a", "-m", "rest", "--repeat", "10"]).await;
    site.logs(&replicas[1], "handled in/a rest", 10).await;
    assert_eq!(site.lines(&replicas[1], "handled in/a shared").await.len(), 5);
}

#[ignore = "needs Debian's mosquitto; .ci/run runs it"]
#[tokio::test]
async fn handlers_publish_and_exchange_requests_and_replies() {
    let mut site = Site::subscribing(Handler::Sdk).await;
    site.observe("out/#").await;
    let id = site.start_ready("pod").await;
    site.publish("in/a", "publish out/v1.0").await;
    assert_eq!(site.observed(1).await, "out/v1.0 published\n");
    let request = ["-t", "in/a", "-e", "back", "-m", "echo pong", "-D", "publish", "correlation-data", "abc"];
    assert_eq!(
        site.client("mosquitto_rr", &[&request[..], &["-F", "%p %D"]].concat()).await.trim(),
        "pong abc"
    );
    site.publish("in/a", "ask in/a 50000").await;
    site.logs(&id, "reply Ok(Ok(\"hello\"))", 1).await;
    site.publish("in/a", "ask nobody 50").await;
    site.logs(&id, "reply Err(\"no reply", 1).await;

    let mut site = Site::subscribing(Handler::WasmcloudV3).await;
    let id = site.start_ready("pod").await;
    site.publish("in/a", "streamed").await;
    site.logs(&id, "reply on in.a: STREAMED", 1).await;
    site.publish("in/a", "reject").await;
    site.warning("MessageDiscarded").await;
}

#[ignore = "needs Debian's mosquitto; .ci/run runs it"]
#[tokio::test]
async fn a_spin_application_has_triggers_and_publishes_only_to_its_allowed_hosts() {
    let mut address = String::new();
    let mut site = Site::with(Handler::Spin, |broker| {
        address = broker;
        let application = Application {
            components: vec!["only".into()],
            schedules: vec![Schedule { component: 0, expression: "* * * * * *".into() }],
            subscriptions: vec![Subscription {
                component: 0,
                topic: "{{ prefix }}/+".into(),
                qos: "1".into(),
            }],
            broker: Some(application::Broker { address: address.clone(), ..Default::default() }),
            ..Default::default()
        };
        let permissions = Permissions { allowed_outbound_hosts: vec![address.clone()], ..Default::default() };
        ImageConfig {
            application: Some(Box::new(application)),
            permissions: Some(permissions),
            ..Default::default()
        }
    });
    site.set("SPIN_VARIABLE_PREFIX", "in");
    site.start_broker("allow_anonymous true").await;
    site.observe("out").await;
    let id = site.start_ready("pod").await;
    site.publish("in/allowed", &format!("{address}?client_id=guest")).await;
    site.logs(&id, "spin in/allowed: Ok(()) Ok(())", 1).await;
    assert_eq!(site.observed(2).await, "out 1\nout 2\n");
    site.publish("in/denied", &address.replace(HOST, "pod")).await;
    site.logs(&id, "spin in/denied", 1).await;
    assert_eq!(site.lines(&id, "spin in/denied").await[0].matches("allowed_outbound_hosts").count(), 2);
    site.logs(&id, "cron ", 1).await;
}

#[ignore = "needs Debian's mosquitto; .ci/run runs it"]
#[tokio::test]
async fn a_container_is_ready_while_it_is_subscribed_and_events_say_why_it_is_not() {
    let mut site = Site::new(Handler::Sdk);
    let CertifiedKey { cert, signing_key } = generate_simple_self_signed([HOST.to_owned()]).unwrap();
    site.write("config/ca.crt", cert.pem());
    site.write("broker.key", signing_key.serialize_pem());
    site.write("passwords", "me:right\n");
    assert!(
        Command::new("mosquitto_passwd")
            .arg("-U")
            .arg(site.node.path("passwords"))
            .status()
            .await
            .unwrap()
            .success()
    );
    let secured = "certfile config/ca.crt\nkeyfile broker.key\npassword_file passwords";
    site.set("SAMPAN_MQTT_BROKER", &format!("mqtts://me:wrong@{HOST}:{}", site.port));
    site.set("SAMPAN_MQTT_SUBJECTS", "in.*");
    let id = site.start("absent").await;
    let message = site.warning("BrokerUnreachable").await;
    assert!(message.contains("the connection was refused") && !message.contains("wrong"), "{message}");
    assert!(site.node.runtime.declares_unready(&id));
    site.start_broker(secured).await;
    site.logs(&id, "error: TLS with the MQTT broker", 1).await;
    site.stop(&id, TEST_TIMEOUT).await;

    site.set("SSL_CERT_FILE", "/etc/config/ca.crt");
    let id = site.start("refused").await;
    assert!(site.warning("BrokerRefused").await.contains("check the user name, the password"));
    site.stop(&id, TEST_TIMEOUT).await;

    site.set("SSL_CERT_FILE", "");
    site.set("SAMPAN_MQTT_TLS_DIR", "/etc/config");
    site.set("SAMPAN_MQTT_PASSWORD", "right");
    let id = site.start_ready("welcome").await;
    site.stop_broker().await;
    until("the container is not ready", async || site.node.runtime.declares_unready(&id)).await;
    site.start_broker(secured).await;
    site.ready(&id).await;
    let login = ["--cafile", "config/ca.crt", "--insecure", "-u", "me", "-P", "right"];
    site.client("mosquitto_pub", &[&login[..], &["-t", "in/a", "-m", "again"]].concat()).await;
    site.logs(&id, "handled in/a again", 1).await;
}

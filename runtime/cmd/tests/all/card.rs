//! Each file of a working server and agent meets each fault of a failing card. Either the machine then works with all its
//! data and is healthy, or it names the file and is not healthy.
//!
//! `CARD_FILES=TEXT` limits a run to the files whose paths contain that text.

use std::ffi::OsString;
use std::fs::Permissions;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{ConfigMap, Node, Pod, Secret};
use kube::api::{Api, ListParams, LogParams, Patch, PatchParams};
use sampan_util::kept::table;
use serde_json::json;
use tempfile::TempDir;

use crate::agents::{create, joining, node_ready, ready, words_and_keys};
use crate::cluster::{TEST_TIMEOUT, client_of, is_ready};
use crate::damage::files;
use crate::machine::{Machine, path, write};
use crate::preload;
use crate::releases::{App, Site, Vendor};
use crate::unattended::gateway;

const MAPS: usize = 20;
const LIMITS: &str = "limit=1000";
/// The gate tries one of so many cases. The number is no multiple of the number of faults.
const SAMPLE: usize = 23;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    FlippedBit,
    Zeros,
    Truncation,
    ReadError,
    FailedWrite,
    FailedSync,
}

impl Fault {
    const ALL: [Self; 6] = [
        Self::FlippedBit,
        Self::Zeros,
        Self::Truncation,
        Self::ReadError,
        Self::FailedWrite,
        Self::FailedSync,
    ];

    /// Damages a file, or returns the variable with which `failing_card.c` does.
    fn apply(self, file: &Path, scratch: &Path) -> Option<(&'static str, OsString)> {
        let mut content = std::fs::read(file).unwrap();
        // Files of a fixed size end in zeros that mean nothing.
        let middle = content.iter().rposition(|byte| *byte != 0).unwrap_or(0) / 2;
        match self {
            Self::FlippedBit => content.iter_mut().skip(middle).take(1).for_each(|byte| *byte ^= 1),
            Self::Zeros => content.fill(0),
            Self::Truncation => content.truncate(middle),
            Self::ReadError => {
                // The link keeps any other file from getting this inode.
                let link = scratch.join("unreadable");
                drop(std::fs::remove_file(&link));
                std::fs::hard_link(file, &link).unwrap();
                return Some(("UNREADABLE", link.into()));
            }
            Self::FailedWrite => return Some(("FAILED_WRITE", file.into())),
            Self::FailedSync => return Some(("FAILED_SYNC", file.into())),
        }
        let permissions = file.metadata().unwrap().permissions();
        std::fs::remove_file(file).unwrap();
        std::fs::write(file, content).unwrap();
        std::fs::set_permissions(file, permissions).unwrap();
        None
    }

    /// Whether this fault may cost the content of a file: it has no second copy, and cannot be made or corrected.
    fn may_lose(self, file: &Path) -> bool {
        let is_json = file.extension().is_some_and(|extension| extension == "json" || extension == "copy");
        let is_image =
            !is_json && ["images/blobs", "images/volumes"].iter().any(|place| file.starts_with(place));
        let is_log = file.extension().is_some_and(|extension| extension == "wal") && self != Self::FlippedBit;
        let is_unique =
            is_image || is_log || file.starts_with("db/state.redb") || file.starts_with("runtime/bundles");
        is_unique && !self.passes()
    }

    fn passes(self) -> bool {
        matches!(self, Self::FailedWrite | Self::FailedSync)
    }
}

/// A machine with a copy of its directory from when it worked.
struct Subject {
    machine: Machine,
    /// The name of its node and of its pod.
    name: String,
    /// A client of the server, with the certificates of its first start.
    client: kube::Client,
    scratch: TempDir,
    library: PathBuf,
}

/// Makes `to` a copy of `from`, with its permissions and links, and without its sockets.
fn copy_directory(from: &Path, to: &Path) {
    remove_directory(to);
    std::fs::create_dir(to).unwrap();
    for entry in from.read_dir().unwrap().map(Result::unwrap) {
        let (kind, copy) = (entry.file_type().unwrap(), to.join(entry.file_name()));
        if kind.is_dir() {
            copy_directory(&entry.path(), &copy);
        } else if kind.is_symlink() {
            symlink(entry.path().read_link().unwrap(), copy).unwrap();
        } else if kind.is_file() {
            std::fs::copy(entry.path(), copy).unwrap();
        }
    }
    std::fs::set_permissions(to, from.metadata().unwrap().permissions()).unwrap();
}

/// Removes a directory if it exists, also with read-only ones in it.
fn remove_directory(path: &Path) {
    if !path.exists() {
        return;
    }
    std::fs::set_permissions(path, Permissions::from_mode(0o700)).unwrap();
    for entry in path.read_dir().unwrap().map(Result::unwrap) {
        if entry.file_type().unwrap().is_dir() {
            remove_directory(&entry.path());
        } else {
            std::fs::remove_file(entry.path()).unwrap();
        }
    }
    std::fs::remove_dir(path).unwrap();
}

impl Subject {
    /// Runs a pod on the machine that needs imported images, a secret and a config map, and then cuts the power.
    async fn new(mut machine: Machine, client: kube::Client) -> Self {
        let scratch = tempfile::tempdir().unwrap();
        let name = machine.name.clone();
        std::fs::write(scratch.path().join("limits"), format!("{LIMITS}\n")).unwrap();
        let file = path(scratch.path(), "limits");
        machine.ok(&["image", "import", "--volume", &format!("own/limits:{name}"), &file]);
        let module = concat!(env!("CARGO_MANIFEST_DIR"), "/../../modules/dist/hello.wasm");
        machine.ok(&["image", "import", &format!("own/hello:{name}"), module]);
        let pod = json!({"metadata": {"name": name}, "spec": {
            "nodeName": name,
            "terminationGracePeriodSeconds": 0,
            "volumes": [
                {"name": "limits", "image": {"reference": format!("own/limits:{name}"), "pullPolicy": "Never"}},
                {"name": "keys", "secret": {"secretName": "keys"}},
            ],
            "initContainers": [{"name": "first", "image": format!("own/hello:{name}"), "imagePullPolicy": "Never"}],
            "containers": [{
                "name": "c", "image": "sampan/toolbox",
                "command": ["sh", "-c", "cat /limits/limits /keys/password; echo; sleep 100000"],
                "volumeMounts": [{"name": "limits", "mountPath": "/limits"}, {"name": "keys", "mountPath": "/keys"}],
            }],
        }});
        create(&client, &machine, pod).await;
        ready(&client, &machine, &name).await;
        machine.ok(&["health", "--wait"]);
        machine.kill();
        copy_directory(&machine.data_dir(), &scratch.path().join("data"));
        let library = preload::library(scratch.path(), "failing_card");
        Self { machine, name, client, scratch, library }
    }

    fn reset(&mut self) {
        self.machine.kill();
        self.machine.set_environment(Vec::new());
        copy_directory(&self.scratch.path().join("data"), &self.machine.data_dir());
    }

    /// The files to damage. The code of the small imported modules stands for that of the built-in ones.
    fn files(&self) -> Vec<PathBuf> {
        let directory = self.machine.data_dir();
        let mut found: Vec<_> =
            files(&directory).iter().map(|file| file.strip_prefix(&directory).unwrap().to_owned()).collect();
        found.sort();

        let is_imported =
            |code: &Path| directory.join("images/blobs/sha256").join(code.file_name().unwrap()).exists();
        found.retain(|file| !file.starts_with("images/compiled/code") || is_imported(file.parent().unwrap()));
        found
    }

    /// Runs one case; the error says how the machine has broken the rule.
    async fn survives(&mut self, file: &Path, fault: Fault) -> Result<(), String> {
        self.reset();
        let damaged = self.machine.data_dir().join(file);
        if let Some(variable) = fault.apply(&damaged, self.scratch.path()) {
            self.machine.set_environment(vec![("LD_PRELOAD", self.library.clone().into()), variable]);
        }
        let earlier = self.machine.errors().len();
        self.machine.spawn_again();
        if fault.passes() {
            self.machine.set_environment(Vec::new());
        }
        let may_be_lost = fault.may_lose(file);
        let outcome = self.judge(&damaged, may_be_lost).await;
        outcome.map_err(|why| format!("{why}\n{}", &self.machine.errors()[earlier..]))
    }

    async fn judge(&mut self, damaged: &Path, may_be_lost: bool) -> Result<(), String> {
        // An image volume is named by its directory.
        let is_volume = |path: &&Path| path.parent().is_some_and(|parent| parent.ends_with("images/volumes"));
        let named = damaged.ancestors().find(is_volume).unwrap_or(damaged);
        let is_named = |text: &str| may_be_lost && text.contains(named.to_str().unwrap());
        let deadline = Instant::now() + TEST_TIMEOUT;
        let mut has_restarted = false;
        loop {
            tokio::time::sleep(Duration::from_millis(100)).await;
            if self.machine.has_ended() {
                let error = self.machine.ended();
                if has_restarted {
                    let health = self.machine.run(&["health"]);
                    let is_agreed =
                        !health.status.success() && is_named(&String::from_utf8_lossy(&health.stdout));
                    return (is_named(&error) && is_agreed)
                        .then_some(())
                        .ok_or(format!("it ends; {health:?}"));
                }
                // A service manager starts it again.
                has_restarted = true;
                self.machine.spawn_again();
                continue;
            }
            let health = self.machine.run(&["health"]);
            let said = String::from_utf8_lossy(&health.stdout);
            let waiting_for = if health.status.success() {
                // Healthy must be true at once; only the server's view of the pod may lag.
                self.has_all_data().await?;
                match self.pod_has_its_files().await {
                    Some(outcome) => return outcome,
                    None => "the pod's log",
                }
            } else if is_named(&said) && said.contains("could not be repaired") {
                if self.condition().await.is_some_and(|message| is_named(&message)) {
                    return self.pod_has_its_files().await.unwrap_or(Ok(()));
                }
                "the node's condition"
            } else {
                &said
            };
            if Instant::now() > deadline {
                return Err(format!("the time is up: {waiting_for}"));
            }
        }
    }

    async fn has_all_data(&self) -> Result<(), String> {
        let failed = |error: kube::Error| format!("it is healthy, but: {error}");
        let maps = Api::<ConfigMap>::default_namespaced(self.client.clone());
        let listed = maps.list(&ListParams::default()).await.map_err(failed)?;
        let is_right =
            |map: &&ConfigMap| map.data.as_ref().and_then(|data| data.get("k")) == map.metadata.name.as_ref();
        let count = listed.iter().filter(is_right).count();
        if count != MAPS {
            return Err(format!("it is healthy with {count} of {MAPS} config maps"));
        }
        Api::<Secret>::default_namespaced(self.client.clone()).get("keys").await.map_err(failed)?;
        // The write goes through the kubeconfig as it is now.
        let client = match self.machine.kubeconfig().exists() {
            true => client_of(&self.machine.kubeconfig()).await.map_err(|error| error.to_string())?,
            false => self.client.clone(),
        };
        let change = Patch::Merge(json!({"data": {"at": format!("{:?}", Instant::now())}}));
        let maps = Api::<ConfigMap>::default_namespaced(client);
        maps.patch("words", &PatchParams::default(), &change).await.map(drop).map_err(failed)
    }

    /// Whether the running container has read the right bytes; `None` until it has written its log.
    async fn pod_has_its_files(&self) -> Option<Result<(), String>> {
        let pods = Api::<Pod>::default_namespaced(self.client.clone());
        pods.get(&self.name).await.ok().filter(is_ready)?;
        let log = pods.logs(&self.name, &LogParams::default()).await.ok()?;
        if log == format!("{LIMITS}\ncorrect-horse-battery\n") {
            return Some(Ok(()));
        }
        (log.lines().count() >= 2).then(|| Err(format!("the pod has read {log:?}")))
    }

    async fn condition(&self) -> Option<String> {
        let node = Api::<Node>::all(self.client.clone()).get(&self.name).await.ok()?;
        let mut conditions = node.status?.conditions?.into_iter();
        conditions.find(|condition| condition.type_ == "DataDamaged" && condition.status == "True")?.message
    }

    /// Runs every `stride`th case; returns those that fail.
    async fn failures(&mut self, stride: usize) -> Vec<String> {
        let wanted = std::env::var("CARD_FILES").unwrap_or_default();
        let mut files = self.files();
        let mut failures = Vec::new();
        for file in files.iter().filter(|file| table::find(file).is_none() && !table::is_unchecked(file)) {
            failures.push(format!("{} is not in the table of kept files", file.display()));
        }
        files.retain(|file| file.to_string_lossy().contains(&wanted));
        // Without this key all images are compiled again, which takes a debug build too long for the sample.
        files.retain(|file| stride == 1 || !file.ends_with("images/compiled/key"));
        let cases = files.iter().flat_map(|file| Fault::ALL.map(|fault| (file, fault)));
        for (file, fault) in cases.step_by(stride) {
            let case = format!("{} of {} with {fault:?}", file.display(), self.name);

            if let Err(why) = self.survives(file, fault).await {
                failures.push(format!("{case}: {why}"));
            }
        }
        failures
    }
}

async fn filled_server() -> (Machine, kube::Client) {
    let mut server = gateway(&[]);
    server.start().await;
    let client = server.client().await;
    words_and_keys(&client).await;
    for number in 0..MAPS {
        write(&server, &format!("map-{number}")).await;
    }
    (server, client)
}

async fn damage_a_server(stride: usize) {
    let (server, client) = filled_server().await;
    let vendor = Vendor::new();
    Site(client.clone()).configure(json!({"minReady": "0s"})).await;
    assert_eq!(vendor.apply(&vendor.make("1", App::Works), &server.data_dir(), &["--wait"]), None);
    let failures = Subject::new(server, client).await.failures(stride).await;
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "starts an agent some hundred times: .ci/deep card"]
async fn an_agent_heals_or_says_so_in_all_cases() {
    let (server, client) = filled_server().await;
    let mut agent = joining("edge", &server);
    agent.spawn();
    node_ready(&client, &agent, "True").await;
    let failures = Subject::new(agent, client).await.failures(1).await;
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn a_server_heals_or_says_so_in_a_sample_of_cases() {
    damage_a_server(SAMPLE).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "starts a server some hundred times: .ci/deep card"]
async fn a_server_heals_or_says_so_in_all_cases() {
    damage_a_server(1).await;
}

//! One random story of a site, played twice: with its link up, and with the link cut and flapping as soon as each wish has
//! arrived. The site's clients must see the same, and the server must end in the same state.
//!
//! The story follows from a seed; time is simulated. `SIM_SEEDS=100` runs so many seeds, `SIM_SEED=n` replays one. Odd
//! seeds have two machines.
//!
//! The API server, the controllers, the mirror and the stand-in are the real ones. `.ci/deep offline` makes the same
//! comparison with processes.

mod clock;
mod machine;
mod site;
mod uplink;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use sampan_apiserver::{PodDeleter as _, PodDeletion};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, sleep_until};

use self::site::{NAMESPACE, Site};
use crate::mirror::EventState;
use crate::stand_in::ObjectName;

/// How many seeds are run by default.
const SEEDS: u64 = 2;
/// The time for one episode, in seconds. The CronJob runs at the beginning of each.
const EPISODE: u64 = 240;
/// The applications that run all the time.
const APPS: [&str; 4] = ["till", "page", "db", "agent"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Episode {
    /// An application's probes fail, or recover.
    Probes(&'static str),
    Eviction(&'static str),
    DeletionOnTheSpot(&'static str),
    Update(&'static str),
    /// An update that never gets ready, and goes back.
    BadRelease(&'static str),
    /// A Job whose pods fail so often. It allows two failures.
    Job(u32),
    PowerCut,
}

/// One of each kind of episode, in a random order.
fn story(seed: u64, machines: usize) -> Vec<Episode> {
    let mut random = SmallRng::seed_from_u64(seed);
    let mut any = |apps: &[&'static str]| apps[random.random_range(0..apps.len())];
    // A StatefulSet or a DaemonSet that spans several nodes is updated only as far as a server has admitted.
    let updated = if machines == 1 { &APPS[..] } else { &APPS[..2] };
    let mut episodes = vec![
        Episode::Probes("page"),
        Episode::Eviction(any(&APPS)),
        Episode::DeletionOnTheSpot(any(&APPS)),
        Episode::Update(any(updated)),
        Episode::BadRelease(any(&APPS[..2])),
        Episode::Job(random.random_range(1..4)),
        Episode::PowerCut,
    ];
    episodes.shuffle(&mut random);
    episodes
}

fn template(app: &str, image: &str, restart: &str) -> Value {
    let spec = json!({"restartPolicy": restart, "containers": [{"name": "c", "image": image}]});
    json!({"metadata": {"labels": {"app": app}}, "spec": spec})
}

fn workload(app: &str, image: &str) -> Value {
    let mut spec =
        json!({"selector": {"matchLabels": {"app": app}}, "template": template(app, image, "Always")});
    let (kind, field, value) = match app {
        "till" => ("Deployment", "strategy", json!({"type": "Recreate"})),
        "page" => ("Deployment", "replicas", json!(2)),
        "db" => ("StatefulSet", "replicas", json!(2)),
        _ => ("DaemonSet", "minReadySeconds", json!(0)),
    };
    spec[field] = value;
    json!({"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": app}, "spec": spec})
}

/// One play of a story.
struct Play {
    site: Site,
    /// The link's faults; `None` in the play in which it stays up.
    faults: Option<SmallRng>,
    /// The image that each application should run.
    images: BTreeMap<&'static str, String>,
    /// The application from whose bad version the machines have gone back, until the server has followed.
    gone_back: Option<&'static str>,
}

/// What must be the same in both plays.
#[derive(Debug, PartialEq)]
struct Outcome {
    /// What the clients have seen in each episode.
    served: Vec<BTreeSet<String>>,
    /// How many pods each run of the CronJob, by its episode, and the Job have started.
    runs: BTreeMap<String, usize>,
    server: BTreeSet<String>,
}

impl Play {
    fn cut(&self) {
        self.site.set_link(self.faults.is_none());
    }

    /// The pods that have started, apart from those of the CronJob and of the rolling update. The server may go on with
    /// that by one pod, while it has heard from only one of two machines.
    fn starts(&self) -> Vec<String> {
        let counts = |name: &&String| !name.starts_with("close-") && !name.starts_with("page-");
        self.site.world.lock().starts.iter().filter(counts).cloned().collect()
    }

    /// The names of the applications' running pods.
    fn running(&self) -> BTreeSet<String> {
        let world = self.site.world.lock();
        let lasting = world.containers.values().filter(|one| APPS.contains(&one.app.as_str()));
        lasting.map(|one| one.pod.clone()).collect()
    }

    /// Restores the link until the server has taken over. That must not start or replace any pod.
    async fn reconnect(&mut self) {
        let (before, running) = (self.starts(), self.running());
        self.site.set_link(true);
        sleep(Duration::from_secs(5)).await;
        if let Some(app) = self.gone_back.take() {
            self.follow_rollback(app).await;
        }
        sleep(Duration::from_secs(40)).await;
        assert_eq!(self.starts(), before, "a reconnection has started pods");
        assert!(self.running().is_subset(&running), "a reconnection has replaced pods");
    }

    /// Does what the leader does in a rollback.
    async fn follow_rollback(&self, app: &str) {
        self.site.apply(workload(app, &self.images[app])).await;
        sleep(Duration::from_secs(1)).await;
        self.site.machines.values().for_each(|machine| machine.stand_in.checkpoint("shop").remove());
    }

    /// Makes a wish, and cuts the link when the site has begun to fulfil it.
    async fn wish(&self, app: &str, object: Value) {
        let running = || -> Vec<String> {
            let world = self.site.world.lock();
            world.containers.iter().filter(|(_, one)| one.app == app).map(|(uid, _)| uid.clone()).collect()
        };
        let before = running();
        self.site.apply(object).await;
        let deadline = Instant::now() + Duration::from_secs(20);
        while running() == before || !self.site.has_all_delegations().await {
            assert!(Instant::now() < deadline, "the wish for {app} does not arrive");
            sleep(Duration::from_millis(200)).await;
        }
        self.cut();
    }

    fn some_pod(&self, app: &str) -> (String, machine::Container) {
        let world = self.site.world.lock();
        let pods = world.containers.iter().filter(|(_, container)| container.app == app);
        pods.min_by_key(|(_, container)| &container.pod).map(|(uid, one)| (uid.clone(), one.clone())).unwrap()
    }

    async fn act(&mut self, number: usize, episode: Episode) {
        clock::note(&format!("{episode:?}"));
        if !matches!(episode, Episode::Update(_) | Episode::BadRelease(_) | Episode::Job(_)) {
            self.cut();
        }
        match episode {
            Episode::Probes(app) => {
                self.site.world.lock().unready.insert(app.into());
            }
            Episode::Eviction(app) => {
                let (uid, _) = self.some_pod(app);
                self.site.world.lock().evictions.insert(uid);
            }
            Episode::DeletionOnTheSpot(app) => {
                let (_, container) = self.some_pod(app);
                let name = &container.pod;
                let deletion = PodDeletion {
                    namespace: NAMESPACE,
                    name,
                    uid: None,
                    grace_seconds: None,
                    is_dry_run: false,
                };
                self.site.machines[&container.node].stand_in.delete(deletion).await.unwrap();
            }
            Episode::Update(app) => {
                self.images.insert(app, format!("v{}", number + 2));
                self.wish(app, workload(app, &self.images[app])).await;
            }
            Episode::BadRelease(app) => {
                let objects = [ObjectName { kind: "Deployment".into(), name: app.into() }];
                for machine in self.site.machines.values() {
                    machine.stand_in.checkpoint("shop").take(NAMESPACE, &objects);
                }
                self.wish(app, workload(app, "broken")).await;
                sleep(Duration::from_secs(30)).await;
                if self.faults.is_none() {
                    return self.follow_rollback(app).await;
                }
                for machine in self.site.machines.values() {
                    machine.stand_in.checkpoint("shop").go_back(NAMESPACE, &objects).await;
                }
                self.gone_back = Some(app);
            }
            Episode::Job(failures) => {
                self.site.world.lock().failures.insert("import".into(), failures);
                let spec = json!({"backoffLimit": 2, "template": template("import", "v1", "Never")});
                let job = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "import"}, "spec": spec});
                self.wish("import", job).await;
            }
            Episode::PowerCut => {
                self.site.boot("gateway-1");
            }
        }
    }

    /// Lets the link come back for moments.
    async fn flap(&mut self) {
        let Some(random) = &mut self.faults else { return };
        for _ in 0..random.random_range(0..4) {
            sleep(Duration::from_millis(random.random_range(500..15_000))).await;
            self.site.set_link(true);
            sleep(Duration::from_millis(random.random_range(100..2500))).await;
            self.site.set_link(false);
        }
    }

    /// The server's state without names and times.
    async fn server(&self) -> BTreeSet<String> {
        let (mut state, mut running) = (BTreeSet::new(), BTreeMap::<String, usize>::new());
        for pod in self.site.list("v1", "Pod").await {
            let (app, image) = (&pod["metadata"]["labels"]["app"], &pod["spec"]["containers"][0]["image"]);
            assert_eq!(pod["metadata"]["deletionTimestamp"], Value::Null, "{pod}");
            if !matches!(pod["status"]["phase"].as_str(), Some("Failed")) {
                *running.entry(format!("{app} {image} {}", pod["status"]["phase"])).or_default() += 1;
            }
        }
        state.extend(running.iter().map(|(pods, count)| format!("{count} pods {pods}")));
        for kind in ["Deployment", "StatefulSet", "DaemonSet"] {
            for object in self.site.list("apps/v1", kind).await {
                let is_ready = sampan_readiness::readiness(&object, &[]).is_ready();
                state.insert(format!("{kind} {} is ready: {is_ready}", object["metadata"]["name"]));
            }
        }
        for job in self.site.list("batch/v1", "Job").await {
            let (name, status) = (run_name(job["metadata"]["name"].as_str().unwrap()), &job["status"]);
            let end =
                &status["conditions"].as_array().and_then(|all| all.last()).unwrap_or(&Value::Null)["type"];
            state.insert(format!(
                "Job {name}: {end}, {} succeeded, {} failed",
                status["succeeded"], status["failed"]
            ));
        }
        state
    }
}

/// A Job's name with the minute of the day in place of the date.
fn run_name(job: &str) -> String {
    let minutes = job.strip_prefix("close-").map(|minutes| minutes.parse::<u64>().unwrap() % 1440);
    minutes.map_or_else(|| job.to_owned(), |minute| format!("close at minute {minute}"))
}

async fn play(episodes: &[Episode], machines: usize, faults: Option<SmallRng>) -> Outcome {
    let midnight = clock::start();
    let at = |episode: usize, second: u64| midnight + Duration::from_secs(episode as u64 * EPISODE + second);
    let site = Site::start(machines).await;
    sleep(Duration::from_secs(5)).await;
    for app in APPS {
        site.apply(workload(app, "v1")).await;
    }
    let job = json!({"spec": {"template": template("close", "v1", "Never")}});
    let spec = json!({"schedule": format!("*/{} * * * *", EPISODE / 60), "jobTemplate": job});
    site.apply(
        json!({"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": "close"}, "spec": spec}),
    )
    .await;
    let mut play =
        Play { site, faults, images: APPS.map(|app| (app, "v1".to_owned())).into(), gone_back: None };
    let mut served = Vec::new();
    for (number, episode) in episodes.iter().enumerate() {
        sleep_until(at(number, 30)).await;
        let is_wish = matches!(episode, Episode::Update(_) | Episode::BadRelease(_) | Episode::Job(_));
        if is_wish || play.faults.as_mut().is_some_and(|random| random.random_bool(0.4)) {
            play.reconnect().await;
        }
        sleep_until(at(number, 80)).await;
        play.act(number, *episode).await;
        play.flap().await;
        sleep_until(at(number, 220)).await;
        served.push(play.site.served());
        play.site.world.lock().unready.clear();
        // The link also flaps around the CronJob's time.
        sleep_until(at(number, 230)).await;
        tokio::select! {
            () = play.flap() => {}
            () = sleep_until(at(number + 1, 15)) => play.cut(),
        }
    }
    sleep_until(at(episodes.len(), 40)).await;
    play.reconnect().await;
    let mut runs = BTreeMap::new();
    for name in
        play.site.world.lock().starts.iter().filter(|name| name.starts_with("close-") || *name == "import")
    {
        *runs.entry(run_name(name)).or_default() += 1;
    }
    Outcome { served, runs, server: play.server().await }
}

fn simulate(episodes: &[Episode], machines: usize, faults: Option<SmallRng>) -> Outcome {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    runtime.block_on(play(episodes, machines, faults))
}

#[test]
fn what_a_sites_clients_see_does_not_depend_on_its_link() {
    compare_linked_and_cut(1);
}

#[test]
fn what_a_sites_clients_see_does_not_depend_on_its_link_with_two_machines() {
    compare_linked_and_cut(2);
}

/// Plays the even seeds on one machine, or the odd ones on two.
fn compare_linked_and_cut(machines: usize) {
    let number = |name: &str| std::env::var(name).ok()?.parse::<u64>().ok();
    let seeds = match number("SIM_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("SIM_SEEDS").unwrap_or(SEEDS),
    };
    for seed in seeds.filter(|seed| seed % 2 + 1 == machines as u64) {
        let episodes = story(seed, machines);
        println!("SIM_SEED={seed}: {episodes:?}");
        let linked = simulate(&episodes, machines, None);
        assert_eq!(linked.runs.len(), episodes.len() + 1, "{linked:#?}");
        assert!(linked.served.iter().all(|served| served.len() >= APPS.len()), "{linked:#?}");
        let cut = simulate(&episodes, machines, Some(SmallRng::seed_from_u64(seed)));
        assert_eq!(cut.served, linked.served);
        assert_eq!(cut.runs, linked.runs);
        assert_eq!(cut.server, linked.server);
    }
}

#[tokio::test(start_paused = true)]
async fn a_site_gets_new_pods_before_it_has_sent_the_events_of_an_outage() {
    // At one round trip each, they take a minute.
    const EVENTS: usize = 200;
    clock::start();
    let site = Site::start(1).await;
    sleep(Duration::from_secs(5)).await;
    site.apply(workload("page", "v1")).await;
    sleep(Duration::from_secs(30)).await;

    // The node replaces a pod alone, so that it has something to hand back.
    site.set_link(false);
    let evicted = site.world.lock().containers.keys().next().unwrap().clone();
    site.world.lock().evictions.insert(evicted);
    sleep(Duration::from_secs(60)).await;
    let mirror = &site.machines["gateway-1"].mirror;
    assert_eq!(mirror.withheld().len(), 1);
    for number in 0..EVENTS {
        let metadata = json!({"namespace": NAMESPACE, "name": format!("page.{number}")});
        let pod = json!({"kind": "Pod", "namespace": NAMESPACE, "name": "page"});
        let event = json!({"metadata": metadata, "involvedObject": pod, "reason": "Test"});
        mirror.put_event(event, EventState::Unsent);
    }

    site.set_link(true);
    let mut scaled = workload("page", "v1");
    scaled["spec"]["replicas"] = json!(3);
    site.apply(scaled).await;
    sleep(Duration::from_secs(15)).await;
    assert!(mirror.withheld().is_empty());
    assert_eq!(site.world.lock().containers.len(), 3);
    assert!(mirror.next_unsent_event().is_some());

    // The events of new pods come faster than the old ones leave.
    for number in 0..EVENTS {
        let metadata = json!({"namespace": NAMESPACE, "name": format!("new.{number}")});
        mirror.put_event(json!({"metadata": metadata}), EventState::Sent);
    }
    sleep(Duration::from_secs(90)).await;
    let events = site.list("v1", "Event").await;
    assert_eq!(events.iter().filter(|event| event["reason"] == "Test").count(), EVENTS);
}

#[tokio::test(start_paused = true)]
async fn a_list_that_may_hide_pods_does_not_let_the_kubelet_remove_their_records() {
    clock::start();
    let mut site = Site::start(1).await;
    sleep(Duration::from_secs(5)).await;
    site.apply(workload("page", "v1")).await;
    sleep(Duration::from_secs(30)).await;
    site.set_link(false);
    site.boot("gateway-1");
    sleep(Duration::from_secs(30)).await;
    let evicted = site.world.lock().containers.keys().next().unwrap().clone();
    site.world.lock().evictions.insert(evicted);
    sleep(Duration::from_secs(60)).await;
    let machine = &site.machines["gateway-1"];
    assert_eq!(machine.mirror.withheld().len(), 1);

    site.set_link(true);
    for _ in 0..3000 {
        sleep(Duration::from_millis(10)).await;
        assert!(!machine.link.borrow().has_listed_pods || machine.mirror.withheld().is_empty());
    }
    assert!(machine.link.borrow().has_listed_pods);
}

#[tokio::test(start_paused = true)]
async fn a_node_finds_the_named_target_port_of_a_service_in_its_workloads() {
    use sampan_readiness::service::{PortCheck, examine};

    clock::start();
    let site = Site::start(1).await;
    sleep(Duration::from_secs(5)).await;
    let mut page = workload("page", "v1");
    page["spec"]["replicas"] = json!(1);
    page["spec"]["template"]["spec"]["containers"][0]["ports"] =
        json!([{"name": "http", "containerPort": 8080}]);
    site.apply(page).await;
    sleep(Duration::from_secs(30)).await;

    let mut pods = site.machines["gateway-1"].stand_in.workloads(NAMESPACE).remove(0).pods;
    // The simulated kubelet gives its pods no addresses.
    pods[0]["status"]["podIP"] = json!("10.42.0.2");
    let service = json!({"spec": {"selector": {"app": "page"}}});
    let found = examine(&service, &json!({"port": 80, "targetPort": "http"}), &pods, &[], &[]);
    assert_eq!(found, PortCheck::Probe(vec!["10.42.0.2:8080".parse().unwrap()]));
}

#[tokio::test(start_paused = true)]
async fn the_pods_of_a_paused_deployment_do_not_count_as_updated() {
    clock::start();
    let site = Site::start(1).await;
    sleep(Duration::from_secs(5)).await;
    for (version, is_paused, updated) in [("v1", false, 1), ("v2", true, 0), ("v2", false, 1)] {
        let mut page = workload("page", version);
        page["spec"]["replicas"] = json!(1);
        page["spec"]["paused"] = json!(is_paused);
        site.apply(page).await;
        sleep(Duration::from_secs(60)).await;

        let state = site.machines["gateway-1"].stand_in.workloads(NAMESPACE).remove(0);
        assert_eq!((state.pods.len(), state.updated_pods.len()), (1, updated), "{version} {is_paused}");
    }
}

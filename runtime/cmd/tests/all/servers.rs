//! Several servers with one database: joining, the loss of a leader, members, mistakes.

use crate::machine::{Machine, first, joined, leader, reads, three, wait_for_voters, write};
use crate::releases::{App, RELEASE, Site, Vendor};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_servers_survive_the_loss_of_any_one() {
    let mut servers = three().await;
    // It has asked for its vote by itself, and a second promotion does no harm.
    assert!(servers[0].ok(&["member", "promote", &servers[1].name]).contains(&servers[1].name));
    write(&servers[1], "before").await;
    for server in &servers {
        assert!(reads(server, "before").await, "{} reads what another wrote at once", server.name);
    }
    let figures = async |server: &Machine| {
        let request = http::Request::get("/metrics").body(Vec::new()).unwrap();
        server.client().await.request_text(request).await.unwrap()
    };
    let leading = leader(&servers, &servers[0]);
    let text = figures(&servers[leading]).await;
    for part in ["sampan_server_has_leader 1", "sampan_server_is_leader 1", "sampan_network_active_peers{to="]
    {
        assert!(text.contains(part), "{part}: {text}");
    }
    let text = figures(&servers[(leading + 1) % 3]).await;
    assert!(
        text.contains("sampan_server_is_leader 0") && text.contains("sampan_disk_fsyncs_total "),
        "{text}"
    );
    for round in 0..3 {
        let lost = leader(&servers, &servers[round]);
        servers[lost].kill();
        let (a, b) = ((lost + 1) % 3, (lost + 2) % 3);
        let name = format!("without-{round}");
        write(&servers[a], &name).await;
        assert!(reads(&servers[b], &name).await);
        servers[lost].start().await;
        assert!(reads(&servers[lost], &name).await, "the server that was lost has caught up");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bundle_outlives_the_server_that_has_taken_it() {
    let (vendor, mut servers) = (Vendor::new(), three().await);
    assert_eq!(vendor.apply(&vendor.make("1", App::Works), &servers[0].data_dir(), &[]), None);
    let site = Site(servers[1].client().await);
    for server in &servers[1..] {
        // Each look at the API is a pause before the next at the log.
        site.until(RELEASE, &|_| server.errors().contains("copied a bundle from another server")).await;
    }
    servers[0].kill();

    write(&servers[1], "without").await;
    let token = servers[1].token("agent");
    let mut agent = Machine::agent("a", &["--server", &servers[1].url(), "--token", &token]);
    agent.spawn();
    site.until("/api/v1/namespaces/shop/pods", &|pods| pods["items"][0]["status"]["phase"] == "Running")
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_leader_hands_over_and_a_stopped_cluster_starts_again() {
    let mut servers = three().await;
    write(&servers[0], "kept").await;
    let stopped = leader(&servers, &servers[0]);
    servers[stopped].stop();
    let other = (stopped + 1) % 3;
    write(&servers[other], "meanwhile").await;
    for server in &mut servers {
        server.kill();
    }
    // None of them is ready before a second one has started.
    for server in &mut servers {
        server.spawn();
    }
    for server in &servers {
        write(server, "again").await;
        assert!(reads(server, "kept").await && reads(server, "meanwhile").await);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_member_stays_out_and_two_lost_servers_are_survived_by_force() {
    let mut servers = three().await;
    write(&servers[2], "kept").await;
    let text = servers[0].ok(&["member", "remove", "s3"]);
    assert!(text.contains("s3"), "{text}");
    wait_for_voters(&servers[0], 2).await;
    let last = servers[2].ended();
    assert!(last.contains("removed"), "{last}");
    let again = servers[2].refused();
    assert!(again.contains("removed"), "{again}");

    // The other server is lost permanently: the survivor continues alone by force, with all its data.
    servers[1].kill();
    servers[0].stop();
    servers[0].set_arguments(&[
        "server",
        "--disable-agent",
        "--bind-address",
        "127.0.0.1",
        "--force-new-cluster",
    ]);
    servers[0].start().await;
    wait_for_voters(&servers[0], 1).await;
    assert!(reads(&servers[0], "kept").await);
    write(&servers[0], "alone").await;
    let newcomer = joined("s4", &servers[0]).await;
    assert!(reads(&newcomer, "alone").await);

    // If the option stays in the unit, it must not act again: it would remove the new server.
    wait_for_voters(&servers[0], 2).await;
    servers[0].stop();
    servers[0].start().await;
    assert!(servers[0].errors().contains("is ignored now"), "{}", servers[0].errors());
    write(&newcomer, "together").await;
    assert!(reads(&servers[0], "together").await);
    wait_for_voters(&servers[0], 2).await;

    let empty = Machine::server("s5", &["--force-new-cluster"]);
    assert!(empty.refused().contains("holds no database"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn servers_that_all_have_new_addresses_find_each_other_by_one_and_one_goes_on_with_its_flags() {
    let mut servers = three().await;
    write(&servers[0], "before").await;
    servers.iter_mut().for_each(Machine::kill);
    let ports = [(); 3].map(|()| crate::cluster::free_port());
    let url = format!("https://127.0.0.1:{}", ports[0]);
    for (server, port) in servers.iter_mut().zip(ports) {
        server.move_to(port);
        if server.name != "s1" {
            server.set_arguments(&[
                "server",
                "--disable-agent",
                "--bind-address",
                "127.0.0.1",
                "--server",
                &url,
            ]);
        }
    }
    let [first, second, third] = &mut servers;
    tokio::join!(first.start(), second.start(), third.start());
    for server in &servers {
        assert!(reads(server, "before").await);
    }
    let is_current = |members: String| ports.iter().all(|port| members.contains(&format!(":{port}")));
    crate::agents::until("the new addresses", &servers[0], || async {
        is_current(servers[0].ok(&["member", "list"])).then_some(())
    })
    .await;

    servers.iter_mut().for_each(Machine::kill);
    servers[1].add_arguments(&["--force-new-cluster"]);
    servers[1].start().await;
    write(&servers[1], "alone").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn errors_at_joining_are_one_line_and_change_nothing() {
    let server = first(&[]).await;
    let other = first(&[]).await;
    let url = server.url();
    let good = server.token("server");
    let revoked = server.token("server");
    let id = revoked.rsplit_once(':').unwrap().1.split_once('.').unwrap().0;
    server.ok(&["token", "revoke", id]);
    let foreign = other.token("server");
    let agent = server.token("agent");
    let wrong = format!("{}wrong", good.rsplit_once('.').unwrap().0.to_owned() + ".");
    for (token, part) in [
        (wrong.as_str(), "token"),
        (revoked.as_str(), "token"),
        (agent.as_str(), "agent"),
        (foreign.as_str(), "another cluster"),
        ("nonsense", "token"),
    ] {
        let machine = Machine::server("s2", &["--server", &url, "--token", token]);
        let line = machine.refused();
        assert!(line.to_lowercase().contains(part), "{token}: {line}");
        let left = std::fs::read_dir(machine.data_dir()).map_or(0, Iterator::count);
        assert_eq!(left, 0, "nothing is left of {token}: {line}");
    }
    let machine = Machine::server("s1", &["--server", &url, "--token", &good]);
    let line = machine.refused();
    assert!(line.contains("s1") && line.contains("--node-name"), "a name that is taken: {line}");
    let machine = Machine::server("s2", &["--server", &url]);
    assert!(machine.refused().contains("--token"));
    // A server that has its own cluster cannot join another one, and stays unchanged.
    let mut other = other;
    other.stop();
    for token in [good.as_str(), "nonsense"] {
        other.set_arguments(&["server", "--disable-agent", "--server", &url, "--token", token]);
        let line = other.refused();
        assert!(line.contains("holds a cluster of its own") && line.contains("--data-dir"), "{line}");
    }
    other.set_arguments(&["server", "--disable-agent", "--bind-address", "127.0.0.1"]);
    other.start().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn without_a_quorum_everything_says_so() {
    const SAID: &str = "of 3 servers with a vote 2 must run and reach each other";
    let mut servers = three().await;
    write(&servers[1], "before").await;
    // In the first round the leader is the only server left, in the second round a follower.
    for lead in [true, false] {
        let leading = leader(&servers, &servers[0]);
        let left = if lead { leading } else { (leading + 1) % 3 };
        let lost = [(left + 1) % 3, (left + 2) % 3];
        lost.iter().for_each(|lost| servers[*lost].kill());
        let server = &servers[left];
        let client = server.client_without_retries().await;
        let maps = kube::Api::<k8s_openapi::api::core::v1::ConfigMap>::default_namespaced(client.clone());
        // A leader answers reads until its lease has ended, and a write that it had when it stopped has an answer of its own.
        let says_so = |error: &kube::Error| error.to_string().contains(SAID);
        let create = crate::agents::until("a refused write", server, || async {
            maps.create(&kube::api::PostParams::default(), &named("new")).await.err().filter(says_so)
        });
        let create = create.await;
        let list = crate::agents::until("a refused list", server, || async {
            maps.list(&kube::api::ListParams::default()).await.err().filter(says_so)
        });
        let list = list.await;
        for refusal in [list, create] {
            let kube::Error::Api(status) = &refusal else { panic!("{refusal}") };
            assert!(status.code == 503 && status.message.contains(SAID), "{status:?}");
            // With a retry time, kubectl would repeat the request without printing the error.
            let wait = status.details.as_ref().map_or(0, |details| details.retry_after_seconds);
            assert_eq!(wait, 0, "{status:?}");
        }
        let readyz = http::Request::get("/readyz").body(Vec::new()).unwrap();
        let readyz = client.request_text(readyz).await.unwrap_err().to_string();
        assert!(readyz.contains(SAID), "{readyz}");
        let members = server.ok(&["member", "list"]);
        assert!(members.contains(SAID) && members.contains("s3"), "{members}");
        let to = server.data_dir().with_file_name("snapshot");
        for command in [&["snapshot", "save", to.to_str().unwrap()][..], &["token", "list"]] {
            let refused = server.run(command);
            let text = String::from_utf8(refused.stderr).unwrap();
            assert!(!refused.status.success() && text.contains(SAID), "{command:?}: {text}");
        }
        for lost in lost {
            servers[lost].spawn();
        }
        for server in &servers {
            write(server, &format!("after-{lead}-{}", server.name)).await;
        }
    }
    // A server that starts alone says so too, whether it led before or followed.
    let led = leader(&servers, &servers[0]);
    servers.iter_mut().for_each(Machine::kill);
    for alone in [led, (led + 1) % 3] {
        let client = servers[alone].client_without_retries().await;
        servers[alone].spawn();
        crate::agents::until("the reason", &servers[alone], || async {
            let request = http::Request::get("/api/v1/nodes").body(Vec::new()).unwrap();
            client.request_text(request).await.err().filter(|error| error.to_string().contains(SAID))
        })
        .await;
        servers[alone].kill();
    }
    // Two of three are enough after all were down.
    servers[0].spawn();
    servers[1].spawn();
    write(&servers[0], "together").await;
    servers[2].spawn();
}

fn named(name: &str) -> k8s_openapi::api::core::v1::ConfigMap {
    let mut map = k8s_openapi::api::core::v1::ConfigMap::default();
    map.metadata.name = Some(name.to_owned());
    map
}

//! No Secret is readable on the disk, in a snapshot, in a support bundle or in a log, whichever way it has come in.

use std::io::Read as _;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::agents::{joining, node_ready};
use crate::machine::{first, path};
use crate::releases::{Site, Vendor};
use crate::releases_charts::{CORE, claim, object};

/// The files below a directory, with their contents.
fn files(directory: &Path) -> Vec<(String, Vec<u8>)> {
    let mut found = Vec::new();
    for entry in directory.read_dir().unwrap().map(Result::unwrap) {
        let kind = entry.file_type().unwrap();
        if kind.is_dir() {
            found.extend(files(&entry.path()));
        } else if kind.is_file() {
            found.push((
                entry.path().display().to_string(),
                with_frames(std::fs::read(entry.path()).unwrap()),
            ));
        }
    }
    found
}

/// Adds the content of the frames of zstd among some bytes, because the store compresses its values.
fn with_frames(bytes: Vec<u8>) -> Vec<u8> {
    let mut all = bytes.clone();
    for start in memchr::memmem::find_iter(&bytes, b"\x28\xb5\x2f\xfd") {
        // A frame may break off, and what came before counts all the same.
        drop(zstd::Decoder::with_buffer(&bytes[start..]).unwrap().single_frame().read_to_end(&mut all));
    }
    all
}

fn secret(name: &str, values: Value) -> Value {
    object("v1", "Secret", name, json!({"stringData": values}))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_planted_secret_is_found_nowhere() {
    let vendor = Vendor::new();
    let mut server = first(&[]).await;
    let mut agent = joining("edge", &server);
    agent.spawn();
    let site = Site(server.client().await);
    node_ready(&site.0, &agent, "True").await;
    site.configure(json!({"minReady": "0s"})).await;

    site.send("POST", "/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    let identity = rcgen::generate_simple_self_signed(["broker".to_owned()]).unwrap();
    let key = identity.signing_key.serialize_pem();
    for planted in [
        secret("api", json!({"A": "planted-by-the-api"})),
        secret("tls", json!({"crt": identity.cert.pem(), "key": key})),
    ] {
        site.send("POST", &format!("{CORE}/secrets"), &planted).await.unwrap();
    }
    let manifest = server.data_dir().join("manifests/secret.json");
    std::fs::create_dir_all(manifest.parent().unwrap()).unwrap();
    let mut in_file = secret("file", json!({"B": "planted-in-a-manifest"}));
    in_file["metadata"]["namespace"] = "shop".into();
    std::fs::write(&manifest, in_file.to_string()).unwrap();
    site.until(&format!("{CORE}/secrets/file"), &Value::is_object).await;

    let settings = "listener 8883\nallow_anonymous true\ncertfile /tls/crt\nkeyfile /tls/key\n";
    let variables = ["api", "file", "bundle"].map(|name| json!({"secretRef": {"name": name}}));
    let broker = json!({"spec": {
        "nodeSelector": {"kubernetes.io/hostname": "edge"},
        "terminationGracePeriodSeconds": 1,
        "containers": [{
            "name": "c",
            "image": "sampan/mqtt",
            "envFrom": variables,
            "volumeMounts": [
                {"name": "settings", "mountPath": "/mosquitto/config"},
                {"name": "tls", "mountPath": "/tls"},
                {"name": "data", "mountPath": "/mosquitto/data"},
            ],
        }],
        "volumes": [
            {"name": "settings", "configMap": {"name": "broker"}},
            {"name": "tls", "secret": {"secretName": "tls"}},
            {"name": "data", "persistentVolumeClaim": {"claimName": "data"}},
        ],
    }});
    let objects = [
        secret("bundle", json!({"C": "planted-in-a-bundle"})),
        object(
            "v1",
            "ConfigMap",
            "broker",
            json!({"data": {"mosquitto.conf": settings, "control": "control-in-the-open"}}),
        ),
        claim("data"),
        object("v1", "Pod", "broker", broker),
    ];
    let bundle = vendor.pack("1", &objects);
    assert_eq!(vendor.apply(&bundle, &agent.data_dir(), &[]), None);
    assert_eq!(vendor.apply(&bundle, &server.data_dir(), &["--wait"]), None);

    let saved = tempfile::tempdir().unwrap();
    let [whole, passphrase, restored, claim] =
        ["whole", "passphrase", "restored", "claim"].map(|name| path(saved.path(), name));
    server.ok(&["snapshot", "save", &whole]);
    std::fs::write(&passphrase, server.ok(&["snapshot", "passphrase"])).unwrap();
    // A snapshot is compressed and encrypted, so what comes out of it is searched too.
    let restore = ["snapshot", "restore", &whole, "--passphrase-file", &passphrase, "--data-dir", &restored];
    let output = crate::cluster::sampan().args(restore).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    server.ok(&["snapshot", "restore", &whole, "--claim=shop/data", "--output", &claim]);
    assert!(Path::new(&claim).join("last-valid").exists());
    let mut support = Vec::new();
    let packed = server.run(&["support-bundle", "--output", "-"]).stdout;
    flate2::read::GzDecoder::new(&packed[..]).read_to_end(&mut support).unwrap();
    agent.stop();
    server.stop();

    // The user's own file is the one place where that Secret may be.
    std::fs::remove_file(manifest).unwrap();
    std::fs::remove_file(Path::new(&restored).join("manifests/secret.json")).unwrap();
    let mut searched = [server.data_dir(), agent.data_dir(), saved.path().to_owned()]
        .map(|directory| files(&directory))
        .concat();
    searched.push(("the support bundle".to_owned(), support));
    searched.push(("the logs".to_owned(), (server.errors() + &agent.errors()).into_bytes()));
    let places = |text: &str| {
        // In base64, a text looks different at each of three offsets.
        let encoded = (0..3).map(|offset| STANDARD.encode(&text[offset..offset + 15]));
        let forms: Vec<String> = encoded.chain([text.to_owned()]).collect();
        let has_text =
            |bytes: &[u8]| forms.iter().any(|form| memchr::memmem::find(bytes, form.as_bytes()).is_some());
        Vec::from_iter(searched.iter().filter(|(_, bytes)| has_text(bytes)).map(|(name, _)| name.as_str()))
    };
    assert!(places("control-in-the-open").iter().any(|place| place.starts_with(&restored)));
    let private_digits = &key.lines().nth(2).unwrap()[..32];
    for text in ["by-the-api", "in-a-manifest", "in-a-bundle"]
        .map(|way| format!("planted-{way}"))
        .iter()
        .map(String::as_str)
        .chain([private_digits])
    {
        assert_eq!(places(text), [""; 0], "{text}");
    }
}

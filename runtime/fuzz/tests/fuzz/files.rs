//! Files: the write-ahead log, snapshots, backups, bundles, archives of images. Checksums are made right again after a
//! mutation, as they would be in a file that a faulty program wrote.

use std::fs;

use sampan_backup::{Existing, Location, Origin, SaveOptions};
use sampan_bundle::{Contents, PrivateKey, PublicKey};
use sampan_store::wal::{LogId, Record, Vote, Wal};
use sampan_store::{Disk, KeyValue, LeaseId, Revision, SnapshotCheck, SnapshotWriter};
use serde_json::json;

use crate::engine::Target;
use crate::mutate::Format;

const SEGMENT: usize = 64 << 10;
/// A module that exports an empty `_start`.
const MODULE: &[u8] =
    b"\0asm\x01\0\0\0\x01\x04\x01\x60\0\0\x03\x02\x01\0\x07\x0a\x01\x06_start\0\0\x0a\x04\x01\x02\0\x0b";

/// Sets the checksums of frames of the form `length | checksum | payload`, each of which continues the one before.
fn seal_frames(mut rest: &mut [u8], mut chain: u32) {
    while let Some((head, after)) = rest.split_first_chunk_mut::<8>() {
        let length = u32::from_le_bytes(head[..4].try_into().unwrap()) as usize;
        let Some((payload, after)) = after.split_at_mut_checked(length).filter(|_| length > 0) else {
            return;
        };
        let mut hasher = crc32fast::Hasher::new_with_initial(chain);
        hasher.update(&head[..4]);
        hasher.update(payload);
        chain = hasher.finalize();
        head[4..].copy_from_slice(&chain.to_le_bytes());
        rest = after;
    }
}

/// Sets the checksums of an archive's headers.
fn seal_archive(input: &[u8]) -> Vec<u8> {
    let mut archive = input.to_vec();
    for block in
        archive.as_chunks_mut::<512>().0.iter_mut().filter(|block| block[257..].starts_with(b"ustar"))
    {
        let mut header = tar::Header::from_byte_slice(block).clone();
        header.set_cksum();
        block.copy_from_slice(header.as_bytes());
    }
    archive
}

fn archive(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    for (name, content) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o644);
        archive.append_data(&mut header, name, *content).unwrap();
    }
    archive.into_inner().unwrap()
}

#[test]
fn the_write_ahead_log() {
    let open =
        |dir: &std::path::Path| Wal::open(dir, SEGMENT, &Disk::new(None), LogId::default(), LogId::default());
    let directory = tempfile::tempdir().unwrap();
    let id = |index| LogId { term: 1, index };
    let entry = |index| Record::Entry { id: id(index), payload: "payload".into() };
    let vote = Record::Vote(Vote { term: 1, node: 1, committed: true });
    let records = [
        vote,
        entry(1),
        entry(2),
        entry(3),
        Record::TruncateAfter(id(2)),
        entry(3),
        Record::Committed(id(2)),
    ];
    open(directory.path()).unwrap().0.append(&records).unwrap();
    let name = format!("{:016x}.wal", 1);
    let mut seed = fs::read(directory.path().join(&name)).unwrap();
    seed.truncate(seed.iter().rposition(|byte| *byte != 0).unwrap() + 16);
    let chain = crc32fast::hash(&[&b"sampan log segment"[..], &1_u64.to_le_bytes()].concat());
    Target::new("wal", Format::Blocks, &[seed]).cases(200).base_mib(8).run(move |input| {
        let (directory, mut segment) = (tempfile::tempdir().unwrap(), input.to_vec());
        segment.resize(SEGMENT, 0);
        seal_frames(&mut segment, chain);
        fs::write(directory.path().join(&name), segment).unwrap();
        open(directory.path()).is_ok_and(|(_, recovered)| !recovered.entries.is_empty())
    });
}

fn snapshot() -> Vec<u8> {
    let mut writer = SnapshotWriter::new(Revision(9));
    let mut bytes = Vec::new();
    for (key, revision) in [("/a", 3), ("/b", 9)] {
        let kv = KeyValue {
            key: key.into(),
            value: "value ".repeat(50).into(),
            create_revision: Revision(2),
            mod_revision: Revision(revision),
            version: 2,
            lease: LeaseId(0),
        };
        bytes.extend(writer.push(&kv, 0).unwrap().unwrap_or_default());
    }
    [bytes, writer.finish().unwrap()].concat()
}

#[test]
fn snapshots() {
    /// The magic and the format's number.
    const BEGINNING: usize = 18;
    Target::new("snapshot", Format::Blocks, &[snapshot()]).cases(2000).run(|input| {
        let (mut check, mut bytes) = (SnapshotCheck::new(), input.to_vec());
        seal_frames(bytes.get_mut(BEGINNING..).unwrap_or_default(), 0);
        check.push(&bytes).and_then(|()| check.finish()).is_ok()
    });
}

#[test]
fn backups() {
    let (directory, runtime) =
        (tempfile::tempdir().unwrap(), tokio::runtime::Builder::new_current_thread().build().unwrap());
    let file = directory.path().join("backup");
    let options = SaveOptions {
        origin: Origin { cluster: "c".into(), node: "n".into(), version: "1".into() },
        created: jiff::Timestamp::UNIX_EPOCH,
        seal: None,
        private: None,
        existing: Existing::Refuse,
        shared: Vec::new(),
    };
    runtime
        .block_on(sampan_backup::save_stream(&snapshot()[..], &Location::file(&file).unwrap(), &options))
        .unwrap();
    Target::new("backup", Format::Binary, &[fs::read(file).unwrap()])
        .base_mib(8)
        .run(move |input| runtime.block_on(sampan_backup::status_stream(input, None)).is_ok());
}

#[test]
fn bundles() {
    let (directory, (private, public)) = (tempfile::tempdir().unwrap(), sampan_bundle::generate().unwrap());
    fs::write(directory.path().join(sampan_bundle::MANIFESTS), "[]").unwrap();
    // A long path takes a record of its own.
    fs::create_dir(directory.path().join(sampan_bundle::IMAGES)).unwrap();
    fs::write(directory.path().join(sampan_bundle::IMAGES).join("a".repeat(120)), MODULE).unwrap();
    let (mut seed, key) = (Vec::new(), PrivateKey::parse(&private).unwrap());
    sampan_bundle::write(directory.path(), Contents::new("app", None), &key, &mut seed).unwrap();
    let keys = [PublicKey::parse(&public).unwrap()];
    Target::new("bundle", Format::Blocks, &[seed])
        .cases(500)
        .base_mib(8)
        .run(move |input| sampan_bundle::read(&mut &seal_archive(input)[..], &keys).is_ok());
}

/// An image with one layer, as `docker save` writes it.
fn image(layer: &[u8]) -> Vec<u8> {
    let rootfs = json!({"type": "layers", "diff_ids": [sampan_images::Digest::of(layer).to_string()]});
    let config = json!({"architecture": "wasm", "os": "wasip1", "config": {"Entrypoint": ["/app.wasm"]}, "rootfs": rootfs});
    let manifest = br#"[{"Config":"config.json","RepoTags":["a:1"],"Layers":["l/layer.tar"]}]"#;
    archive(&[
        ("manifest.json", manifest),
        ("config.json", config.to_string().as_bytes()),
        ("l/layer.tar", layer),
    ])
}

fn import(image: &[u8]) -> bool {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("image.tar");
    fs::write(&file, image).unwrap();
    sampan_images::Library::open(&directory.path().join("library")).unwrap().import("a:1", &file).is_ok()
}

#[test]
fn archives_and_layers_of_images() {
    let layer = archive(&[("app.wasm", MODULE), (&format!("etc/{}", "a".repeat(120)), b"data")]);
    let target = |name, seed| Target::new(name, Format::Blocks, &[seed]).cases(60).base_mib(8);
    target("image", image(&layer)).run(|input| import(&seal_archive(input)));
    target("layer", layer).run(|input| import(&image(&seal_archive(input))));
}

#[test]
fn modules_and_encodings_of_text() {
    let seeds = [MODULE, b"\xff\xfea\0=\xd8\0\xde", b"\xef\xbb\xbfa"];
    Target::new("module", Format::Binary, &seeds).run(|input| {
        sampan_images::rename_candidates(&mut input.to_vec());
        let _ = (sampan_images::is_synchronous(input), sampan_images::allows_reuse(input));
        sampan_images::detect(input).is_ok() | sampan_util::text::decode(input).is_ok()
    });
}

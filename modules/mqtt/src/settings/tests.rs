//! Tests of the rule for edits: the last valid version goes on, also after a restart.

use super::*;
use crate::access::{Action, Identity};

const PASSWORDS: &str = include_str!("../../tests/passwords.txt");

struct Site {
    directory: tempfile::TempDir,
}

impl Site {
    fn new() -> Self {
        let site = Self { directory: tempfile::tempdir().unwrap() };
        std::fs::create_dir(site.path("more")).unwrap();
        site.write("passwords", &PASSWORDS.replace("plain:", "#"));
        site.write("acl", "topic open");
        site.write("more/a.conf", "max_queued_messages 7");
        site.configure("");
        site.start().unwrap();
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn write(&self, name: &str, content: &str) {
        std::fs::write(self.path(name), content).unwrap();
    }

    fn append(&self, name: &str, bytes: &[u8]) {
        let former = std::fs::read(self.path(name)).unwrap();
        std::fs::write(self.path(name), [&former, &b"\n"[..], bytes].concat()).unwrap();
    }

    fn configure(&self, more: &str) {
        let text =
            format!("listener 1\npassword_file @/passwords\nacl_file @/acl\ninclude_dir @/more\n{more}");
        self.write("m.conf", &text.replace('@', self.directory.path().to_str().unwrap()));
    }

    fn loader(&self) -> Loader {
        let source =
            Source::from_arguments(&["-c".into(), self.path("m.conf").display().to_string()]).unwrap();
        Loader::new(source, |_| Ok(()), self.path("scratch"), &[self.directory.path().to_owned()])
    }

    fn start(&self) -> Result<Settings, String> {
        let mut loader = self.loader();
        let settings = loader.load()?;
        loader.adopt(settings.contents.clone(), self.directory.path(), Instant::now());
        Ok(settings)
    }
}

fn remove_copy(directory: &Path) {
    Backup::new(directory.join(COPY), BACKUP).remove();
}

fn admits(settings: &Settings, user: &str, password: &str) -> bool {
    settings.access[0].authenticate(Some(user), Some(password.as_bytes())).is_ok()
}

#[test]
fn each_kind_of_bad_edit_is_reported_and_the_last_valid_version_outlives_restarts() {
    type Edit = fn(&Site);
    let edits: [(Edit, &str); 7] = [
        (|site| site.configure("max_queued_messages 1OOO"), "m.conf:5: max_queued_messages"),
        (|site| site.write("more/b.conf", "max_inflight_messages x"), "b.conf:1"),
        (|site| site.configure("listener 2\ncertfile @/none\nkeyfile @/none"), "/none"),
        (|site| site.configure("connection c\naddress h\ntopic a out 1\nbridge_cafile @/none"), "/none"),
        (|site| site.write("acl", "topik #"), "acl:1"),
        (|site| site.write("passwords", "oops"), "passwords:1"),
        (|site| std::fs::remove_file(site.path("m.conf")).unwrap(), "m.conf"),
    ];
    for (edit, place) in edits {
        let site = Site::new();
        let valid = site.start().unwrap();
        assert_eq!(valid.report.errors, [""; 0]);
        edit(&site);
        for _ in 0..2 {
            let settings = site.start().unwrap();
            assert!(settings.config == valid.config && settings.access == valid.access, "{place}");
            assert!(
                matches!(&settings.report.errors[..], [one] if one.contains(place)),
                "{:?}",
                settings.report.errors
            );
        }
    }
}

#[test]
fn a_bad_configuration_keeps_neither_a_revoked_password_nor_a_revoked_permission() {
    let site = Site::new();
    site.configure("acl_fil x");
    site.write("passwords", &PASSWORDS.replace("old:", "#"));
    site.write("acl", "topic other");
    let settings = site.start().unwrap();
    assert!(admits(&settings, "new", "secret") && !admits(&settings, "old", "other"));
    assert!(!settings.access[0].allows(Identity { client_id: "a", user: None }, Action::Read, "open"));
    std::fs::remove_file(site.path("passwords")).unwrap();
    assert!(!admits(&site.start().unwrap(), "old", "other"));
}

#[test]
fn a_bad_entry_locks_its_user_out_and_is_reported_without_its_content() {
    let site = Site::new();
    site.write("passwords", "old:hunter2");
    let settings = site.start().unwrap();
    assert!(!admits(&settings, "old", "other"));
    assert!(
        matches!(&settings.report.errors[..], [one] if one.contains("passwords:1") && !one.contains("hunter2"))
    );
}

#[test]
fn without_a_valid_version_only_the_files_of_a_bridge_may_be_missing() {
    let site = Site::new();
    remove_copy(site.directory.path());
    site.configure("max_queued_messages 1OOO");
    assert!(site.start().is_err_and(|error| error.contains("m.conf:5")));
    site.configure("connection c\naddress h\ntopic a out 1\nbridge_cafile @/none");
    assert_eq!(site.start().unwrap().report.errors.len(), 1);
}

#[test]
fn a_file_that_a_refused_edit_names_is_watched() {
    let site = Site::new();
    site.configure("listener 2\ncertfile @/late\nkeyfile @/late");
    let mut loader = site.loader();
    loader.load().unwrap();
    assert!(!loader.has_changed());
    site.write("late", "");
    assert!(loader.has_changed());
}

#[test]
fn the_copy_is_found_in_a_directory_that_is_named_after_the_mistake() {
    let site = Site::new();
    let mut loader = site.loader();
    loader.adopt(loader.last_valid.clone(), &site.path("more"), Instant::now());
    site.configure("max_queued_messages 1OOO");
    assert!(site.loader().load().is_err(), "the copy has moved");
    site.configure("max_queued_messages 1OOO\npersistence_location @/more");
    assert_eq!(site.loader().load().unwrap().config.max_queued_messages, Some(7));
}

fn causes(settings: &Settings) -> Vec<Cause> {
    settings.report.problems().map(|problem| problem.cause).collect()
}

#[test]
fn a_broken_websocket_listener_refuses_an_edit_but_stops_no_first_start() {
    for mistake in ["certfile @/none\nkeyfile @/none", "cafile @/none"] {
        let site = Site::new();
        let listener = format!("listener 2\nprotocol websockets\n{mistake}");
        site.configure(&listener);
        assert_eq!(causes(&site.start().unwrap()), [Cause::Settings]);
        remove_copy(site.directory.path());
        for limit in [8, 9] {
            site.configure(&format!("{listener}\nmax_queued_messages {limit}"));
            let settings = site.start().unwrap();
            assert_eq!(settings.config.max_queued_messages, Some(limit));
            assert_eq!(settings.config.listeners.len(), 1);
            assert_eq!(causes(&settings), [Cause::Other]);
            assert!(settings.report.faults[0].starts_with("listener 2 stays closed"));
        }
        site.configure("listener 2\nprotocol websockets");
        assert_eq!(site.start().unwrap().config.listeners.len(), 2);
        remove_copy(site.directory.path());
        site.write("m.conf", &listener);
        assert!(site.start().is_err(), "no listener is left");
    }
}

#[test]
fn a_file_that_was_always_missing_does_not_refuse_later_edits() {
    let site = Site::new();
    remove_copy(site.directory.path());
    let bridge = "connection c\naddress h\ntopic a out 1\nbridge_cafile @/none";
    site.configure(&format!("allow_anonymous true\n{bridge}"));
    assert!(site.start().unwrap().access[0].allow_anonymous);
    site.configure(bridge);
    assert!(!site.start().unwrap().access[0].allow_anonymous);
}

#[test]
fn locked_out_clients_count_as_not_ready_only_if_nobody_can_connect() {
    let site = Site::new();
    site.write("passwords", PASSWORDS);
    assert_eq!(causes(&site.start().unwrap()), [Cause::Other]);
    site.write("passwords", "old:hunter2");
    assert_eq!(causes(&site.start().unwrap()), [Cause::Settings]);
    site.write("m.conf", "per_listener_settings true\nlistener 1\nlistener 2\nallow_anonymous true");
    assert_eq!(causes(&site.start().unwrap()), [Cause::Other]);
    site.write("m.conf", "listener 1");
    assert_eq!(causes(&site.start().unwrap()), [Cause::Settings]);
}

#[test]
fn a_failed_start_is_blamed_on_the_configuration_only_after_an_edit() {
    let site = Site::new();
    let mut loader = site.loader();
    let unchanged = loader.load().unwrap().config;
    assert!(loader.fall_back(&unchanged, "the disk fails".into()).is_err());
    site.configure("listener 2");
    let edited = loader.load().unwrap().config;
    assert_eq!(loader.fall_back(&edited, "the port is in use".into()).unwrap().config, unchanged);
}

#[test]
fn a_misspelt_line_refuses_an_edit_but_stops_no_broker_that_has_had_it() {
    let site = Site::new();
    let bridge = "connection c\naddress h\ntopci b out 1\ntopic a out 1";
    let mistake = |site: &Site| site.start().unwrap().report.problems().next().unwrap();
    site.configure(bridge);
    assert!(site.start().unwrap().config.bridges.is_empty());
    assert!(mistake(&site).message.contains("m.conf:7: topci") && mistake(&site).cause == Cause::Settings);
    remove_copy(site.directory.path());
    for limit in [8, 9] {
        site.configure(&format!("{bridge}\nmax_queued_messages {limit}"));
        assert_eq!(site.start().unwrap().config.max_queued_messages, Some(limit));
        assert!(mistake(&site).message.contains("m.conf:7: topci") && mistake(&site).cause == Cause::Other);
    }
    site.configure("connection c\naddress h\ntopci b out 1");
    assert!(
        mistake(&site).message.contains("topic is missing; ")
            && mistake(&site).message.contains("m.conf:7: topci")
    );
}

#[test]
fn comments_may_have_any_bytes() {
    let site = Site::new();
    for name in ["m.conf", "more/a.conf", "passwords", "acl"] {
        site.append(name, b"# Z\xe4hler \0\xff\xc3");
    }
    site.append("m.conf", b"max_inflight_messages 3 # Z\xe4hler");
    let settings = site.start().unwrap();
    assert_eq!(causes(&settings), []);
    assert_eq!(settings.config.max_in_flight, 3);
}

#[test]
fn an_invalid_byte_outside_of_a_comment_is_reported_with_its_line_and_changes_no_value() {
    for (name, line, place) in [
        ("m.conf", &b"auto_id_prefix Z\xe4hler"[..], "m.conf:6: "),
        ("m.conf", b"auto_id_prefix a #\xe4", "m.conf:6: "),
        ("m.conf", b"connection c\naddress h #\xe4\ntopic a", "m.conf:7: "),
        ("m.conf", b"connection c\naddress h\ntopic # out 1 \xe4/ b/", "m.conf:8: "),
        ("more/a.conf", b"z\xe4hler 1", "a.conf:2: "),
        ("acl", b"topic deny z\xe4hler/#", "acl:2: "),
        ("passwords", b"j\xfcrgen:$6$", "passwords:5: "),
    ] {
        let site = Site::new();
        let valid = site.start().unwrap();
        site.append(name, line);
        let settings = site.start().unwrap();
        assert!(settings.config == valid.config && settings.access == valid.access, "{place}");
        let message = settings.report.problems().next().unwrap().message;
        assert!(message.contains(place) && message.contains("invalid byte"), "{message}");
    }
}

#[test]
fn passwords_in_utf_16_without_a_byte_order_mark_lock_nobody_out() {
    let site = Site::new();
    site.write("passwords", &PASSWORDS.chars().flat_map(|character| [character, '\0']).collect::<String>());
    let settings = site.start().unwrap();
    assert!(admits(&settings, "new", "secret"));
    assert!(settings.report.errors[0].contains("passwords:1: the line has an invalid byte"));
}

#[test]
fn a_copy_that_cannot_be_written_is_tried_again_only_after_a_pause() {
    let site = Site::new();
    let mut loader = site.loader();
    let start = Instant::now();
    site.write("data", "no directory");
    loader.adopt(Contents::default(), &site.path("data"), start);
    std::fs::remove_file(site.path("data")).unwrap();
    assert_eq!(loader.check_copy(start + Duration::from_secs(10)).unwrap().reason, "StorageFull");
    assert_eq!(loader.check_copy(start + BACKUP.retry_pause), None);
    assert!(site.path("data/last-valid").exists());
}

#[test]
fn the_copy_of_version_0_6_is_read() {
    let directory = tempfile::tempdir().unwrap();
    let copy = b"\x1b\0\0\0configuration\n/missing.conf\x1f\0\0\0listener 6\nallow_anonymous true";
    std::fs::write(directory.path().join("last-valid"), copy).unwrap();
    let source = Source::from_arguments(&["-c".into(), "/missing.conf".into()]).unwrap();
    let mut loader =
        Loader::new(source, |_| Ok(()), directory.path().join("scratch"), &[directory.path().into()]);
    assert_eq!(loader.load().unwrap().config.listeners[0].port, 6);
}

//! Adds a cluster's context to the user's kubeconfig, and removes it again. Everything else in the file stays, except
//! comments and the order of keys, as with `kubectl config`.

use std::fs::{File, Metadata};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use sampan_util::file::{AtomicFile, Durability, Mode};
use serde_json::{Map, Value, json};

use crate::api_client;
use sampan_base::error::{CommandError, WithContext};

/// The lists of a kubeconfig, each with the field that has the content of an entry.
const LISTS: [(&str, &str); 3] = [("clusters", "cluster"), ("users", "user"), ("contexts", "context")];
const CURRENT: &str = "current-context";
/// Where an added context records the one that was selected before it.
const PREVIOUS: &str = "/context/extensions/0/extension/previous-context";
/// The longest chain of symbolic links that is followed.
const MAX_LINKS: usize = 40;
/// How long another program may hold the file's lock, and how often that is checked.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
const LOCK_POLL: Duration = Duration::from_millis(10);
/// The errors of replacing a file that may still be written in place.
const CANNOT_REPLACE: [ErrorKind; 3] =
    [ErrorKind::PermissionDenied, ErrorKind::ResourceBusy, ErrorKind::ReadOnlyFilesystem];

type Config = Map<String, Value>;
type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The file to which the context is added. `own` is the cluster's own kubeconfig.
pub(super) fn find(own: &Path) -> Result<PathBuf, CommandError> {
    let listed = choose(&api_client::listed_files().unwrap_or_default(), own);
    let file = listed.or_else(api_client::user_file);
    file.ok_or_else(|| CommandError::new("--merge-kubeconfig needs KUBECONFIG or HOME"))
}

/// The first file of a `KUBECONFIG` list that exists, else the last, as kubectl chooses.
fn choose(list: &[PathBuf], own: &Path) -> Option<PathBuf> {
    let own = std::path::absolute(own).ok();
    let files = list.iter().filter_map(|file| std::path::absolute(file).ok());
    let files: Vec<_> = files.filter(|file| Some(file) != own.as_ref()).collect();
    files.iter().find(|file| file.exists()).or(files.last()).cloned()
}

/// Adds the cluster, user and context of the kubeconfig `own` under `name`, and selects that context.
pub(super) fn add(file: &Path, name: &str, own: &Path) -> Result<(), CommandError> {
    let own = sampan_config::config_file::load_one(own)?;
    edit(file, &|config| insert(config, name, &own))
        .with_context(|| format!("failed to add the context {name} to {}", file.display()))
}

/// Gives the entries that [`add`] has made the present credentials, if they are still there. The selection stays.
pub(super) fn renew(file: &Path, name: &str, own: &Path) -> Result<(), CommandError> {
    let own = sampan_config::config_file::load_one(own)?;
    let renew = |config: &mut Config| {
        for (list, field) in [("clusters", "cluster"), ("users", "user")] {
            let entries = config.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten();
            let entry =
                entries.into_iter().find(|entry| entry.get("name").and_then(Value::as_str) == Some(name));
            if let Some((held, new)) =
                entry.and_then(|entry| entry.get_mut(field)).zip(own.pointer(&format!("/{list}/0/{field}")))
            {
                held.clone_from(new);
            }
        }
    };
    edit(file, &renew).with_context(|| format!("failed to renew the context {name} in {}", file.display()))
}

/// Reverts [`add`].
pub(super) fn remove(file: &Path, name: &str) -> Result<(), CommandError> {
    if !file.exists() {
        return Ok(());
    }
    edit(file, &|config| remove_entries(config, name))
        .with_context(|| format!("failed to remove the context {name} from {}", file.display()))
}

fn insert(config: &mut Config, name: &str, own: &Value) {
    remove_entries(config, name);
    config.entry("apiVersion").or_insert_with(|| json!("v1"));
    config.entry("kind").or_insert_with(|| json!("Config"));
    let previous = config.insert(CURRENT.to_owned(), json!(name)).unwrap_or_else(|| json!(""));
    let extension = json!({"name": "sampan.dev", "extension": {"previous-context": previous}});
    for (list, field) in LISTS {
        let content = match field {
            "context" => json!({"cluster": name, "user": name, "extensions": [extension]}),
            _ => own.pointer(&format!("/{list}/0/{field}")).cloned().unwrap_or_default(),
        };
        let mut entries = config.get(list).and_then(Value::as_array).cloned().unwrap_or_default();
        entries.push(json!({"name": name, (field): content}));
        config.insert(list.to_owned(), Value::Array(entries));
    }
}

fn remove_entries(config: &mut Config, name: &str) {
    let is_name = |value: &Value| value.as_str() == Some(name);
    let is_named = |entry: &Value| entry.get("name").is_some_and(is_name);
    let mut previous = json!("");
    if let Some(contexts) = config.get_mut("contexts").and_then(Value::as_array_mut) {
        let recorded =
            contexts.iter().find(|entry| is_named(entry)).and_then(|entry| entry.pointer(PREVIOUS));
        previous = recorded.cloned().unwrap_or(previous);
        // A cluster that was added after this one goes back to the context before both.
        for recorded in contexts.iter_mut().filter_map(|entry| entry.pointer_mut(PREVIOUS)) {
            if is_name(recorded) {
                recorded.clone_from(&previous);
            }
        }
    }
    if config.get(CURRENT).is_some_and(is_name) {
        config.insert(CURRENT.to_owned(), previous);
    }
    for (list, _) in LISTS {
        if let Some(entries) = config.get_mut(list).and_then(Value::as_array_mut) {
            entries.retain(|entry| !is_named(entry));
        }
    }
}

/// `FILE.lock`, by which client-go's programs keep each other from writing a kubeconfig. Dropping it removes the file.
struct LockFile(PathBuf);

impl LockFile {
    /// `None` in a directory in which no program of this user can create the lock.
    fn acquire(file: &Path, timeout: Duration) -> Result<Option<Self>, Failure> {
        let (path, deadline) = (file.with_added_extension("lock"), Instant::now() + timeout);
        loop {
            let Err(error) = File::options().write(true).create_new(true).mode(0o600).open(&path) else {
                return Ok(Some(Self(path)));
            };
            match error.kind() {
                ErrorKind::AlreadyExists if Instant::now() < deadline => std::thread::sleep(LOCK_POLL),
                ErrorKind::AlreadyExists => {
                    return Err(format!(
                        "it is locked; remove {} if no program is writing it",
                        path.display()
                    )
                    .into());
                }
                ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => return Ok(None),
                _ => return Err(error.into()),
            }
        }
    }
}

impl Drop for LockFile {
    fn drop(&mut self) {
        // The next writer names a lock that stays.
        drop(std::fs::remove_file(&self.0));
    }
}

/// Changes the file under its lock, and keeps its mode, its owner and the links to it.
fn edit(named: &Path, change: &dyn Fn(&mut Config)) -> Result<(), Failure> {
    let file = resolve(named);
    let directory = file.parent().unwrap_or(Path::new("/"));
    sampan_util::file::make_private_dir(directory)?;
    // Other clusters may start or stop at the same time. Some network file systems cannot lock a directory.
    let lock = File::open(directory)?;
    drop(lock.lock());
    let _lock_file = LockFile::acquire(named, LOCK_TIMEOUT)?;
    let before = match file.metadata() {
        Ok(metadata) if !metadata.is_file() => return Err("it is not a regular file".into()),
        Ok(metadata) => Some(metadata),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => return Err(error.into()),
    };
    let old = if before.is_some() { parse(&sampan_util::text::read(&file)?)? } else { Config::new() };
    let mut new = old.clone();
    change(&mut new);
    if new == old {
        return Ok(());
    }
    let text =
        serde_saphyr::to_string(&Value::Object(new)).map_err(|error| io::Error::other(error.to_string()))?;
    let Some(before) = before else { return Ok(replace(&file, &text, None)?) };
    // A file that the user has made read-only is not replaced either.
    let mut opened = File::options().write(true).open(&file)?;
    match (before.nlink() == 1).then(|| replace(&file, &text, Some(&before))) {
        Some(Err(error)) if !CANNOT_REPLACE.contains(&error.kind()) => return Err(error.into()),
        Some(Ok(())) => {}
        // A file with hard links, one that is mounted, or one in a read-only directory.
        Some(Err(_)) | None => {
            opened.write_all(text.as_bytes())?;
            opened.set_len(u64::try_from(text.len())?)?;
            opened.sync_all()?;
        }
    }
    Ok(())
}

/// Replaces the file atomically. The temporary file has a random name, because `config.new` may be one of the user's.
fn replace(file: &Path, text: &str, before: Option<&Metadata>) -> io::Result<()> {
    let new = AtomicFile::create_in(file.parent().unwrap_or(Path::new("/")), file, Mode::PRIVATE)?;
    if let Some(before) = before {
        std::os::unix::fs::fchown(new.file(), Some(before.uid()), Some(before.gid()))?;
        new.file().set_permissions(before.permissions())?;
    }
    new.commit_with(text.as_bytes(), Durability::Full)
}

/// Follows symbolic links, also to a file that does not exist yet.
fn resolve(file: &Path) -> PathBuf {
    let mut file = file.to_owned();
    for _ in 0..MAX_LINKS {
        let Ok(target) = std::fs::read_link(&file) else { break };
        file.pop();
        file.push(target);
    }
    file
}

fn parse(text: &str) -> Result<Config, String> {
    if sampan_manifests::without_empty_documents(text).is_empty() {
        return Ok(Config::new());
    }
    let is_list = |value: &Value| value.is_array() || value.is_null();
    match sampan_manifests::read_one(text)? {
        Value::Object(config) if LISTS.iter().all(|(list, _)| config.get(*list).is_none_or(is_list)) => {
            Ok(config)
        }
        _ => Err("it is not a kubeconfig".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const USERS: &str = "apiVersion: v1\nkind: Config\ncurrent-context: work\nfuture: {a: 'no', b: '010'}\n\
        clusters: [{name: work, cluster: {server: 'https://192.0.2.1'}}]\nusers: [{name: me, user: {token: '1'}}]\n\
        contexts: [{name: work, context: {cluster: work, user: me}}]\n";
    const OWN: &str =
        "clusters: [{name: sampan, cluster: {server: here}}]\nusers: [{name: x, user: {token: t}}]\n";

    fn read(file: &Path) -> Value {
        sampan_config::config_file::load_one(file).unwrap()
    }

    #[test]
    fn contexts_come_and_go_in_any_order_and_the_rest_stays() {
        let directory = tempfile::tempdir().unwrap();
        let [real, link, own] = ["real", "link", "own"].map(|name| directory.path().join(name));
        sampan_util::file::replace(&real, USERS.as_bytes(), 0o640).unwrap();
        std::os::unix::fs::symlink("real", &link).unwrap();
        fs::write(&own, OWN).unwrap();
        let before = read(&real);
        for name in ["a", "a", "b"] {
            add(&link, name, &own).unwrap();
        }
        let both = read(&real);
        assert_eq!(both[CURRENT], "b");
        assert_eq!(both["clusters"][2], json!({"name": "b", "cluster": {"server": "here"}}));
        assert_eq!(both["contexts"][1]["context"]["user"], "a");
        remove(&link, "a").unwrap();
        assert_eq!(read(&real)[CURRENT], "b");
        remove(&link, "b").unwrap();
        assert_eq!(read(&real), before);
        assert!(link.is_symlink());
        assert_eq!(real.metadata().unwrap().mode() & 0o777, 0o640);
    }

    #[test]
    fn a_missing_file_is_created_and_a_damaged_one_is_left_alone() {
        let directory = tempfile::tempdir().unwrap();
        let [file, own] = [".kube/config", "own"].map(|name| directory.path().join(name));
        fs::write(&own, OWN).unwrap();
        add(&file, "a", &own).unwrap();
        assert_eq!(read(&file)["kind"], "Config");
        assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o600);
        for damaged in ["a: [", "clusters: 1", "text"] {
            fs::write(&file, damaged).unwrap();
            assert!(add(&file, "a", &own).is_err(), "{damaged}");
            assert_eq!(fs::read_to_string(&file).unwrap(), damaged);
        }
    }

    #[test]
    fn hard_links_and_neighbours_stay_and_the_lock_of_kubectl_is_respected() {
        let directory = tempfile::tempdir().unwrap();
        let [file, twin, own, new, lock] =
            ["config", "twin", "own", "config.new", "config.lock"].map(|name| directory.path().join(name));
        for (path, text) in [(&file, USERS), (&own, OWN), (&new, USERS)] {
            fs::write(path, format!("\u{feff}{}", text.replace('\n', "\r\n"))).unwrap();
        }
        add(&file, "a", &own).unwrap();
        fs::hard_link(&file, &twin).unwrap();
        remove(&file, "a").unwrap();
        assert_eq!(read(&twin), read(&new));
        edit(&file, &|_| assert!(lock.exists())).unwrap();
        assert!(!lock.exists());
        fs::write(&lock, "").unwrap();
        let error = LockFile::acquire(&file, Duration::ZERO).err().unwrap().to_string();
        assert!(error.contains("config.lock") && lock.exists(), "{error}");
    }

    #[test]
    fn the_first_file_of_a_list_that_exists_is_chosen() {
        for (list, expected) in [
            ("", None),
            ("/no/own", None),
            ("/no/a::/:/no/b", Some("/")),
            ("/no/a:/no/b:/no/own", Some("/no/b")),
        ] {
            let files: Vec<_> = std::env::split_paths(list).collect();
            assert_eq!(choose(&files, Path::new("/no/own")), expected.map(PathBuf::from), "{list}");
        }
    }
}

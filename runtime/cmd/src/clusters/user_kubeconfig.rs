//! Adds a cluster's context to the user's kubeconfig, and removes it again. Everything else in the file stays, except
//! comments and the order of keys, as with `kubectl config`.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use serde_json::{Map, Value, json};

use crate::error::{CommandError, Doing};

/// The lists of a kubeconfig, each with the field that has the content of an entry.
const LISTS: [(&str, &str); 3] = [("clusters", "cluster"), ("users", "user"), ("contexts", "context")];
const CURRENT: &str = "current-context";
/// Where an added context records the one that was selected before it.
const PREVIOUS: &str = "/context/extensions/0/extension/previous-context";
/// The longest chain of symbolic links that is followed.
const MAX_LINKS: usize = 40;

type Config = Map<String, Value>;
type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The file to which the context is added. `own` is the cluster's own kubeconfig.
pub(super) fn find(own: &Path) -> Result<PathBuf, CommandError> {
    let listed = choose(&std::env::var_os("KUBECONFIG").unwrap_or_default(), own);
    let file = listed.or_else(|| Some(std::env::home_dir()?.join(".kube/config")));
    file.ok_or_else(|| CommandError::new("--merge-kubeconfig needs KUBECONFIG or HOME"))
}

/// The first file of a `KUBECONFIG` list that exists, else the last, as kubectl chooses.
fn choose(list: &OsStr, own: &Path) -> Option<PathBuf> {
    let own = std::path::absolute(own).ok();
    let files = std::env::split_paths(list).filter_map(|file| std::path::absolute(file).ok());
    let files: Vec<_> = files.filter(|file| Some(file) != own.as_ref()).collect();
    files.iter().find(|file| file.exists()).or(files.last()).cloned()
}

/// Adds the cluster, user and context of the kubeconfig `own` under `name`, and selects that context.
pub(super) fn add(file: &Path, name: &str, own: &Path) -> Result<(), CommandError> {
    let own = crate::config_file::load_one(own)?;
    edit(file, &|config| insert(config, name, &own))
        .doing(|| format!("failed to add the context {name} to {}", file.display()))
}

/// Reverts [`add`].
pub(super) fn remove(file: &Path, name: &str) -> Result<(), CommandError> {
    if !file.exists() {
        return Ok(());
    }
    edit(file, &|config| take_out(config, name))
        .doing(|| format!("failed to remove the context {name} from {}", file.display()))
}

fn insert(config: &mut Config, name: &str, own: &Value) {
    take_out(config, name);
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

fn take_out(config: &mut Config, name: &str) {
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

/// Changes the file atomically, and keeps its mode, its owner and the symbolic links to it.
fn edit(file: &Path, change: &dyn Fn(&mut Config)) -> Result<(), Failure> {
    let file = resolve(file);
    let directory = file.parent().unwrap_or(Path::new("/"));
    sampan_util::file::make_private_dir(directory)?;
    // Other clusters may start or stop at the same time. Some network file systems cannot lock a directory.
    let lock = File::open(directory)?;
    drop(lock.lock());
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
    let mode = before.as_ref().map_or(0o600, |before| before.mode() & 0o777);
    sampan_util::file::replace(&file, text.as_bytes(), mode)?;
    if let Some(before) = before {
        // Only root can write the file of another user, and only root may do this.
        drop(std::os::unix::fs::chown(&file, Some(before.uid()), Some(before.gid())));
    }
    Ok(())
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
        crate::config_file::load_one(file).unwrap()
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
    fn the_first_file_of_a_list_that_exists_is_chosen() {
        for (list, expected) in [
            ("", None),
            ("/no/own", None),
            ("/no/a::/:/no/b", Some("/")),
            ("/no/a:/no/b:/no/own", Some("/no/b")),
        ] {
            assert_eq!(choose(OsStr::new(list), Path::new("/no/own")), expected.map(PathBuf::from), "{list}");
        }
    }
}

//! A container's configuration values: the files of a directory, read at each call so that values follow a mounted
//! ConfigMap, and then the environment. A component of a Spin application has only the values that its manifest gives it.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use sampan_images::{SPIN_TEMPLATE, SPIN_VARIABLE};

use super::Launch;
use crate::fs::{Handle, inside};

/// The most bytes that a call returns.
const MAX_BYTES: usize = 4 << 20;

/// The sources of a container's configuration. Blocking.
struct Sources<'a> {
    directory: Option<Handle>,
    launch: &'a Launch,
}

impl<'a> Sources<'a> {
    fn of(launch: &'a Launch) -> io::Result<Self> {
        Ok(Self { directory: inside::directory(&launch.tree, launch.config_directory())?, launch })
    }

    fn get(&self, key: &str) -> io::Result<Option<String>> {
        match spin(self.launch, SPIN_TEMPLATE, key) {
            Some(template) => expand(template, &|name| self.plain(name)).map(Some),
            None if self.launch.grants.is_some() => Ok(None),
            None => self.plain(key),
        }
    }

    fn plain(&self, key: &str) -> io::Result<Option<String>> {
        let directory = self.directory.as_ref().filter(|_| is_file_name(key));
        let file = directory.map(|directory| inside::read(directory, key, MAX_BYTES)).transpose()?;
        plain_value(self.launch, key, file.flatten())
    }

    /// All values that are text, by key.
    fn all(&self) -> io::Result<Vec<(String, String)>> {
        let variables = self.launch.environment().iter().map(|(name, _)| {
            let of_spin = name.strip_prefix(SPIN_VARIABLE).or_else(|| name.strip_prefix(SPIN_TEMPLATE));
            Ok(of_spin.map_or_else(|| name.clone(), str::to_ascii_lowercase))
        });
        let files = self.directory.as_ref().map(inside::names).transpose()?;
        let mut all = BTreeMap::new();
        let mut bytes = 0;
        for key in variables.chain(files.into_iter().flatten()) {
            let key = key?;
            match self.get(&key) {
                Ok(Some(value)) => {
                    bytes += key.len() + value.len();
                    all.insert(key, value);
                }
                Err(error) if error.kind() != ErrorKind::InvalidData => return Err(error),
                _ => {}
            }
            within_limit(bytes)?;
        }
        Ok(all.into_iter().collect())
    }
}

/// The value of a key that has this file, or none.
fn plain_value(launch: &Launch, key: &str, file: Option<Vec<u8>>) -> io::Result<Option<String>> {
    let Some(bytes) = file else {
        return Ok(launch.variable(key).or_else(|| spin(launch, SPIN_VARIABLE, key)).map(str::to_owned));
    };
    // A binary value may begin like UTF-16.
    let binary = |_| io::Error::new(ErrorKind::InvalidData, format!("the value of {key} is not UTF-8"));
    str::from_utf8(&bytes).map_err(binary)?;
    Ok(Some(sampan_util::text::lossy(&bytes).into_owned()))
}

fn spin<'a>(launch: &'a Launch, prefix: &str, key: &str) -> Option<&'a str> {
    launch.variable(&format!("{prefix}{}", key.to_ascii_uppercase()))
}

/// Whether a key can be the name of a file in a mounted ConfigMap or Secret.
pub(crate) fn is_file_name(key: &str) -> bool {
    (1..=255).contains(&key.len()) && !key.contains(['/', '\0']) && !key.starts_with("..")
}

fn within_limit(bytes: usize) -> io::Result<()> {
    if bytes > MAX_BYTES {
        return Err(io::Error::other(format!("the configuration is larger than {MAX_BYTES} bytes")));
    }
    Ok(())
}

/// Replaces each `{{ name }}` by the variable's value.
fn expand(mut template: &str, value: &dyn Fn(&str) -> io::Result<Option<String>>) -> io::Result<String> {
    let mut text = String::new();
    while let Some((before, rest)) = template.split_once("{{")
        && let Some((name, after)) = rest.split_once("}}")
    {
        let name = name.trim();
        text += before;
        text += &value(name)?.ok_or_else(|| {
            let variable = name.to_ascii_uppercase();
            io::Error::other(format!(
                "the variable {name} has no value; set {SPIN_VARIABLE}{variable} in the container"
            ))
        })?;
        within_limit(text.len())?;
        template = after;
    }
    Ok(text + template)
}

/// Replaces the variables in a template of a Spin application by their present values. Blocking.
///
/// # Errors
/// When a variable has no value, or its file cannot be read.
pub(crate) fn resolve(launch: &Launch, template: &str) -> io::Result<String> {
    let sources = Sources::of(launch)?;
    expand(template, &|name| sources.plain(name))
}

/// The present value of a key.
pub(crate) async fn get(launch: &Arc<Launch>, key: String) -> io::Result<Option<String>> {
    let has_one_file =
        launch.grants.is_none() && spin(launch, SPIN_TEMPLATE, &key).is_none() && is_file_name(&key);
    if has_one_file {
        let file = launch.load(launch.config_directory().join(&key), MAX_BYTES).await?;
        return plain_value(launch, &key, file);
    }
    launch.blocking(move |launch| Sources::of(launch)?.get(&key)).await
}

/// The same for a setting that the node itself reads.
pub(crate) async fn setting(launch: &Arc<Launch>, key: &'static str) -> io::Result<Option<String>> {
    let read =
        move |sources: Sources<'_>| sources.get(key)?.map_or_else(|| sources.plain(key), |own| Ok(Some(own)));
    launch.blocking(move |launch| read(Sources::of(launch)?)).await
}

/// The present values of all keys that have text.
pub(crate) async fn all(launch: &Arc<Launch>) -> io::Result<Vec<(String, String)>> {
    launch.blocking(|launch| Sources::of(launch)?.all()).await
}

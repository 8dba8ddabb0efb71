//! Reads kubeconfig files as client-go does. Only the selected context, its cluster and its user must be valid.

use std::fmt;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kube::config::{AuthInfo, Cluster, ExecAuthCluster};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use sampan_http::connect::{Origin, Scheme};
use sampan_http::tls::ClientIdentity;
use sampan_util::bounded;
use serde_json::{Map, Value};

use sampan_base::error::{CommandError, WithContext};

/// The fields of clusters and users that name a file.
const FILE_FIELDS: [&str; 4] = ["certificate-authority", "client-certificate", "client-key", "tokenFile"];

type Fields = Map<String, Value>;

/// One or several files. The first that has an entry of a name, or a current context, decides.
pub struct Kubeconfig {
    /// The files that were asked for, for messages.
    source: String,
    documents: Vec<(PathBuf, Fields)>,
}

/// A context with its cluster and its user. It is displayed with its name, its server and its file.
pub struct Context {
    pub(crate) name: String,
    pub(crate) origin: Origin,
    url: http::Uri,
    file: PathBuf,
    namespace: Option<String>,
    cluster: Fields,
    user: Fields,
}

/// The files in `KUBECONFIG`; `None` if it is unset or empty.
pub(crate) fn listed_files() -> Option<Vec<PathBuf>> {
    let list = std::env::var_os("KUBECONFIG").filter(|list| !list.is_empty())?;
    Some(std::env::split_paths(&list).filter(|file| !file.as_os_str().is_empty()).collect())
}

/// `~/.kube/config`, which may be missing.
pub(crate) fn user_file() -> Option<PathBuf> {
    Some(std::env::home_dir()?.join(".kube/config"))
}

/// The certificates of a PEM file, in DER.
pub(crate) fn certificates(pem: &[u8]) -> Vec<Vec<u8>> {
    CertificateDer::pem_slice_iter(pem)
        .map_while(Result::ok)
        .map(|certificate| certificate.to_vec())
        .collect()
}

impl Kubeconfig {
    /// Reads a file that must exist.
    pub fn read(file: &Path) -> Result<Self, CommandError> {
        Self::parse(&sampan_util::text::read(file).with_context(|| unusable(file))?, file)
    }

    /// Reads and merges files; those that are missing are skipped.
    pub(crate) fn read_list(files: &[PathBuf]) -> Result<Self, CommandError> {
        let (mut documents, mut names) = (Vec::new(), Vec::new());
        for file in files {
            match sampan_util::text::read(file) {
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    names.push(format!("{} (which does not exist)", file.display()));
                }
                text => {
                    documents.extend(Self::parse(&text.with_context(|| unusable(file))?, file)?.documents);
                    names.push(file.display().to_string());
                }
            }
        }
        let source =
            if names.is_empty() { "the empty list of KUBECONFIG".to_owned() } else { names.join(", ") };
        Ok(Self { source, documents })
    }

    /// Parses the text of `file`, to whose directory its paths are relative.
    pub(crate) fn parse(text: &str, file: &Path) -> Result<Self, CommandError> {
        let parsed = match sampan_manifests::without_empty_documents(text).is_empty() {
            true => Ok(Vec::new()),
            false => sampan_manifests::read_one(text).map(|document| vec![document]).or_else(|why| {
                // Files that were joined with `---` count as a list.
                serde_saphyr::from_multiple::<Value>(text).ok().filter(|all| all.len() > 1).ok_or(why)
            }),
        };
        let mut documents = Vec::new();
        for mut document in parsed.with_context(|| unusable(file))? {
            normalize(&mut document);
            match document {
                Value::Object(fields) if is_kubeconfig(&fields) => documents.push((file.to_owned(), fields)),
                _ => {
                    let why = "it is not a kubeconfig: expected kind Config, with lists of clusters, users and contexts";
                    return Err(CommandError::caused(unusable(file), why));
                }
            }
        }
        Ok(Self { source: file.display().to_string(), documents })
    }

    /// The context of this name, by default the current one.
    pub fn context(&self, name: Option<&str>) -> Result<Context, CommandError> {
        let source = &self.source;
        let current =
            || self.documents.iter().find_map(|(_, fields)| fields.get("current-context")?.as_str());
        let Some(name) = name.or_else(current) else {
            return Err(CommandError::new(format!(
                "there is no current context in {source}{}",
                self.choices()
            )));
        };
        let Some((file, context)) = self.entry("context", name)? else {
            return Err(CommandError::new(format!("context {name:?} is not in {source}{}", self.choices())));
        };
        let invalid = || format!("context {name:?} of {} cannot be used", file.display());
        let context: kube::config::Context = serde_json::from_value(context.into()).with_context(invalid)?;
        let cluster = self.entry("cluster", &context.cluster)?.map(|(_, cluster)| cluster);
        let cluster = cluster
            .ok_or_else(|| format!("its cluster {:?} is not defined", context.cluster))
            .with_context(invalid)?;
        let user = context.user.map(|user| self.entry("user", &user)).transpose()?.flatten();
        let user = user.map(|(_, user)| user).unwrap_or_default();
        let (url, origin) = server(&cluster, &user).with_context(invalid)?;
        Ok(Context {
            name: name.to_owned(),
            origin,
            url,
            file: file.to_owned(),
            namespace: context.namespace,
            cluster,
            user,
        })
    }

    /// The file and the fields of a context, cluster or user, with absolute paths.
    fn entry(&self, kind: &str, name: &str) -> Result<Option<(&Path, Fields)>, CommandError> {
        for (file, document) in &self.documents {
            let mut found = entries(document, kind).filter(|(other, _)| *other == name);
            let Some((_, entry)) = found.next() else { continue };
            if found.next().is_some() {
                return Err(CommandError::caused(
                    unusable(file),
                    format!("{kind} {name:?} is defined twice"),
                ));
            }
            let mut fields = entry.get(kind).and_then(Value::as_object).cloned().unwrap_or_default();
            let absolute = std::path::absolute(file).with_context(|| unusable(file))?;
            resolve_paths(&mut fields, absolute.parent().unwrap_or(&absolute));
            return Ok(Some((file, fields)));
        }
        Ok(None)
    }

    /// Advice for a user who has selected no context that exists.
    fn choices(&self) -> String {
        let all = self.documents.iter().flat_map(|(_, document)| entries(document, "context"));
        match all.map(|(name, _)| name).collect::<Vec<_>>().as_slice() {
            [] => String::new(),
            names => format!("; --context chooses one of these: {}", names.join(", ")),
        }
    }
}

impl Context {
    pub(super) fn proxy_url(&self) -> Option<&str> {
        self.cluster.get("proxy-url")?.as_str()
    }

    /// The CA certificates that verify the server, in DER; `None` if the machine's do.
    pub(crate) fn authorities(&self) -> Result<Option<Vec<Vec<u8>>>, CommandError> {
        match pem(&self.cluster, "certificate-authority")?.as_deref().map(certificates) {
            Some(all) if all.is_empty() => {
                Err(CommandError::new("certificate-authority has no PEM certificate"))
            }
            found => Ok(found),
        }
    }

    /// The client's settings, without a proxy.
    pub(super) fn config(&self) -> Result<kube::Config, CommandError> {
        let mut config = kube::Config::new(self.url.clone());
        if let Some(namespace) = &self.namespace {
            config.default_namespace.clone_from(namespace);
        }
        // Credentials are never sent without TLS.
        if self.origin.scheme == Scheme::Http {
            return Ok(config);
        }
        let invalid = || "its cluster is invalid".to_owned();
        let cluster: Cluster = serde_json::from_value(self.cluster.clone().into()).with_context(invalid)?;
        config.root_cert = self.authorities()?;
        config.auth_info = self.credentials()?;
        if let Some(plugin) = config.auth_info.exec.as_mut().filter(|plugin| plugin.provide_cluster_info) {
            plugin.cluster = Some(ExecAuthCluster::try_from(&cluster).with_context(invalid)?);
        }
        config.accept_invalid_certs = cluster.insecure_skip_tls_verify.unwrap_or_default();
        config.tls_server_name = cluster.tls_server_name;
        Ok(config)
    }

    /// Its client certificate with the key, if it has both.
    pub(super) fn identity(&self) -> Result<Option<ClientIdentity>, CommandError> {
        let both = pem(&self.user, "client-certificate")?.zip(pem(&self.user, "client-key")?);
        let identity = both.map(|(chain, key)| ClientIdentity::from_pem(chain.as_ref(), key.as_ref()));
        identity.transpose().with_context(|| "its client certificate is invalid".to_owned())
    }

    fn credentials(&self) -> Result<AuthInfo, CommandError> {
        let mut user = self.user.clone();
        for field in ["client-certificate", "client-key"] {
            if let Some(pem) = pem(&self.user, field)? {
                user.insert(format!("{field}-data"), STANDARD.encode(pem).into());
            }
        }
        if let Some(file) = self.user.get("tokenFile").and_then(Value::as_str) {
            match sampan_util::text::read(Path::new(file)) {
                // kube reads the file again when the token is rotated, but neither decodes nor trims it.
                Ok(text) if bounded::read_small(file).is_ok_and(|bytes| bytes == text.trim().as_bytes()) => {
                    user.remove("token");
                }
                Ok(text) => drop(user.insert("token".to_owned(), text.trim().into())),
                Err(_) if user.contains_key("token") => {}
                Err(error) => {
                    return Err(CommandError::caused(format!("tokenFile {file} cannot be read"), error));
                }
            }
        }
        serde_json::from_value(user.into()).with_context(|| "its user is invalid".to_owned())
    }
}

impl fmt::Display for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "context {} of {} ({})", self.name, self.file.display(), self.origin)
    }
}

fn unusable(file: &Path) -> String {
    format!("the kubeconfig {} cannot be used", file.display())
}

fn is_kubeconfig(fields: &Fields) -> bool {
    let has_lists =
        ["clusters", "users", "contexts"].iter().all(|list| fields.get(*list).is_none_or(Value::is_array));
    has_lists && fields.get("kind").is_none_or(|kind| kind == "Config")
}

/// The contexts, clusters or users of a document, with their names.
fn entries<'a>(document: &'a Fields, kind: &str) -> impl Iterator<Item = (&'a str, &'a Value)> + use<'a> {
    let list = document.get(&format!("{kind}s")).and_then(Value::as_array).into_iter().flatten();
    list.filter_map(|entry| Some((entry.get("name")?.as_str()?, entry)))
}

/// Removes empty fields, which Go takes for missing ones, and turns numbers into strings: a kubeconfig has no numbers.
fn normalize(value: &mut Value) {
    match value {
        Value::Number(number) => *value = number.to_string().into(),
        Value::Array(items) => items.iter_mut().for_each(normalize),
        Value::Object(fields) => {
            // A variable of a credential plugin may have an empty value.
            fields.retain(|name, field| !field.is_null() && (*field != "" || name == "value"));
            fields
                .iter_mut()
                .filter(|(name, _)| *name != "extensions")
                .for_each(|(_, field)| normalize(field));
        }
        _ => {}
    }
}

fn resolve_paths(fields: &mut Fields, directory: &Path) {
    for (name, field) in fields {
        let path = match name.as_str() {
            // A command without a slash is looked up in `PATH`.
            "exec" => field
                .get_mut("command")
                .filter(|command| command.as_str().is_some_and(|text| text.contains('/'))),
            name => FILE_FIELDS.contains(&name).then_some(field),
        };
        if let Some(Value::String(path)) = path {
            *path = directory.join(&*path).to_string_lossy().into_owned();
        }
    }
}

/// Why a context has no URL of a server.
#[derive(Debug, thiserror::Error)]
enum ServerUrlError {
    #[error("its cluster has no server")]
    Missing,
    #[error("invalid server {0:?}: expected https://HOST[:PORT]")]
    Invalid(String),
}

/// The server's URL. Without a scheme, it has TLS if the context has any setting for that.
fn server(cluster: &Fields, user: &Fields) -> Result<(http::Uri, Origin), ServerUrlError> {
    let text = cluster.get("server").and_then(Value::as_str).ok_or(ServerUrlError::Missing)?.trim();
    let is_certificate =
        |name: &String| name.starts_with("certificate-authority") || name.starts_with("client-certificate");
    let has_tls = cluster.keys().chain(user.keys()).any(is_certificate)
        || cluster.get("insecure-skip-tls-verify") == Some(&Value::Bool(true));
    let scheme = match (text.contains("://"), has_tls) {
        (true, _) => "",
        (false, true) => "https://",
        (false, false) => "http://",
    };
    let url = format!("{scheme}{text}").parse::<http::Uri>().ok();
    let found = url.and_then(|url| Origin::of(&url).map(|origin| (url, origin)));
    found.ok_or_else(|| ServerUrlError::Invalid(text.to_owned()))
}

/// The content of `FIELD-data`, or else of the file in `FIELD`.
fn pem(fields: &Fields, field: &str) -> Result<Option<Vec<u8>>, CommandError> {
    let text = |name: &str| fields.get(name).and_then(Value::as_str);
    if let Some(data) = text(&format!("{field}-data")) {
        // The decoder's error would quote a part of a key.
        let decoded = STANDARD.decode(data.split_whitespace().collect::<String>());
        return decoded.map(Some).map_err(|_| CommandError::new(format!("{field}-data is not base64")));
    }
    let read = |file| {
        sampan_util::text::read_pem(Path::new(file)).with_context(|| format!("{field} {file} cannot be read"))
    };
    text(field).map(read).transpose()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use sampan_util::error::chain;

    use super::*;

    const CA: &str = "-----BEGIN CERTIFICATE-----\nAQID\n-----END CERTIFICATE-----\n";
    const ONE: &str = "current-context: a\ncontexts:\n- {name: a, context: {cluster: c, user: u}}\n";

    /// The settings of a file with this cluster and this user.
    fn config(directory: &Path, cluster: &str, user: &str) -> Result<kube::Config, String> {
        let text = format!(
            "{ONE}clusters: [{{name: c, cluster: {{{cluster}}}}}]\nusers: [{{name: u, user: {{{user}}}}}]"
        );
        let context = Kubeconfig::parse(&text, &directory.join("config")).and_then(|file| file.context(None));
        context.and_then(|context| context.config()).map_err(|error| chain(&error))
    }

    #[test]
    fn lists_are_merged_and_the_first_file_wins() {
        let directory = tempfile::tempdir().unwrap();
        let cluster =
            |host: &str| format!("clusters:\n- {{name: c, cluster: {{server: 'https://{host}'}}}}\n");
        let whole = ONE.to_owned() + &cluster("whole");
        let utf16 = format!("\u{feff}{}", whole.replace('\n', "\r\n"))
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect();
        for (name, content) in [
            ("whole", whole.clone().into_bytes()),
            ("utf16", utf16),
            ("marked", format!("\u{feff}---\n{whole}").into_bytes()),
            ("joined", format!("{}---\n{whole}", cluster("first")).into_bytes()),
            ("empty", Vec::new()),
            ("comment", b"# nothing\n".to_vec()),
            ("unset", b"current-context: ''\nusers: null\ncontexts: [{name: odd, context: {}}]\n".to_vec()),
            ("other", cluster("other").into_bytes()),
            ("twice", (whole.clone() + "- {name: c}\n").into_bytes()),
            ("pod", b"kind: Pod".to_vec()),
            ("damaged", b"a: [".to_vec()),
        ] {
            fs::write(directory.path().join(name), content).unwrap();
        }
        for (list, context, expected) in [
            ("utf16", None, "(https://whole)"),
            ("marked", None, "(https://whole)"),
            ("joined", None, "(https://first)"),
            ("missing:empty:comment:unset:whole", None, "(https://whole)"),
            ("other:whole", None, "(https://other)"),
            ("whole:other", Some("a"), "(https://whole)"),
            ("missing", None, "missing (which does not exist)"),
            ("unset", None, "there is no current context"),
            ("whole", Some("b"), "--context chooses one of these: a"),
            ("twice", None, "cluster \"c\" is defined twice"),
            ("whole:pod", None, "pod cannot be used: it is not a kubeconfig"),
            ("whole:damaged", None, "damaged cannot be used: not YAML"),
        ] {
            let files: Vec<_> = list.split(':').map(|name| directory.path().join(name)).collect();
            let found = Kubeconfig::read_list(&files).and_then(|merged| merged.context(context));
            let found = found.map_or_else(|error| chain(&error), |context| context.to_string());
            assert!(found.contains(expected), "{list}: {found}");
        }
        assert!(Kubeconfig::read(&directory.path().join("missing")).is_err());
    }

    #[test]
    fn files_are_relative_to_the_kubeconfig_and_read_as_editors_save_them() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        fs::write(directory.join("ca"), format!("\u{feff}{}", CA.replace('\n', "\r\n"))).unwrap();
        fs::write(directory.join("token"), "secret\r\n").unwrap();
        let cluster = "server: 'host:6443', certificate-authority: ca, certificate-authority-data: ''";
        let read = config(directory, cluster, "token: old, tokenFile: token").unwrap();
        assert_eq!(
            (read.cluster_url.to_string(), read.root_cert),
            ("https://host:6443/".to_owned(), Some(vec![vec![1, 2, 3]]))
        );
        assert_eq!(serde_json::to_value(read.auth_info).unwrap()["token"], "secret");
        for (command, expected) in [("aws", PathBuf::from("aws")), ("bin/login", directory.join("bin/login"))]
        {
            let read = config(directory, cluster, &format!("exec: {{command: {command}}}")).unwrap();
            assert_eq!(read.auth_info.exec.unwrap().command.map(PathBuf::from), Some(expected));
        }
    }

    #[test]
    fn credentials_need_tls_and_errors_name_the_field() {
        let directory = Path::new("/nowhere");
        assert!(config(directory, "server: 'https://host'", "token: 1").unwrap().auth_info.token.is_some());
        assert!(config(directory, "server: host", "token: 1").unwrap().auth_info.token.is_none());
        for (cluster, user, expected) in [
            ("", "", "its cluster has no server"),
            ("server: 'ftp://host'", "", "invalid server"),
            (
                "server: host, certificate-authority: ca",
                "",
                "certificate-authority /nowhere/ca cannot be read",
            ),
            ("server: host, certificate-authority-data: AQID", "", "has no PEM certificate"),
            ("server: 'https://host'", "client-key-data: '?'", "client-key-data is not base64"),
            ("server: 'https://host'", "tokenFile: t", "tokenFile /nowhere/t cannot be read"),
        ] {
            let error = config(directory, cluster, user).unwrap_err();
            assert!(error.contains(expected), "{cluster} {user}: {error}");
        }
    }
}

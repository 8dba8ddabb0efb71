//! An input's keys for its connection, and the files of certificates and keys that they name.

use std::cell::RefCell;
use std::collections::HashMap;
use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::io::Read as _;
use std::rc::Rc;
use std::time::Duration;

use sampan_telegraf::config::{Result, Section};

use super::input::Loader;
use crate::pki::{Certificate, Identity, Trust, parse_fingerprint};
use crate::ua::{Endpoint, Login, Mode, POLICIES, Policy, Server};

const MAX_FILE_BYTES: usize = 64 << 10;
const SHORTEST_TIMEOUT: Duration = Duration::from_millis(100);
const MODES: [(&str, Mode); 3] =
    [("None", Mode::None), ("Sign", Mode::Sign), ("SignAndEncrypt", Mode::SignAndEncrypt)];

/// The files that maps have named, with hashes of what reading them gave. A changed Secret counts as an edit of the map.
#[derive(Default)]
pub struct NamedFiles {
    hasher: RandomState,
    hashes: RefCell<HashMap<String, u64>>,
}

#[derive(Clone, Copy, PartialEq)]
enum Method {
    Anonymous,
    UserName,
    Certificate,
}

impl NamedFiles {
    fn read(&self, path: &str) -> Result<Vec<u8>> {
        let content = read_file(path);
        self.hashes.borrow_mut().insert(path.into(), self.hasher.hash_one(&content));
        content
    }

    /// Whether one of the files has changed since it was read. If so, all are forgotten.
    pub fn take_change(&self) -> bool {
        let mut hashes = self.hashes.borrow_mut();
        let has_changed = hashes.iter().any(|(path, hash)| self.hasher.hash_one(read_file(path)) != *hash);
        if has_changed {
            hashes.clear();
        }
        has_changed
    }
}

fn read_file(path: &str) -> Result<Vec<u8>> {
    let mut content = Vec::new();
    let read =
        File::open(path).and_then(|file| file.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut content));
    if read.map_err(|error| error.to_string())? > MAX_FILE_BYTES {
        return Err("it is larger than 64 KiB".into());
    }
    Ok(content)
}

/// The settings of an input that has only its endpoint.
pub fn default_server(endpoint: Endpoint) -> Server {
    Server {
        endpoint,
        policies: POLICIES.map(|(_, policy)| policy).into(),
        modes: MODES.map(|(_, mode)| mode).into(),
        identity: None,
        trust: Trust::FirstUse,
        login: Login::Anonymous,
        connect_timeout: Duration::from_secs(10),
        request_timeout: Duration::from_secs(5),
        // Telegraf's 20 minutes would let the sessions of a pod that is killed again and again use up a controller's.
        session_timeout: Duration::from_mins(1),
        locales: Vec::new(),
    }
}

pub(super) fn read(section: &Section<'_>, loader: &mut Loader<'_>) -> Result<Server> {
    let endpoint = Endpoint::parse(section.string("endpoint")?.unwrap_or("opc.tcp://localhost:4840"));
    let endpoint =
        endpoint.ok_or_else(|| section.about("endpoint", "must be a URL such as \"opc.tcp://plc:4840\""))?;
    let mut server = default_server(endpoint);
    restrict_security(section, &mut server)?;
    server.login = login(section, loader)?;
    // Telegraf's sample names files that do not exist, also where none is used.
    if server.may_sign() || server.login == Login::Certificate(None) {
        server.identity = identity(section, "certificate", "private_key", loader.named)
            .map_err(|error| format!("{error}; without certificate and private_key, both are generated"))?;
    } else {
        ignore_strings(section, &["certificate", "private_key"], " without security", loader);
    }
    server.trust = trust(section, &server.endpoint, loader)?;
    if !server.may_sign() && server.trust != Trust::FirstUse {
        if server.login == Login::Anonymous {
            return Err(
                section.about("security_policy", "must sign, or the server's certificate cannot be checked")
            );
        }
        let warning =
            "does not sign, so the server's certificate protects only the login, and not the values";
        loader.warnings.push(section.about("security_policy", warning));
    }
    for (key, timeout) in [
        ("connect_timeout", &mut server.connect_timeout),
        ("request_timeout", &mut server.request_timeout),
        ("session_timeout", &mut server.session_timeout),
    ] {
        *timeout = section.duration(key)?.filter(|own| !own.is_zero()).unwrap_or(*timeout);
        if *timeout < SHORTEST_TIMEOUT {
            return Err(section.about(key, "must be at least 100ms"));
        }
    }
    server.locales = section.strings("locales")?.into_iter().map(String::from).collect();
    Ok(server)
}

/// Warns of those of these keys that are not empty, as they are in Telegraf's sample.
fn ignore_strings(section: &Section<'_>, keys: &[&'static str], why: &str, loader: &mut Loader<'_>) {
    for key in keys.iter().filter(|key| section.string(key) != Ok(None)) {
        loader.ignore(section, &[key], why);
    }
}

fn restrict_security(section: &Section<'_>, server: &mut Server) -> Result<()> {
    let mut policies = vec![("auto", None)];
    policies.extend(POLICIES.map(|(name, policy)| (name, Some(policy))));
    // Other clients write these two without underscores.
    policies.push(("Aes128Sha256RsaOaep", Some(Some(Policy::Aes128Sha256RsaOaep))));
    policies.push(("Aes256Sha256RsaPss", Some(Some(Policy::Aes256Sha256RsaPss))));
    let mut modes = vec![("auto", None)];
    modes.extend(MODES.map(|(name, mode)| (name, Some(mode))));
    let policy = section.choice("security_policy", &policies)?.flatten();
    let mode = section.choice("security_mode", &modes)?.flatten();
    if let (Some(policy), Some(mode)) = (policy, mode)
        && policy.is_none() != (mode == Mode::None)
    {
        return Err(section.about("security_mode", "and security_policy must both be \"None\", or neither"));
    }
    if let Some(policy) = policy {
        server.policies = vec![policy];
    }
    if let Some(mode) = mode {
        server.modes = vec![mode];
    }
    Ok(())
}

fn login(section: &Section<'_>, loader: &mut Loader<'_>) -> Result<Login> {
    let methods = [
        ("Anonymous", Some(Method::Anonymous)),
        ("UserName", Some(Method::UserName)),
        ("Certificate", Some(Method::Certificate)),
        ("auto", None),
    ];
    let method = match section.choice("auth_method", &methods)?.flatten() {
        Some(method) => method,
        None if section.string("username")?.is_some() => Method::UserName,
        None if section.string("user_certificate")?.is_some() => Method::Certificate,
        None => Method::Anonymous,
    };
    let allows_plaintext = section.flag("allow_plaintext_password")?;
    if method != Method::UserName {
        ignore_strings(section, &["username", "password"], " unless auth_method is \"UserName\"", loader);
    }
    if method != Method::Certificate {
        let keys = ["user_certificate", "user_private_key"];
        ignore_strings(section, &keys, " unless auth_method is \"Certificate\"", loader);
    }
    Ok(match method {
        Method::Anonymous => Login::Anonymous,
        Method::UserName => Login::Password {
            user: secret(section, "username")?,
            password: secret(section, "password")?,
            allows_plaintext,
        },
        Method::Certificate => {
            Login::Certificate(identity(section, "user_certificate", "user_private_key", loader.named)?)
        }
    })
}

fn secret(section: &Section<'_>, key: &'static str) -> Result<String> {
    let text = section.string(key)?.ok_or_else(|| section.missing(key))?;
    if text.starts_with("@{") && text.ends_with('}') {
        return Err(
            section.about(key, "names a secret store; name a variable instead, as in \"${PASSWORD}\"")
        );
    }
    Ok(text.into())
}

/// What `parse` makes of the file that a key names.
fn load<T>(
    section: &Section<'_>,
    key: &'static str,
    named: &NamedFiles,
    parse: impl FnOnce(&[u8]) -> Result<T>,
) -> Result<Option<T>> {
    let Some(path) = section.string(key)? else { return Ok(None) };
    let parsed = named.read(path).and_then(|content| parse(&content));
    parsed
        .map(Some)
        .map_err(|error| section.about(key, &format!("names {path}, which cannot be used: {error}")))
}

fn identity(
    section: &Section<'_>,
    certificate_key: &'static str,
    private_key: &'static str,
    named: &NamedFiles,
) -> Result<Option<Rc<Identity>>> {
    let certificates = load(section, certificate_key, named, Certificate::parse_file)?;
    let Some(certificate) = certificates.into_iter().flatten().next() else {
        return if section.string(private_key)?.is_some() {
            Err(section.missing(certificate_key))
        } else {
            Ok(None)
        };
    };
    let identity = load(section, private_key, named, |file| Identity::new(certificate, file))?;
    Ok(Some(Rc::new(identity.ok_or_else(|| section.missing(private_key))?)))
}

fn trust(section: &Section<'_>, endpoint: &Endpoint, loader: &Loader<'_>) -> Result<Trust> {
    const FINGERPRINT: &str = "remote_fingerprint";
    let name = section.string("remote_name")?;
    let trusted = load(section, "remote_certificate", loader.named, Certificate::parse_file)?;
    match (trusted, section.string(FINGERPRINT)?) {
        (Some(_), Some(_)) => Err(section.about(FINGERPRINT, "excludes remote_certificate")),
        (Some(trusted), None) => {
            Ok(Trust::Certificates { trusted, name: name.unwrap_or(&endpoint.host).into() })
        }
        (None, _) if name.is_some() => Err(section.about("remote_name", "needs remote_certificate")),
        (None, Some(text)) => parse_fingerprint(text)
            .map(Trust::Fingerprint)
            .ok_or_else(|| section.about(FINGERPRINT, "must be the 64 hexadecimal digits of a SHA-256 hash")),
        (None, None) => Ok(Trust::FirstUse),
    }
}

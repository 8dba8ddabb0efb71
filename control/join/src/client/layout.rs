//! The files of a machine that has joined: one directory (`tls/` in the data directory) that appears
//! whole, by one rename, or not at all.
//!
//! ```text
//! machine.key            the machine's key, never sent
//! machine-server.crt     its certificate as a server      machine-node.crt  as a node
//! cluster.json           the cluster: trust, servers, settings
//! server-ca.crt …        authorities (a server's: with keys, see `sampan_pki`)
//! seal.keys              the store's keys, where a server joined one that seals values
//! ```
//!
//! The key is the machine's identity; it and `cluster.json` have second copies.
//! Any other one of these files may be lost: see [`Joined::is_complete`].

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use jiff::SignedDuration;
use sampan_pki::{CertificateLifetime, Identity, MachineRole, Pki, ServingNames};
use sampan_util::kept;
use serde::{Deserialize, Serialize};

use super::trust::certificate_subject;
use crate::wire::{Membership, RoleCertificate};
use crate::{JoinError, MachineKey, Member, files};

const CLUSTER_FILE: &str = "cluster.json";
const SERVER_CA_FILE: &str = "server-ca.crt";
const CLIENT_CA_FILE: &str = "client-ca.crt";
/// The store's keys as a joining server got them.
const SEAL_FILE: &str = "seal.keys";

/// A machine that is part of a cluster, from its directory.
#[derive(Debug)]
pub struct Joined {
    /// The directory.
    pub dir: PathBuf,
    /// The machine's name.
    pub name: String,
    /// Its roles.
    pub roles: Vec<MachineRole>,
    /// Its key.
    pub key: MachineKey,
    /// A certificate (PEM) for each role, over the key.
    pub certificates: Vec<RoleCertificate>,
    /// How long certificates live here.
    pub life: SignedDuration,
    /// The cluster's id; empty for the server that began it.
    pub cluster_id: String,
    /// Which generation of its authorities is trusted.
    pub generation: u64,
    /// The authorities of servers (the API's certificates), PEM.
    pub server_pem: String,
    /// The authorities of machines, PEM: what connections between machines are checked against.
    pub client_pem: String,
    /// The servers as last reported.
    pub servers: Vec<Member>,
    /// The cluster's settings.
    pub settings: BTreeMap<String, String>,
    complete: bool,
}

impl Joined {
    /// Whether all files were intact. Otherwise a certificate may be missing, or the servers and settings. A server gets
    /// them again from [`prepare_server`], an agent from [`crate::renew`].
    pub fn is_complete(&self) -> bool {
        self.complete
    }

    /// A certificate over the machine's key, and the CA (PEM) that signed it and is then discarded. With these, a machine
    /// that has lost its certificate can open its endpoint, though no connection succeeds before a renewal.
    pub fn placeholder(&self, role: MachineRole) -> Result<(Identity, String), JoinError> {
        let pki = Pki::in_memory(ServingNames::new([], []))?;
        let certificate_pem = pki.issue_machine(role, &self.name, &self.key.request()?)?;
        Ok((Identity { certificate_pem, key_pem: self.key.pem() }, pki.authorities().client_pem()))
    }

    /// The certificate for a role, with the key.
    pub fn identity(&self, role: MachineRole) -> Option<Identity> {
        let found = self.certificates.iter().find(|certificate| certificate.role == role)?;
        Some(Identity { certificate_pem: found.pem.clone(), key_pem: self.key.pem() })
    }

    /// The file with the store's keys, if the machine is a server that joined others.
    pub fn sealing_keys(&self) -> Option<PathBuf> {
        Some(self.dir.join(SEAL_FILE)).filter(|path| path.exists() || kept::copy_of(path).exists())
    }

    /// Takes over a server's answer, and writes it to disk.
    pub(crate) fn update(&mut self, answer: Membership) -> Result<(), JoinError> {
        check(&answer.certificates, &self.name, &self.roles, &self.key)
            .map_err(|what| JoinError::Damaged { path: self.dir.clone(), what })?;
        self.certificates = answer.certificates;
        self.life = SignedDuration::from_secs(answer.life_seconds);
        self.generation = answer.authority.generation;
        self.server_pem = answer.authority.server_pem;
        self.client_pem = answer.authority.client_pem;
        self.servers = answer.servers;
        self.settings = answer.settings;
        self.write()?;
        self.complete = true;
        Ok(())
    }

    /// Writes everything but the key; each file whole.
    pub(crate) fn write(&self) -> Result<(), JoinError> {
        for certificate in &self.certificates {
            files::write(&self.dir.join(certificate_file(certificate.role)), &certificate.pem)?;
        }
        if !self.roles.contains(&MachineRole::Server) {
            files::write(&self.dir.join(SERVER_CA_FILE), &self.server_pem)?;
            files::write(&self.dir.join(CLIENT_CA_FILE), &self.client_pem)?;
        }
        files::write_with_copy(&self.dir.join(CLUSTER_FILE), &self.cluster_text()?)
    }

    /// Restores the key and `cluster.json` from their second copies, or writes those. Only the machine's service calls this.
    pub fn keep_copies(&self) {
        kept::keep_with_copy(&self.dir.join(crate::KEY_FILE), self.key.pem().as_bytes());
        // Without its file, the rest is only what the certificates say.
        if let (Ok(Some((_, Source::ClusterFile))), Ok(text)) = (read_cluster(&self.dir), self.cluster_text())
        {
            kept::keep_with_copy(&self.dir.join(CLUSTER_FILE), text.as_bytes());
        }
    }

    fn cluster_text(&self) -> Result<String, JoinError> {
        let cluster = Cluster {
            name: self.name.clone(),
            roles: self.roles.clone(),
            cluster_id: self.cluster_id.clone(),
            life_seconds: self.life.as_secs(),
            generation: self.generation,
            server_pem: self.server_pem.clone(),
            client_pem: self.client_pem.clone(),
            servers: self.servers.clone(),
            settings: self.settings.clone(),
        };
        let json = serde_json::to_vec_pretty(&cluster).map_err(|error| JoinError::Damaged {
            path: self.dir.join(CLUSTER_FILE),
            what: error.to_string(),
        })?;
        Ok(String::from_utf8_lossy(&kept::with_checksum(&json)).into_owned())
    }
}

#[derive(Serialize, Deserialize)]
struct Cluster {
    name: String,
    roles: Vec<MachineRole>,
    cluster_id: String,
    life_seconds: i64,
    generation: u64,
    server_pem: String,
    client_pem: String,
    servers: Vec<Member>,
    settings: BTreeMap<String, String>,
}

/// The name with which the machine has joined, if it has.
pub fn joined_name(dir: &Path) -> Option<String> {
    read_cluster(dir).ok()?.map(|(cluster, _)| cluster.name)
}

/// Where a [`Cluster`] was read from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    ClusterFile,
    Certificates,
}

/// The content of `cluster.json`; if that is lost, the part of it that the certificates have.
fn read_cluster(dir: &Path) -> Result<Option<(Cluster, Source)>, JoinError> {
    let path = dir.join(CLUSTER_FILE);
    let text = files::read_with_copy(&path, |text| kept::from_json::<Cluster>(text.as_bytes()).is_ok())?;
    let damage = match text.map(|text| kept::from_json(text.as_bytes())) {
        Some(Ok(cluster)) => return Ok(Some((cluster, Source::ClusterFile))),
        Some(Err(error)) => {
            kept::repaired(&path, &error);
            Some(JoinError::Damaged { path, what: error.to_string() })
        }
        None => None,
    };
    let (mut name, mut roles) = (None, Vec::new());
    for role in [MachineRole::Server, MachineRole::Node] {
        let Some(pem) = files::read(&dir.join(certificate_file(role)))? else { continue };
        let user = certificate_subject(&pem).map(|(user, _)| user).unwrap_or_default();
        name = name.or(user.strip_prefix(&role.user("")).map(str::to_owned));
        roles.push(role);
    }
    let Some(name) = name else { return damage.map_or(Ok(None), Err) };
    let cluster = Cluster {
        name,
        roles,
        cluster_id: String::new(),
        life_seconds: CertificateLifetime::default().0.as_secs(),
        generation: 0,
        server_pem: files::read(&dir.join(SERVER_CA_FILE))?.unwrap_or_default(),
        client_pem: files::read(&dir.join(CLIENT_CA_FILE))?.unwrap_or_default(),
        servers: Vec::new(),
        settings: BTreeMap::new(),
    };
    Ok(Some((cluster, Source::Certificates)))
}

/// What the directory holds; `None` where the machine has not joined by it. Changes nothing.
///
/// Errors: the key is missing or damaged, or no file has the machine's name.
pub fn joined(dir: &Path) -> Result<Option<Joined>, JoinError> {
    let Some((cluster, source)) = read_cluster(dir)? else { return Ok(None) };
    let Some(key) = MachineKey::load(dir)? else {
        return Err(JoinError::Damaged { path: dir.join(crate::KEY_FILE), what: "is missing".to_owned() });
    };
    let mut certificates = Vec::new();
    for role in &cluster.roles {
        let path = dir.join(certificate_file(*role));
        let Some(pem) = files::read(&path)? else { continue };
        if fits(&pem, &role.user(&cluster.name), &key) && sampan_pki::is_signed_by(&pem, &cluster.client_pem)
        {
            certificates.push(RoleCertificate { role: *role, pem });
        } else {
            kept::repaired(&path, "its name, its key or its signature does not match");
        }
    }
    let has = |name: &str, pem: &str| {
        let path = dir.join(name);
        let is_same = files::read(&path).is_ok_and(|held| held.as_deref() == Some(pem));
        if !is_same {
            kept::repaired(&path, format_args!("it differs from what {CLUSTER_FILE} says"));
        }
        is_same
    };
    // A server's CA files belong to its `Pki`.
    let has_authorities = cluster.roles.contains(&MachineRole::Server)
        || has(SERVER_CA_FILE, &cluster.server_pem) && has(CLIENT_CA_FILE, &cluster.client_pem);
    let complete =
        source == Source::ClusterFile && certificates.len() == cluster.roles.len() && has_authorities;
    Ok(Some(Joined {
        dir: dir.to_owned(),
        name: cluster.name,
        roles: cluster.roles,
        key,
        certificates,
        life: SignedDuration::from_secs(cluster.life_seconds),
        cluster_id: cluster.cluster_id,
        generation: cluster.generation,
        server_pem: cluster.server_pem,
        client_pem: cluster.client_pem,
        servers: cluster.servers,
        settings: cluster.settings,
        complete,
    }))
}

/// What a server needs before its store is open: a key, and certificates from the authorities that it
/// holds itself, in the directory of `pki`. The first server of a cluster gets them in this way, and
/// every server whose name or roles have changed or that has lost a file; what is there already and fits stays. Names must be
/// recorded once the store is open ([`crate::JoinService::record_self`]).
pub fn prepare_server(dir: &Path, pki: &Pki, name: &str, roles: &[MachineRole]) -> Result<Joined, JoinError> {
    let found = joined(dir)?;
    if let Some(found) = &found
        && (found.name != name || found.roles != roles)
    {
        tracing::info!(was = found.name, name, "this server's name or roles have changed");
    }
    let trust = pki.trust().borrow().clone();
    // Earlier versions issued certificates that end before they begin if the clock was not set.
    let is_dated = |found: &Joined| {
        found.certificates.iter().all(|one| sampan_pki::not_after(&one.pem).is_ok_and(sampan_clock::is_set))
    };
    let (cluster_id, servers, settings) = match found {
        Some(found) if found.complete && found.name == name && found.roles == roles && is_dated(&found) => {
            return Ok(found);
        }
        Some(found) => (found.cluster_id, found.servers, found.settings),
        None => Default::default(),
    };
    let key = MachineKey::load_or_create(dir)?;
    let joined = Joined {
        certificates: issue(pki, &key, name, roles)?,
        dir: dir.to_owned(),
        name: name.to_owned(),
        roles: roles.to_vec(),
        key,
        life: pki.life(),
        cluster_id,
        generation: trust.generation,
        server_pem: trust.server_pem,
        client_pem: trust.client_pem,
        servers,
        settings,
        complete: true,
    };
    joined.write()?;
    Ok(joined)
}

/// Certificates for this machine from authorities that it holds itself.
pub(crate) fn issue(
    pki: &Pki,
    key: &MachineKey,
    name: &str,
    roles: &[MachineRole],
) -> Result<Vec<RoleCertificate>, JoinError> {
    let request = key.request()?;
    let issue = |role: &MachineRole| {
        Ok(RoleCertificate { role: *role, pem: pki.issue_machine(*role, name, &request)? })
    };
    roles.iter().map(issue).collect()
}

/// Where a machine prepares to join: beside the directory that it will have.
pub(crate) fn staging(dir: &Path) -> PathBuf {
    let mut name = dir.file_name().unwrap_or_default().to_owned();
    name.push(".joining");
    dir.with_file_name(name)
}

/// Writes everything into the staging directory, and renames that to its final name.
pub(crate) fn commit_membership(
    dir: &Path,
    key: MachineKey,
    (name, roles): (&str, &[MachineRole]),
    answer: Membership,
) -> Result<Joined, JoinError> {
    let staging = staging(dir);
    let damaged = |what| JoinError::Damaged { path: staging.clone(), what };
    check(&answer.certificates, name, roles, &key).map_err(damaged)?;
    if let Some(shared) = &answer.shared {
        for (name, text) in &shared.files {
            // A server is trusted with the names, but a path is refused.
            if name.contains('/') || name.starts_with('.') {
                return Err(damaged(format!("the server sent an invalid file name {name:?}")));
            }
            files::write(&staging.join(name), text)?;
        }
        if let Some(keys) = &shared.sealing_keys {
            files::write(&staging.join(SEAL_FILE), keys)?;
        }
    }
    let mut joined = Joined {
        dir: staging.clone(),
        name: name.to_owned(),
        roles: roles.to_vec(),
        key,
        certificates: answer.certificates,
        life: SignedDuration::from_secs(answer.life_seconds),
        cluster_id: answer.authority.cluster_id,
        generation: answer.authority.generation,
        server_pem: answer.authority.server_pem,
        client_pem: answer.authority.client_pem,
        servers: answer.servers,
        settings: answer.settings,
        complete: true,
    };
    joined.write()?;
    files::rename(&staging, dir)?;
    dir.clone_into(&mut joined.dir);
    Ok(joined)
}

/// Checks that there is a certificate for each role, over this key and with this name.
fn check(
    certificates: &[RoleCertificate],
    name: &str,
    roles: &[MachineRole],
    key: &MachineKey,
) -> Result<(), String> {
    for role in roles {
        let found = certificates.iter().find(|certificate| certificate.role == *role);
        if !found.is_some_and(|certificate| fits(&certificate.pem, &role.user(name), key)) {
            return Err(format!(
                "there is no certificate for {} that matches this machine's key",
                role.user(name)
            ));
        }
    }
    Ok(())
}

/// Whether a certificate has this user name and this key.
fn fits(pem: &str, user: &str, key: &MachineKey) -> bool {
    certificate_subject(pem).is_some_and(|(named, over)| named == user && over == key.id())
}

fn certificate_file(role: MachineRole) -> &'static str {
    match role {
        MachineRole::Server => "machine-server.crt",
        MachineRole::Node => "machine-node.crt",
    }
}

//! Saves the running server's state, inspects snapshots, and restores them to a stopped server.

pub(crate) mod data;
#[cfg_attr(not(feature = "etcd"), path = "no_etcd.rs")]
mod etcd;

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use jiff::Timestamp;
use sampan_backup::{
    Attempt, BackupError, Contents, Destination, Existing, Passphrase, SaveOptions, Seal, Shape, Summary,
};
use sampan_join::AdminClient;
use sampan_recovery::machine::OnExisting;
use sampan_recovery::{PartsReader, SharedFiles, Survey};
use tokio::io::AsyncRead;
use tokio_util::io::StreamReader;

use super::Notice;
use sampan_base::data_dir;
use sampan_base::error::{CommandError, WithContext};
use sampan_base::mode::Mode;
use sampan_config::args::{OnExistingData, OnOtherKeys, RestoreDataArgs, S3Args, SaveDataArgs};
use sampan_config::snapshot_text;
use sampan_dev::clusters::select::Access;
use sampan_dev::selected_dir;
use sampan_roles::server::cluster_keys;
use sampan_roles::server::cluster_secret::ClusterSecret;
use sampan_roles::server::snapshots;
use sampan_roles::server::staged_restore::{self, Finished, Lock, Restore};
use sampan_roles::stopped::check_stopped;

/// How many bytes of a file are read at a time. Each read is a job for another thread.
const READ_BUFFER: usize = 256 << 10;

pub(crate) fn runtime() -> Result<tokio::runtime::Runtime, CommandError> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .with_context(|| "failed to start the async runtime".to_owned())
}

/// The snapshot that a command works with.
pub(crate) struct SnapshotRef {
    text: String,
    location: sampan_backup::Location,
    passphrase: Option<Passphrase>,
    /// The open file, which stays readable after the process has become the owner of the data directory.
    file: Option<Arc<File>>,
    shared: SharedFiles,
}

impl SnapshotRef {
    pub(crate) fn new(
        text: &str,
        s3: &S3Args,
        passphrase_file: Option<PathBuf>,
    ) -> Result<Self, CommandError> {
        check_s3(text, s3)?;
        let given = snapshot_text::of_command(s3);
        let unusable = || "invalid snapshot location".to_owned();
        let location = given.location(text, &|name| std::env::var(name).ok()).with_context(unusable)?;
        let passphrase = passphrase_file.as_deref().map(Passphrase::from_file).transpose();
        let passphrase = passphrase.with_context(|| "--passphrase-file".to_owned())?;
        let shared = SharedFiles::open(&location.destination);
        Ok(Self { text: text.to_owned(), location, passphrase, file: None, shared })
    }

    /// The same with a passphrase that is in no file.
    pub(crate) fn with_passphrase(self, passphrase: Option<Passphrase>) -> Self {
        Self { passphrase, ..self }
    }

    /// Opens the snapshot for reading, if it is a file.
    pub(crate) fn open(mut self) -> Result<Self, CommandError> {
        if !self.text.starts_with("s3://") {
            self.file = Some(Arc::new(File::open(&self.text).with_context(|| self.unusable())?));
        }
        Ok(self)
    }

    /// Takes the passphrase of the cluster with this data directory, if none was given and the snapshot has that one.
    pub(crate) async fn unlock(&mut self, data_dir: Option<&Path>) {
        if self.passphrase.is_none()
            && let Some(Ok(secret)) = data_dir.map(ClusterSecret::read)
            && self.is_sealed().await
            && !matches!(self.open_with(Some(&secret.passphrase())).await, Err(BackupError::PassphraseWrong))
        {
            self.passphrase = Some(secret.passphrase());
        }
    }

    /// Whether it has the cluster's keys.
    pub(crate) async fn has_keys(&self) -> bool {
        self.open_with(self.passphrase.as_ref()).await.is_ok_and(|contents| contents.private().is_some())
    }

    fn unusable(&self) -> String {
        format!("the snapshot {} cannot be used", self.text)
    }

    /// Its bytes from the beginning. Several readers do not disturb each other.
    async fn read(&self) -> Result<Box<dyn AsyncRead + Send + Unpin>, BackupError> {
        let Some(file) = self.file.clone() else { return self.location.read().await };
        let next = move |offset: u64| {
            let file = Arc::clone(&file);
            let read = tokio::task::spawn_blocking(move || {
                let mut buffer = vec![0; READ_BUFFER];
                let length = file.read_at(&mut buffer, offset)?;
                buffer.truncate(length);
                io::Result::Ok((length > 0).then(|| (Bytes::from(buffer), offset + length as u64)))
            });
            async { read.await? }
        };
        Ok(Box::new(StreamReader::new(Box::pin(futures::stream::try_unfold(0, next)))))
    }

    /// Reads and checks the whole snapshot.
    async fn summary(&self) -> Result<Summary, CommandError> {
        let summary =
            async { sampan_backup::status_stream(self.read().await?, self.passphrase.as_ref()).await };
        summary.await.map_err(|error| self.refuse(error, "cannot be used"))
    }

    async fn open_with(&self, passphrase: Option<&Passphrase>) -> Result<Contents, BackupError> {
        sampan_backup::open_stream(self.read().await?, passphrase).await
    }

    async fn contents(&self) -> Result<Contents, CommandError> {
        self.open_with(self.passphrase.as_ref()).await.map_err(|error| self.refuse(error, "cannot be used"))
    }

    /// Whether it needs a passphrase.
    async fn is_sealed(&self) -> bool {
        matches!(self.open_with(None).await, Err(BackupError::PassphraseNeeded))
    }

    /// A reader of its parts, from the beginning.
    pub(crate) async fn parts(&self) -> Result<PartsReader, CommandError> {
        let opened =
            async { sampan_backup::PartsReader::open(self.read().await?, self.passphrase.as_ref()).await };
        let backup = opened.await.map_err(|error| self.refuse(error, "cannot be used"))?;
        Ok(PartsReader::new(backup, self.shared.clone()))
    }

    /// Reads and checks the whole snapshot, with its parts.
    pub(crate) async fn survey(&self) -> Result<Survey, CommandError> {
        sampan_recovery::survey(self.parts().await?).await.with_context(|| self.unusable())
    }

    /// The file if it is a snapshot from etcdctl.
    async fn of_etcd(&self) -> Result<Option<File>, CommandError> {
        let Some(file) = &self.file else { return Ok(None) };
        let found = etcd::find(file.try_clone().with_context(|| self.unusable())?).await;
        if found.is_some() && self.passphrase.is_some() {
            let why = "is in etcd's format, which is never encrypted; leave out --passphrase-file";
            return Err(CommandError::new(format!("the snapshot {} {why}", self.text)));
        }
        Ok(found)
    }

    fn refuse(&self, error: BackupError, what: &str) -> CommandError {
        let mend = match &error {
            BackupError::Exists { .. } => "; --force replaces it",
            BackupError::PassphraseNeeded => {
                "; name its file with --passphrase-file. If you gave none when you saved it, it is what 'sampan snapshot passphrase' has printed on that cluster"
            }
            _ => "",
        };
        let text = format!("the snapshot {} {what}: {}{mend}", self.text, sampan_util::error::chain(&error));
        CommandError::caused(text, error)
    }
}

/// Refuses options about S3 that do not apply to this snapshot, so that none is silently ignored.
fn check_s3(text: &str, s3: &S3Args) -> Result<(), CommandError> {
    if !text.starts_with("s3://") && *s3 != S3Args::default() {
        return Err(CommandError::new(format!(
            "{text} is a file; --snapshot-s3-… options are for s3://BUCKET/NAME"
        )));
    }
    if s3.snapshot_s3_bucket.is_some() || s3.snapshot_s3_folder.is_some() {
        return Err(CommandError::new(
            "specify the snapshot's bucket and prefix in its URL: s3://BUCKET/FOLDER/NAME",
        ));
    }
    Ok(())
}

/// What an operation says about its snapshot.
pub(crate) struct Outcome {
    /// Lines about it and its parts.
    pub(crate) description: String,
    /// What it leaves out by choice.
    pub(crate) warnings: Vec<String>,
    /// Why it is not sound, if it is not.
    pub(crate) shortfall: Option<String>,
}

/// The cluster's own passphrase of snapshots, and a warning if its problem cannot be ended.
pub(crate) async fn passphrase(data_dir: &Path) -> Result<(Passphrase, Option<String>), CommandError> {
    let secret = ClusterSecret::read(data_dir)?;
    let recorded = async {
        let client = data::client(Access::Read, Some(data_dir.to_owned()))?;
        snapshots::record_fetched(&secret, client)
            .await
            .with_context(|| "the server does not respond".to_owned())
    };
    let warning = recorded.await.err().map(|error| {
        format!(
            "the list of problems asks for the passphrase until you fetch it from a server that runs: {}",
            sampan_util::error::chain(&error)
        )
    });
    Ok((secret.passphrase(), warning))
}

/// Saves the state of the server with this client and data directory.
pub(crate) async fn save(
    one: &SnapshotRef,
    force: bool,
    with_keys: bool,
    contents: &SaveDataArgs,
    (client, data_dir): (AdminClient, PathBuf),
    notice: Notice<'_>,
) -> Result<Outcome, CommandError> {
    let refuse = |error| one.refuse(error, "cannot be saved");
    if let Destination::Directory(directory) = &one.location.destination
        && let Err(missing) = sampan_process::mounts::removable::find(directory, None)
    {
        return Err(refuse(BackupError::NotMounted { mount_point: missing.0 }));
    }
    let saving = data::Saving::prepare(&data_dir, contents).await?;
    let known = sampan_join::joined(&data_dir.join("tls")).ok().flatten();
    let (cluster, name) = known.map(|known| (known.cluster_id, known.name)).unwrap_or_default();
    let mut warnings = Vec::new();
    let mut passphrase = one.passphrase.clone();
    // Keys and data are never saved as plain text.
    if passphrase.is_none() && (with_keys || !contents.without_data) {
        passphrase = Some(ClusterSecret::read(&data_dir)?.passphrase());
        warnings.push("another machine needs this cluster's passphrase for the snapshot: keep what 'sampan snapshot passphrase' prints".to_owned());
    }
    let private = match with_keys {
        true => Some(
            cluster_keys::read(&data_dir)
                .with_context(|| format!("the cluster's keys in {} cannot be read", data_dir.display()))?,
        ),
        false => None,
    };
    let mut options = SaveOptions {
        origin: snapshot_text::origin(cluster, &name),
        created: Timestamp::now(),
        seal: passphrase.map(Seal::new),
        private,
        existing: if force { Existing::Replace } else { Existing::Refuse },
        shared: Vec::new(),
    };
    let mut description = String::new();
    for attempt in Attempt::ALL {
        let parts = saving.begin(attempt, notice).await;
        let snapshot =
            client.snapshot().await.with_context(|| "failed to get a snapshot from the server".to_owned())?;
        options.created = Timestamp::now();
        match sampan_backup::save_with_parts(snapshot, parts, &one.location, &options).await {
            Err(BackupError::Outdated { why }) if attempt == Attempt::Repeatable => {
                notice(&format!("{why}; beginning again"));
            }
            saved => {
                description = describe(&saved.map_err(refuse)?);
                break;
            }
        }
    }
    if !with_keys {
        warnings.push(
            "a new machine cannot restore this snapshot alone, because it lacks the cluster's keys"
                .to_owned(),
        );
    }
    Ok(saving.conclude(description, warnings))
}

pub(crate) async fn status(one: &SnapshotRef) -> Result<Outcome, CommandError> {
    let mut warnings = Vec::new();
    if let Some(file) = one.of_etcd().await? {
        return Ok(Outcome {
            description: etcd::describe(file, &one.text).await?,
            warnings,
            shortfall: None,
        });
    }
    let survey = if one.passphrase.is_some() || !one.is_sealed().await {
        one.survey().await?
    } else {
        warnings.push("without its passphrase, only the snapshot's hash was checked".to_owned());
        Survey { summary: one.summary().await?, parts: Vec::new() }
    };
    let summary = &survey.summary;
    let mut lacks = Vec::from_iter(data::unsound(&survey.parts));
    // The store's own last good snapshot is not meant for a new machine.
    if summary.shape != Shape::Bare && !summary.private {
        lacks.push("the cluster's keys".to_owned());
    }
    if summary.shape != Shape::Bare && !summary.has_parts() {
        lacks.push("the data of claims".to_owned());
    }
    if !summary.opened && sampan_backup::is_incomplete(&one.location).await {
        lacks.push("some of its data".to_owned());
    }
    let shortfall = (!lacks.is_empty())
        .then(|| format!("the snapshot is not sound: a new machine would lack {}", lacks.join(", and ")));
    Ok(Outcome { description: describe(summary) + &data::describe(&survey), warnings, shortfall })
}

pub(crate) async fn restore(
    one: &SnapshotRef,
    on_other: Option<OnOtherKeys>,
    options: &RestoreDataArgs,
    given: Option<PathBuf>,
    announce: &dyn Fn(&Path),
) -> Result<Outcome, CommandError> {
    let no_keys = || {
        let why = "contains no keys; --on-other-keys is for those that do";
        CommandError::new(format!("the snapshot {} {why}", one.text))
    };
    // The whole snapshot is checked before anything is announced or changed.
    let (mut snapshot, survey, keys): (Box<dyn AsyncRead + Send + Unpin>, _, _) = match one.of_etcd().await? {
        Some(file) => (Box::new(etcd::contents(file, &one.text).await?), None, None),
        None => {
            let survey = one.survey().await?;
            let contents = one.contents().await?;
            let keys = contents.private().cloned();
            (Box::new(contents), Some(survey), keys)
        }
    };
    let data_dir = match (&keys, given) {
        (None, _) if on_other.is_some() => return Err(no_keys()),
        (None, given) if survey.is_some() => selected_dir::existing(given)
            .map_err(|error| CommandError::caused(without_keys(&one.text), error))?,
        (Some(_), Some(given)) => data_dir::choose(Mode::Server, Some(given))?,
        (_, given) => selected_dir::existing(given)?,
    };
    if keys.is_some() {
        data_dir::prepare(&data_dir)?;
    }
    announce(&data_dir);
    check_stopped(&data_dir)?;
    let lock = Lock::acquire(&data_dir).await?;
    let summary = survey.as_ref().map(|survey| &survey.summary);
    // If an interrupted restore cannot be finished, this one takes its place.
    let interrupted = staged_restore::finish(&lock, &data_dir).await;
    if let Ok(Some(finished)) = &interrupted
        && summary.is_some_and(|summary| finished.sha256.as_ref() == Some(&summary.sha256))
    {
        return Ok(restored(&data_dir, finished, survey.as_ref()));
    }

    let node = summary.and_then(|summary| summary.node.as_ref());
    let (machine, is_successor) = data::target(&data_dir, node, on_other, options)
        .with_context(|| "nothing was restored".to_owned())?;
    let on_existing = match options.on_existing_data {
        None => OnExisting::Refuse,
        Some(OnExistingData::Keep) => OnExisting::Keep,
        Some(OnExistingData::Replace) => OnExisting::Replace,
    };
    let restore = Restore {
        source: &one.text,
        machine,
        is_successor,
        keys,
        on_other_keys: on_other,
        on_existing,
        label: data::label(),
    };
    let backup = match &survey {
        Some(survey) => Some((survey, one.parts().await?)),
        None => None,
    };
    match (Box::pin(restore.run(&lock, &mut snapshot, backup)).await, interrupted) {
        (Ok(finished), _) => Ok(restored(&data_dir, &finished, survey.as_ref())),
        (Err(error), Ok(_)) => Err(error),
        (Err(error), Err(earlier)) => Err(CommandError::caused(sampan_util::error::chain(&error), earlier)),
    }
}

/// The message for a snapshot without keys, which can only be restored with the keys of the cluster from which it was
/// taken.
fn without_keys(text: &str) -> String {
    format!(
        "the snapshot {text} contains no keys, and its data is encrypted with those of its cluster: restore it in the data \
         directory of a server that has them, or restore one that contains them"
    )
}

fn restored(data_dir: &Path, finished: &Finished, survey: Option<&Survey>) -> Outcome {
    let Finished { source, revision, of_keys, of_data, blocked, .. } = finished;
    let of_data: String = of_data.iter().flat_map(|line| [line, "\n"]).collect();
    let description = format!(
        "{of_keys}{} now holds the state of {source} (revision {revision}), as a new cluster of this server alone; any earlier database was moved to a directory damaged-* within it\n{}{of_data}",
        data_dir.join("db").display(),
        revocations(&data_dir.join("tls"))
    );
    let unsound = survey.and_then(|survey| data::unsound(&survey.parts));
    let mut faults = Vec::from_iter(unsound.map(|parts| format!("it has no sound copy of {parts}")));
    faults.extend(blocked.iter().map(|directory| format!("without {directory}")));
    let shortfall =
        (!faults.is_empty()).then(|| format!("the snapshot is restored, but {}", faults.join(", and ")));
    Outcome { description, warnings: Vec::new(), shortfall }
}

/// Says which revocations outlast the restore, and which cannot.
fn revocations(tls: &Path) -> String {
    let file = tls.join(sampan_pki::REVOCATIONS_FILE);
    match sampan_pki::stored_revocations(tls) {
        Ok(Some(known)) => format!(
            "The server keeps the {} revocations of certificates, join tokens and machines in {}.\nWARNING: what was \
             revoked while this server was off, or after that file was copied here, is valid again, and so are bindings, \
             service accounts and Secrets with tokens that were deleted after the snapshot: revoke and delete them again.\n",
            known.iter().count(),
            file.display()
        ),
        Ok(None) | Err(_) => format!(
            "WARNING: this machine does not know what was revoked after the snapshot: such certificates, join tokens and \
             machines are valid again, and so are deleted bindings, service accounts and Secrets with tokens. Before the \
             start, copy {} from a former server. Otherwise revoke them again; 'sampan certificate revoke \
             --issued-before now' revokes all users' certificates.\n",
            file.display()
        ),
    }
}

fn describe(summary: &Summary) -> String {
    let or = |text: &Option<String>| match text.as_deref() {
        None | Some("") => "unknown".to_owned(),
        Some(text) => text.to_owned(),
    };
    let created = summary.created.map_or_else(|| "unknown".to_owned(), |at| at.to_string());
    format!(
        "created   {created}\ncluster   {}\nnode      {}\nversion   {}\nrevision  {}\nkeys      {}\nsize      {}\nsha256    {}\nsealed    {}\nidentity  {}\n{}",
        or(&summary.cluster),
        or(&summary.node),
        or(&summary.version),
        summary.revision,
        summary.keys,
        summary.size,
        summary.sha256,
        if summary.sealed { "yes" } else { "no" },
        if summary.private { "inside: CAs, token key, encryption keys" } else { "not inside" },
        summary.cost.map(|cost| format!("kdf       {cost}\n")).unwrap_or_default(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_passphrase_file_is_reported_under_the_commands_own_option() {
        let result = SnapshotRef::new("file", &S3Args::default(), Some("/nowhere/p".into()));
        let message = sampan_util::error::chain(&result.err().unwrap());
        assert_eq!(message, "--passphrase-file: /nowhere/p does not exist");
    }

    #[test]
    fn options_about_s3_are_never_ignored() {
        let bucket = S3Args { snapshot_s3_bucket: Some("b".into()), ..S3Args::default() };
        let region = S3Args { snapshot_s3_region: Some("r".into()), ..S3Args::default() };
        for (text, s3, good) in [
            ("file", S3Args::default(), true),
            ("file", region.clone(), false),
            ("s3://b/n", S3Args::default(), true),
            ("s3://b/n", region, true),
            ("s3://b/n", bucket, false),
        ] {
            assert_eq!(check_s3(text, &s3).is_ok(), good, "{text} {s3:?}");
        }
    }
}

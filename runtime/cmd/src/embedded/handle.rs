//! What a program does with its running cluster: the work of the commands, and calls of Services.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::Stream;
use http::{Request, Response};
use sampan_backup::Passphrase;
use sampan_images::{ImageSource, Library};
use sampan_manifests::Applier;
use sampan_network::Proxy;
use sampan_upgrade::{Directory, control};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;

use super::error::{Error, Rejection};
use super::problem::Problem;
use super::update::{Update, UpdateRule};
use super::{blocking, services};
use crate::operations::bundle::{OfferError, Received, rejected};
use crate::operations::image::{self, Importer};
use crate::operations::snapshot::{self, SnapshotRef};
use sampan_base::error::{CommandError, WithContext};
use sampan_base::features::CONTROL_PLANE;
use sampan_config::args::{S3Args, SaveDataArgs};
use sampan_config::settings::NodeSettings;
use sampan_dev::admin_client;
use sampan_dev::api_client::{self, Kubeconfig, Retry, Route};
use sampan_process::supervisor::ProxySlot;
use sampan_roles::server::factory_bundle::public_keys;

/// The field manager of the objects that the program applies.
const MANAGER: &str = "sampan-library";
/// How often the problems are listed for a watch. A server reads most of its objects for that.
const PROBLEMS_INTERVAL: Duration = Duration::from_secs(5);

/// The calls of a running [`Cluster`](crate::Cluster). Clones share it, and none keeps it running.
#[derive(Clone, Debug)]
pub struct Handle(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    node: NodeSettings,
    kubeconfig: PathBuf,
    proxy: ProxySlot,
    ended: CancellationToken,
}

impl Handle {
    pub(super) fn new(
        node: NodeSettings,
        kubeconfig: PathBuf,
        proxy: ProxySlot,
        ended: CancellationToken,
    ) -> Self {
        Self(Arc::new(Shared { node, kubeconfig, proxy, ended }))
    }

    pub(super) fn node(&self) -> &NodeSettings {
        &self.0.node
    }

    pub(super) fn kubeconfig(&self) -> &Path {
        &self.0.kubeconfig
    }

    pub(super) fn client(&self) -> Result<kube::Client, Error> {
        let context = Kubeconfig::read(self.kubeconfig()).and_then(|file| file.context(None));
        let client = context.and_then(|context| api_client::connect(&context, Route::Local, Retry::WhenBusy));
        client.map_err(|error| Error::Request(error.into()))
    }

    /// Creates or updates the objects in a text of YAML or JSON, as the directory `manifests` would, and returns the API's
    /// warnings. It does not wait until they are ready, and prunes nothing.
    ///
    /// # Errors
    /// [`Error::Operation`] if the text has a mistake; nothing was applied then. [`Error::Request`] at the first object that the
    /// API refuses.
    pub async fn apply(&self, manifests: &str) -> Result<Vec<String>, Error> {
        let mut loaded = sampan_manifests::parse(Path::new("manifests"), manifests);
        if let Some(mistake) = loaded.errors.into_iter().next() {
            return Err(Error::Operation(mistake.into()));
        }
        if loaded.manifests.is_empty() {
            return Err(Error::Operation("the text has no Kubernetes object".into()));
        }
        sampan_manifests::sort(&mut loaded.manifests);
        let applier = Applier::new(self.client()?, MANAGER);
        let mut warnings = Vec::new();
        for manifest in &loaded.manifests {
            let applied = Box::pin(applier.apply(&manifest.object)).await;
            warnings
                .extend(applied.map_err(|error| Error::Request(manifest.error(error.to_string()).into()))?.2);
        }
        Ok(warnings)
    }

    /// Stores and compiles an image under a name, as `sampan image import` does, and returns its ID.
    ///
    /// # Errors
    /// [`Error::Operation`] if the file has no image that can run. An earlier image keeps the name then.
    pub async fn import_image(&self, name: &str, file: &Path) -> Result<String, Error> {
        let (node, name, file) = (self.node().clone(), name.to_owned(), file.to_owned());
        blocking::run(move || {
            let NodeSettings { data_dir, compiler, interfaces, .. } = node;
            let importer = Importer { compiler, interfaces, notice: &log, has_terminal: false };
            let library = Library::open(&data_dir.join("images"));
            let library = library.with_context(|| "the images cannot be used".to_owned())?;
            image::import(&importer, &library, &data_dir, &name, &ImageSource::new(file))
        })
        .await
    }

    /// Verifies a bundle with the public keys in the file `key`, and begins the update to it, as `sampan bundle apply` does.
    ///
    /// # Errors
    /// [`Error::Operation`] if the bundle is rejected, or this is an agent.
    pub async fn apply_bundle(&self, file: &Path, key: &Path, rule: UpdateRule) -> Result<Update, Error> {
        let (this, file, key) = (self.clone(), file.to_owned(), key.to_owned());
        blocking::run(move || {
            let data_dir = &this.node().data_dir;
            if image::is_agent(data_dir) {
                return Err(CommandError::new("only a server installs a bundle"));
            }
            let received = Received::verify(data_dir, &file, &public_keys(&key)?);
            let received = received.map_err(Rejection).with_context(|| rejected(&file))?;
            let inbox = received.offer(data_dir, rule.permission()).map_err(|error| match error {
                OfferError::Refused { why, .. } => {
                    CommandError::caused(rejected(&file), Rejection(why.into()))
                }
                OfferError::Failed(error) => error,
            })?;
            Ok(Update::new(inbox, received.bundle, this.0.ended.clone()))
        })
        .await
    }

    /// Saves a server's objects, keys and claims in a new file, as `sampan snapshot save` does. Without a passphrase it has
    /// [the cluster's own](Self::snapshot_passphrase). Returns warnings.
    ///
    /// # Errors
    /// [`Error::Operation`], also if the file was written but lacks a sound copy of some data.
    pub async fn save_snapshot(&self, file: &Path, passphrase: Option<&str>) -> Result<Vec<String>, Error> {
        let (one, data_dir) = (snapshot_file(file, passphrase)?, self.node().data_dir.clone());
        blocking::run(move || {
            CONTROL_PLANE.require("a snapshot")?;
            if !matches!(sampan_join::joined(&data_dir.join("tls")), Ok(Some(_)))
                || image::is_agent(&data_dir)
            {
                return Err(CommandError::new("only a server has snapshots; see Builder::server"));
            }
            let contents = SaveDataArgs::default();
            let saved = snapshot::runtime()?.block_on(async {
                snapshot::save(&one, false, true, &contents, admin_client::client(Some(data_dir))?, &log)
                    .await
            })?;
            saved.shortfall.map_or(Ok(saved.warnings), |shortfall| Err(CommandError::new(shortfall)))
        })
        .await
    }

    /// The passphrase with which this cluster encrypts its snapshots if it is given none, as `sampan snapshot passphrase` prints it.
    /// A new or a reset device needs it, so the owner must keep it. The list of problems stops asking for that.
    ///
    /// # Errors
    /// [`Error::Operation`] on an agent.
    pub async fn snapshot_passphrase(&self) -> Result<String, Error> {
        let data_dir = self.node().data_dir.clone();
        blocking::run(move || {
            CONTROL_PLANE.require("a snapshot")?;
            let (passphrase, warning) = snapshot::runtime()?.block_on(snapshot::passphrase(&data_dir))?;
            warning.iter().for_each(|warning| log(warning));
            Ok(passphrase.reveal().to_owned())
        })
        .await
    }

    /// The list of what is wrong, as `sampan health` has it.
    ///
    /// # Errors
    /// [`Error::Request`] if the server or agent does not respond.
    pub async fn problems(&self) -> Result<Vec<Problem>, Error> {
        let status = control::call(&Directory::new(&self.node().data_dir), control::Request::Problems).await;
        Ok(status.map_err(|error| Error::Request(error.into()))?.list.into_iter().map(Problem).collect())
    }

    /// That list at once, and again within seconds of each change. The stream goes on after an error, and ends with the
    /// cluster.
    pub fn watch_problems(&self) -> impl Stream<Item = Result<Vec<Problem>, Error>> + Send + Unpin + use<> {
        let next = |(this, last, mut pause): (Self, Option<Vec<Problem>>, Duration)| async move {
            loop {
                let listing = async {
                    tokio::time::sleep(pause).await;
                    this.problems().await
                };
                let listed = this.0.ended.run_until_cancelled(listing).await?;
                pause = PROBLEMS_INTERVAL;
                let now = listed.as_ref().ok().cloned();
                if now.is_none() || now != last {
                    return Some((listed, (this, now, pause)));
                }
            }
        };
        Box::pin(futures::stream::unfold((self.clone(), None, Duration::ZERO), next))
    }

    /// Opens a TCP connection to the Service `NAME`, which is in the namespace `default`, or `NAME.NAMESPACE`. For network
    /// policies, it comes from the node.
    ///
    /// # Errors
    /// [`Error::Service`] if the Service has no such port, or no endpoint that accepts the connection.
    pub async fn connect(
        &self,
        service: &str,
        port: u16,
    ) -> Result<impl AsyncRead + AsyncWrite + Send + Unpin + use<>, Error> {
        services::connect(&self.proxy()?, service, port).await.map_err(Error::Service)
    }

    /// Sends a request to the Service that its URL names, such as `http://shop.default:8080/orders`. It has no timeout.
    ///
    /// # Errors
    /// As for [`Self::connect`], and if the response is invalid or has a body of more than 1 MiB.
    pub async fn request(&self, request: Request<Bytes>) -> Result<Response<Bytes>, Error> {
        services::send(&self.proxy()?, request).await.map_err(Error::Service)
    }

    fn proxy(&self) -> Result<Proxy, Error> {
        self.0.proxy.get().ok_or_else(|| Error::Service("this machine's node does not run".into()))
    }
}

/// The snapshot in a file.
pub(super) fn snapshot_file(file: &Path, passphrase: Option<&str>) -> Result<SnapshotRef, Error> {
    let named = || -> Result<_, super::error::Cause> {
        let path = std::path::absolute(file)?;
        let text = path.to_str().ok_or("the snapshot's path is not UTF-8")?;
        let passphrase = passphrase.map(Passphrase::new).transpose()?;
        Ok(SnapshotRef::new(text, &S3Args::default(), None)?.with_passphrase(passphrase))
    };
    named().map_err(Error::Operation)
}

fn log(remark: &str) {
    tracing::warn!("{remark}");
}

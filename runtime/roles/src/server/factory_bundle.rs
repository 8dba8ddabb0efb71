//! Offers the factory's bundle to a new cluster, as `sampan bundle apply` would before the first start.

use std::path::Path;

use sampan_bundle::PublicKey;
use sampan_releases::{Inbox, Permission};

use sampan_base::error::{CommandError, WithContext};
use sampan_config::settings::{FactoryBundle, Settings};

/// Offers the bundle if the machine is new. It must be called before keys and database are created, so that a start
/// which is cut short offers it again.
pub(super) async fn offer_if_new(settings: &Settings) -> Result<(), CommandError> {
    let Some(factory) = settings.factory.clone() else { return Ok(()) };
    let data_dir = settings.node.data_dir.clone();
    // A machine that has lost only its database may have the data of a later version.
    let has_files = |name| std::fs::read_dir(data_dir.join(name)).is_ok_and(|mut all| all.next().is_some());
    if has_files("db") || has_files("tls") {
        return Ok(());
    }
    let failed = format!("failed to install the factory's bundle {}", factory.file.display());
    let offered = tokio::task::spawn_blocking(move || offer(&factory, &data_dir)).await;
    offered.with_context(|| failed.clone())?.with_context(|| failed)
}

fn offer(factory: &FactoryBundle, data_dir: &Path) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let keys = public_keys(&factory.key)?;
    let bundle = sampan_releases::store(data_dir).add(&factory.file, &keys)?;
    let inbox = Inbox::new(data_dir);
    // Somebody has applied a bundle of that name before the first start.
    if inbox.offered().contains(&bundle.contents.name) {
        return Ok(());
    }
    inbox.check(&bundle, Permission::Newer)?;
    Ok(inbox.offer(&bundle, Permission::Newer)?)
}

/// The public keys in a file, which verify bundles.
pub fn public_keys(file: &Path) -> Result<Vec<PublicKey>, CommandError> {
    let unusable = || format!("failed to load the public key {} that verifies bundles", file.display());
    PublicKey::parse_all(&sampan_util::text::read(file).with_context(unusable)?).with_context(unusable)
}

/// Checks that a first start could install the bundle.
pub fn verify(factory: &FactoryBundle) -> Result<(), CommandError> {
    let keys = public_keys(&factory.key)?;
    let rejected = || format!("the factory's bundle {} was rejected", factory.file.display());
    let file = std::fs::File::open(&factory.file).with_context(rejected)?;
    sampan_bundle::read(&mut std::io::BufReader::new(file), &keys).map(drop).with_context(rejected)
}

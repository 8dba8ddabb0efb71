//! Stores a bundle on this machine, and offers it to its Release. The server need not run.

use std::path::Path;

use sampan_bundle::{Bundle, PublicKey, Store};
use sampan_images::Library;
use sampan_releases::{Inbox, Permission};

use sampan_base::error::{CommandError, WithContext};

/// A bundle that was verified, and is in the machine's store.
pub(crate) struct Received {
    pub(crate) bundle: Bundle,
    /// Whether the store has had it before.
    was_stored: bool,
}

/// Why a bundle was not offered.
pub(crate) enum OfferError {
    /// Its Release would take it only with the permission `needs`, if at all.
    Refused {
        why: String,
        needs: Permission,
    },
    Failed(CommandError),
}

/// The beginning of the message for a bundle that is not taken.
pub(crate) fn rejected(file: &Path) -> String {
    format!("bundle {} was rejected", file.display())
}

impl Received {
    /// Verifies the bundle in a file, and stores it.
    pub(crate) fn verify(
        data_dir: &Path,
        file: &Path,
        keys: &[PublicKey],
    ) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        let store = sampan_releases::store(data_dir);
        let before = store.list().with_context(|| "the stored bundles cannot be read".to_owned())?;
        let bundle = store.add(file, keys)?;
        Ok(Self { was_stored: before.contains(&bundle), bundle })
    }

    /// Offers it to the server with this data directory, whose inbox then has the progress.
    pub(crate) fn offer(&self, data_dir: &Path, permission: Permission) -> Result<Inbox, OfferError> {
        let (bundle, inbox) = (&self.bundle, Inbox::new(data_dir));
        if let Err(why) = inbox.check(bundle, permission) {
            discard(&sampan_releases::store(data_dir), &|other| {
                other.digest == bundle.digest && !self.was_stored
            });
            let is_older = inbox.check(bundle, Permission::AnyVersion).is_ok();
            let needs = if is_older { Permission::AnyVersion } else { Permission::Any };
            return Err(OfferError::Refused { why: why.to_string(), needs });
        }
        if !inbox.is_update(bundle) {
            // During an update, agents' pods that always pull would get these images before the switch.
            import(bundle, data_dir).map_err(OfferError::Failed)?;
        }
        let offered = inbox.offer(bundle, permission);
        offered
            .with_context(|| format!("nothing can be written to {}", data_dir.display()))
            .map_err(OfferError::Failed)?;
        Ok(inbox)
    }
}

/// Imports the WebAssembly images under the names that the manifests have. A tag that the machine has already stays as
/// it is: running pods may use it, and the release moves it after its switch.
pub(crate) fn import(bundle: &Bundle, data_dir: &Path) -> Result<(), CommandError> {
    let library = Library::open(&data_dir.join("images"))
        .with_context(|| format!("nothing can be written to {}", data_dir.display()))?;
    for name in &bundle.contents.images {
        let failed = || format!("image {name}");
        if library.find(name).with_context(failed)?.is_none() {
            let held = library
                .copy_image_from(&bundle.library().with_context(failed)?, name)
                .with_context(failed)?;
            held.ok_or_else(|| CommandError::new(format!("image {name} is not in the bundle")))?;
        }
    }
    Ok(())
}

/// Removes bundles from the store. A failure only costs disk space.
pub(crate) fn discard(store: &Store, is_unneeded: &dyn Fn(&Bundle) -> bool) {
    let Ok(all) = store.list() else { return };
    let kept: Vec<_> = all.iter().filter(|bundle| !is_unneeded(bundle)).map(|bundle| bundle.digest).collect();
    drop(store.retain(&kept));
}

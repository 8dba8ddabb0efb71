//! `sampan:toolbox-files/attributes` (`modules/toolbox/files.wit`): the modes and owners of the guest's own files.

use std::io;

use wasmtime::Result;

use self::bindings::sampan::toolbox_files::attributes::{self, Attributes};
use crate::fs::{Handle, LastLink};
use crate::guest::Guest;
use crate::guest::files::{errno, inode};

/// The types and traits that wasmtime generates.
#[allow(unreachable_pub, dead_code, reason = "generated code")]
pub(super) mod bindings {
    wasmtime::component::bindgen!({
        path: "../../modules/toolbox/files.wit",
        imports: { default: async | trappable },
    });
}

/// Makes a blocking call on the guest's root directory.
async fn change(
    guest: &mut Guest,
    call: impl FnOnce(&Handle) -> io::Result<()> + Send + 'static,
) -> Result<Result<(), u16>> {
    let changed = async { guest.root_directory().await?.run(call).await }.await;
    Ok(changed.map_err(|error| errno(&error)))
}

impl attributes::Host for Guest {
    async fn get(&mut self, path: String, follow: bool) -> Result<Result<Attributes, u16>> {
        let found =
            async { self.root_directory().await?.rights(path.into(), LastLink::following(follow)).await };
        Ok(found.await.map_err(|error| errno(&error)).map(|found| Attributes {
            inode: inode(found.metadata.id),
            mode: found.metadata.mode,
            owner: found.metadata.owner,
            group: found.metadata.group,
            may_read: found.may_read,
            may_write: found.may_write,
        }))
    }

    async fn set_mode(&mut self, path: String, mode: u32) -> Result<Result<(), u16>> {
        change(self, move |root| root.set_mode(path.as_ref(), mode)).await
    }

    async fn set_owner(
        &mut self,
        path: String,
        owner: Option<u32>,
        group: Option<u32>,
    ) -> Result<Result<(), u16>> {
        change(self, move |root| root.set_owner(path.as_ref(), owner, group)).await
    }
}

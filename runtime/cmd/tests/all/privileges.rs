//! The privileges of the clusters that tests start. Even if root runs the tests, a cluster gets those of an ordinary
//! user, so that it changes neither routes nor kernel settings.

use std::ffi::CStr;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use rustix::mount::{MountFlags, MountPropagationFlags, mount_bind_recursive, mount_change, mount_remount};
use rustix::thread::{
    CapabilitySet, UnshareFlags, capabilities, remove_capability_from_bounding_set, set_capabilities,
    unshare_unsafe,
};

/// See the module's description.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Privileges {
    /// Pods and services have loopback addresses.
    Ordinary,
    /// The privileges of the test, which needs root. Pods and services have routed addresses.
    Root,
}

impl Privileges {
    /// `Ordinary`, unless `SAMPAN_TEST_AS_ROOT` is set: `.ci/run` repeats the tests of the network with it.
    pub(crate) fn usual() -> Self {
        if std::env::var_os("SAMPAN_TEST_AS_ROOT").is_some() { Self::Root } else { Self::Ordinary }
    }

    /// Gives these privileges to a command's process.
    #[allow(unsafe_code, reason = "privileges must be dropped between fork and exec")]
    pub(crate) fn limit(self, command: &mut Command) {
        if self == Self::Root {
            sampan_network::can_route().unwrap();
        } else if rustix::process::geteuid().is_root() {
            // SAFETY: for `Ordinary` the function only makes system calls; it neither allocates nor takes locks.
            unsafe { command.pre_exec(move || self.limit_this_thread()) };
        }
    }

    /// Gives these privileges to the calling thread, and to the threads and processes that it starts.
    pub(crate) fn limit_this_thread(self) -> io::Result<()> {
        if self == Self::Root {
            return Ok(());
        }
        let mut sets = capabilities(None)?;
        if sets.effective.contains(CapabilitySet::SYS_ADMIN) {
            // Root needs no capability to write there. Containers without SYS_ADMIN have it read-only already.
            mount_read_only(c"/proc/sys")?;
        }
        for capability in [CapabilitySet::NET_ADMIN, CapabilitySet::NET_RAW, CapabilitySet::NET_BIND_SERVICE]
        {
            if sets.effective.contains(CapabilitySet::SETPCAP) {
                remove_capability_from_bounding_set(capability)?;
            }
            sets.effective.remove(capability);
            sets.inheritable.remove(capability);
        }
        Ok(set_capabilities(None, sets)?)
    }
}

/// Moves the calling thread into a mount namespace in which a directory is read-only.
#[allow(unsafe_code, reason = "`unshare` could also give the thread a table of descriptors of its own")]
fn mount_read_only(directory: &CStr) -> io::Result<()> {
    // SAFETY: the thread keeps its file descriptors.
    unsafe { unshare_unsafe(UnshareFlags::NEWNS) }?;
    mount_change(c"/", MountPropagationFlags::REC | MountPropagationFlags::DOWNSTREAM)?;
    mount_bind_recursive(directory, directory)?;
    Ok(mount_remount(directory, MountFlags::BIND | MountFlags::RDONLY, c"")?)
}

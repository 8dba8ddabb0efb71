//! The runtimes of Linux, `setns`, and bind mounts.

use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::path::Path;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

pub(super) fn usual_runtimes() -> &'static [(&'static str, &'static str)] {
    &[
        ("/run/containerd/containerd.sock", "containerd"),
        ("/run/k3s/containerd/containerd.sock", "k3s"),
        ("/var/run/crio/crio.sock", "crio"),
    ]
}

pub(super) fn enter_network(namespace: &Path) -> io::Result<()> {
    Ok(move_into_link_name_space(File::open(namespace)?.as_fd(), Some(LinkNameSpaceType::Network))?)
}

pub(super) fn bind_without_links(source: &Path, place: &Path) -> io::Result<()> {
    use std::os::fd::AsRawFd as _;

    use rustix::fs::{Mode, OFlags};

    let mut opened = File::open("/")?;
    for name in source.strip_prefix("/").map_err(io::Error::other)? {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        opened = rustix::fs::openat(&opened, name, flags, Mode::empty())?.into();
        if opened.metadata()?.is_symlink() {
            return Err(io::Error::other(format!("a part of {} was replaced by a link", source.display())));
        }
    }
    if opened.metadata()?.is_dir() {
        std::fs::create_dir(place)?;
    } else {
        File::create_new(place)?;
    }
    rustix::mount::mount_bind_recursive(format!("/proc/self/fd/{}", opened.as_raw_fd()), place)?;
    Ok(())
}

pub(super) fn unmount(place: &Path) -> io::Result<()> {
    use rustix::mount::{MountPropagationFlags, UnmountFlags};

    // Otherwise the mounts below it would be unmounted in the volume, and in the container too.
    rustix::mount::mount_change(place, MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
    Ok(rustix::mount::unmount(place, UnmountFlags::DETACH)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_with_a_link_in_any_part_is_not_bound() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        std::fs::create_dir_all(root.join("real/below")).unwrap();
        std::os::unix::fs::symlink("real", root.join("link")).unwrap();
        for source in ["link", "link/below"] {
            let error = bind_without_links(&root.join(source), &root.join("place")).unwrap_err();
            assert!(error.to_string().contains("replaced by a link"), "{error}");
            assert!(!root.join("place").exists());
        }
    }
}

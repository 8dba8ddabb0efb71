//! The runtimes of Linux, and `setns`.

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

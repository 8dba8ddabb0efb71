//! The part of `uninstall --purge` that removes what a node has left outside its data directory and configuration:
//! Linux pods, CNI files, mounts, secrets in memory, and the changes to the network and to kernel settings.

use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;

use sampan_upgrade::{Directory, control};

use super::Machine;
use sampan_base::data_dir;
use sampan_base::error::{CommandError, WithContext};
use sampan_base::system::mounts_below;
use sampan_config::installed::InstalledService;
use sampan_node::leftovers;
use sampan_node::linux::{self, installed::Installed};

/// Refuses to delete a data directory that is uncertain or not mounted, or has files or mounts of others. Changes nothing.
pub(super) fn check(machine: &Machine, service: &InstalledService) -> Result<(), CommandError> {
    if let Some(error) = service.config_error.clone() {
        let text =
            "the data directory is unknown; correct the configuration file, or uninstall without --purge";
        return Err(CommandError::caused(text, error));
    }
    let data_dir = &service.data_dir;
    if machine.is_this() {
        sampan_process::mounts::require_mounted(data_dir)?;
    }
    let held = machine.path(data_dir);
    if !held.exists() {
        return Ok(());
    }
    data_dir::prepare(&held)?;
    if let Some(name) = data_dir::stray_entry(&held)? {
        return Err(CommandError::new(format!(
            "{} is not sampan's, and would be deleted as well: move it away, or uninstall without --purge",
            held.join(name).display()
        )));
    }
    let of_pods = if machine.is_this() { leftovers::mounts_of_pods(data_dir) } else { Vec::new() };
    match mounts_below(&held).into_iter().find(|mount| !of_pods.contains(mount)) {
        Some(mount) => Err(CommandError::new(format!(
            "{} is mounted, and its files would be deleted as well: unmount it, or uninstall without --purge",
            mount.display()
        ))),
        None => Ok(()),
    }
}

/// Cleans up after the node with this data directory, which has stopped.
pub(super) fn clean_up(machine: &Machine, data_dir: &Path) -> Result<(), CommandError> {
    if control::is_running(&Directory::new(&machine.path(data_dir))) {
        return Err(CommandError::new(format!(
            "a server or agent still uses {}, so nothing was removed; stop it first",
            data_dir.display()
        )));
    }
    let runtime = match machine.is_this() {
        true => linux::remove_pods(data_dir)?,
        false => Installed::read(&machine.path(data_dir)).map(|found| found.map(|path| machine.path(path))),
    };
    if let Some(runtime) = runtime {
        runtime.remove_plugin().with_context(|| "failed to remove the CNI plugin".to_owned())?;
    }
    remove_device_plugin_socket(&machine.path(Path::new(linux::DEVICE_PLUGINS)));
    if !machine.is_this() {
        return Ok(());
    }
    sampan_process::start_record::clear(data_dir);
    leftovers::remove(data_dir)?;
    // These end with the next boot anyway, so a failure does not keep the data.
    let warn = |what: &str, result: io::Result<()>| {
        if let Err(error) = result {
            CommandError::caused(format!("failed to {what}; a reboot does that"), error).print();
        }
    };
    warn("undo the changes to the network", sampan_network::remove_from_machine());
    warn("restore vm.max_map_count", sampan_resources::limits::restore_memory_maps());
    Ok(())
}

/// Removes the socket unless another kubelet listens on it, and then its directories if they are empty.
fn remove_device_plugin_socket(directory: &Path) {
    let socket = directory.join("kubelet.sock");
    let is_dead =
        UnixStream::connect(&socket).is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused);
    if is_dead && std::fs::remove_file(socket).is_ok() {
        drop(directory.ancestors().take(2).try_for_each(std::fs::remove_dir));
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn the_socket_of_a_running_kubelet_stays() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("kubelet/device-plugins");
        std::fs::create_dir_all(&directory).unwrap();
        let kubelet = UnixListener::bind(directory.join("kubelet.sock")).unwrap();
        remove_device_plugin_socket(&directory);
        assert!(directory.join("kubelet.sock").exists());
        // Unlike closing, this also acts on the copy that another test's new process may hold for a moment.
        rustix::net::shutdown(&kubelet, rustix::net::Shutdown::Both).unwrap();
        remove_device_plugin_socket(&directory);
        assert!(root.path().exists() && !root.path().join("kubelet").exists());
    }
}

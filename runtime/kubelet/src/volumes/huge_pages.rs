//! `emptyDir` with the medium `HugePages` or `HugePages-SIZE`: a hugetlbfs as large as the pod's limit.

use std::io;
use std::path::Path;
use std::process::Command;

use k8s_openapi::api::core::v1::Pod;

use super::empty_dir::is_mounted;
use super::error::MediumError;
use crate::pod::resources;

/// The name of the folder with these volumes in a pod's directory.
pub(super) const PLUGIN: &str = "huge-pages";

/// The mount options for a medium.
pub(super) fn options(pod: &Pod, medium: &str) -> Result<String, MediumError> {
    let unsupported = || MediumError::Unsupported(medium.to_owned());
    let wanted = match medium.strip_prefix("HugePages").ok_or_else(unsupported)? {
        "" => None,
        size => Some(resources::page_size(&format!("hugepages{size}")).ok_or_else(unsupported)?),
    };
    let limits = resources::limits(pod);
    let sizes = limits.iter().filter_map(|(name, limit)| Some((resources::page_size(name)?, limit.value())));
    match sizes.filter(|(size, _)| wanted.is_none_or(|wanted| wanted == *size)).collect::<Vec<_>>()[..] {
        [(size, limit)] => Ok(format!("pagesize={size},size={limit},mode=0777")),
        [] => Err(MediumError::NoLimit(medium.to_owned())),
        _ => Err(MediumError::AmbiguousSize),
    }
}

/// Mounts a volume, unless it is mounted.
pub(super) fn mount(path: &Path, options: &str) -> io::Result<()> {
    std::fs::create_dir_all(path)?;
    if is_mounted(path)? {
        return Ok(());
    }
    run(Command::new("mount").args(["-t", "hugetlbfs", "-o", options, "nodev"]).arg(path))
}

/// Unmounts these volumes in a pod's directory.
pub(crate) fn unmount_all(pod: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(crate::paths::plugin_volumes(pod, PLUGIN)).into_iter().flatten() {
        let path = entry?.path();
        if is_mounted(&path)? {
            run(Command::new("umount").arg(path))?;
        }
    }
    Ok(())
}

fn run(command: &mut Command) -> io::Result<()> {
    let output = command.output()?;
    if output.status.success() {
        Ok(())
    } else {
        Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_medium_selects_one_of_the_pods_page_sizes() {
        let resources = json!({ "limits": { "hugepages-2Mi": "4Mi", "hugepages-1Gi": "1Gi" } });
        let pod = serde_json::from_value(
            json!({ "spec": { "containers": [{ "name": "a", "resources": resources }] } }),
        )
        .unwrap();
        assert_eq!(options(&pod, "HugePages-2Mi").unwrap(), "pagesize=2097152,size=4194304,mode=0777");
        for (medium, why) in
            [("HugePages", "several"), ("HugePages-64Ki", "needs a"), ("Tape", "not supported")]
        {
            assert!(options(&pod, medium).unwrap_err().to_string().contains(why), "{medium}");
        }
    }
}

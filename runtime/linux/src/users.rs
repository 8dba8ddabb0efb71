//! The user that runs a container, and the machine's IDs for pods with a user namespace. Pure.

use sampan_cri::{LinuxContainer, LinuxSandbox, RuntimeError};

use crate::proto::cri;

/// How many user and group IDs a pod has, as in Kubernetes.
const IDS_PER_POD: u32 = 1 << 16;
/// The machine's IDs for pods: above those that `useradd` gives out for `/etc/subuid`.
const RANGE: std::ops::Range<u32> = 1 << 30..1 << 31;

/// The first ID of a block that no other pod has.
pub(crate) fn free_root_id(taken: &[u32]) -> Option<u32> {
    RANGE.step_by(IDS_PER_POD as usize).find(|id| !taken.contains(id))
}

/// Refuses pods with a user namespace if the node has one itself that lacks their IDs. `id_map` is the node's `uid_map`.
pub(crate) fn require_range(id_map: &str) -> Result<(), RuntimeError> {
    let count = |line: &str| line.split_whitespace().nth(2)?.parse::<u64>().ok();
    let mapped: u64 = id_map.lines().filter_map(count).sum();
    if mapped == 0 || mapped >= u64::from(RANGE.end) {
        return Ok(());
    }
    Err(RuntimeError::Unsupported { why: "hostUsers: false needs a node that runs as root".into() })
}

/// The mapping of a pod's IDs to the machine's; empty without a user namespace.
pub(crate) fn mapping(sandbox: &LinuxSandbox) -> Vec<cri::IdMapping> {
    sandbox
        .root_id
        .map(|host_id| cri::IdMapping { host_id, container_id: 0, length: IDS_PER_POD })
        .into_iter()
        .collect()
}

/// Sets the image's user for a container with only `runAsGroup`: runtimes refuse a group without a user. Returns the
/// user's name if the image has no number for it.
pub(crate) fn complete(container: &mut LinuxContainer, image: cri::Image) -> String {
    if container.user.is_some() || container.group.is_none() {
        return String::new();
    }
    if image.username.is_empty() {
        container.user = Some(image.uid.map_or(0, |uid| uid.value));
    }
    image.username
}

/// Refuses a container with `runAsNonRoot` whose program would run as root.
pub(crate) fn check(container: &LinuxContainer, image: &cri::Image) -> Result<(), RuntimeError> {
    let why = match (container.user, image.uid, image.username.as_str()) {
        _ if !container.not_as_root => return Ok(()),
        (Some(0), ..) => "container's runAsUser breaks non-root policy".to_owned(),
        (Some(_), ..) => return Ok(()),
        (None, Some(uid), _) if uid.value != 0 => return Ok(()),
        (None, None, name) if !name.is_empty() => {
            format!(
                "container has runAsNonRoot and image has non-numeric user ({name}), cannot verify user is non-root"
            )
        }
        _ => "container has runAsNonRoot and image will run as root".to_owned(),
    };
    Err(RuntimeError::Config { why })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_get_separate_ids() {
        assert_eq!(free_root_id(&[]), Some(RANGE.start));
        assert_eq!(
            free_root_id(&[RANGE.start, RANGE.start + 2 * IDS_PER_POD]),
            Some(RANGE.start + IDS_PER_POD)
        );
    }

    #[test]
    fn a_node_in_a_user_namespace_has_no_ids_for_pods() {
        assert!(require_range("         0          0 4294967295\n").is_ok());
        assert!(require_range("0 1000 1\n1 100000 65536\n").is_err());
    }

    #[test]
    fn a_group_alone_runs_with_the_images_user() {
        for (uid, name, user) in [(None, "", Some(0)), (Some(7), "", Some(7)), (None, "web", None)] {
            let uid = uid.map(|value| cri::Int64Value { value });
            let image = cri::Image { uid, username: name.into(), ..Default::default() };
            let mut container = LinuxContainer { group: Some(5), ..Default::default() };
            assert_eq!((complete(&mut container, image).as_str(), container.user), (name, user));
        }
    }
}

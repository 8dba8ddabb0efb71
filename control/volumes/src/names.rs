//! The names by which provisioners, controllers, scheduler and nodes exchange information.

/// The provisioner of folders of nodes, by the name that charts and k3s know.
pub const LOCAL_PATH: &str = "rancher.io/local-path";
/// The built-in class whose claims may outgrow their size, and the default one.
pub const DEFAULT_CLASS: &str = "local-path";
/// The built-in class whose claims' size is enforced.
pub const SIZED_CLASS: &str = "local-path-sized";
/// The parameter of a class that makes nodes enforce the size of its volumes: `"true"` or `"false"`.
pub const ENFORCE_SIZE_PARAMETER: &str = "enforceSize";
/// Says that volumes of a class are made by people.
pub const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";

/// On claims: the binding is complete.
pub const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// On claims and volumes: the controller chose the other side, not a person.
pub const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
/// On volumes: the provisioner that made them.
pub const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// On claims: the node for which the scheduler wants the volume.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// On claims: the provisioner that is to make the volume,
pub const STORAGE_PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";
/// and the older name of that.
pub const OLD_STORAGE_PROVISIONER: &str = "volume.beta.kubernetes.io/storage-provisioner";
/// On claims and volumes: the storage class, before there was a field for it.
pub const OLD_CLASS: &str = "volume.beta.kubernetes.io/storage-class";
/// On volumes: the node whose directory it is, under the name that k3s' provisioner gives it.
pub const VOLUME_NODE: &str = "local.path.provisioner/selected-node";
/// On volumes: `"true"` if WebAssembly containers cannot write more than the capacity.
pub const ENFORCE_SIZE: &str = "sampan.dev/enforce-size";
/// On nodes: the folder in which folders for claims are made.
pub const STORAGE_PATH: &str = "sampan.dev/storage-path";

/// Keeps a claim while pods use it.
pub const CLAIM_PROTECTION: &str = "kubernetes.io/pvc-protection";
/// Keeps a volume while a claim is bound to it.
pub const VOLUME_PROTECTION: &str = "kubernetes.io/pv-protection";

//! Objects of storage drivers (CSI), which are stored for the programs that read them. No driver runs on the nodes of
//! this cluster, so nothing acts on them, and the response to creating one has a warning.

mod columns;
mod validation;

use sampan_api::defaults::fill::{self, Object};
use serde_json::{Value, json};

use super::plain::{PLAIN, Plain};

/// The strategy on which those of all kinds in this module are based.
const STORED: Plain = Plain {
    warnings: |cx, _| {
        let kind = &cx.requested.kind;
        vec![format!("{kind}: no storage driver (CSI) runs in this cluster; nothing acts upon this object")]
    },
    ..PLAIN
};

/// `CSIDriver`: what a driver says of itself.
pub(super) const DRIVERS: Plain = Plain {
    check: validation::driver,
    columns: columns::DRIVER,
    cells: columns::driver,
    has_generation: true,
    ..STORED
};

/// `CSINode`: the drivers that a node has.
pub(super) const NODES: Plain =
    Plain { check: validation::node, columns: columns::NODE, cells: columns::node, ..STORED };

/// `CSIStorageCapacity`: how much a driver has left somewhere.
pub(super) const CAPACITIES: Plain =
    Plain { check: validation::capacity, columns: columns::CAPACITY, cells: columns::capacity, ..STORED };

/// `VolumeAttachment`: a volume that is to be attached to a node.
pub(super) const ATTACHMENTS: Plain = Plain {
    check: validation::attachment,
    columns: columns::ATTACHMENT,
    cells: columns::attachment,
    status: Some(|_, _| json!({"attached": false})),
    ..STORED
};

/// `VolumeAttributesClass`: settings of volumes that can be changed.
pub(super) const ATTRIBUTES: Plain = Plain {
    check: validation::attributes,
    columns: columns::ATTRIBUTES,
    cells: columns::attributes,
    ..STORED
};

/// Defaults of drivers.
pub(super) fn complete_driver(object: &mut Object) {
    let Some(spec) = fill::made(object, "spec") else { return };
    fill::absent(spec, "attachRequired", true);
    for field in [
        "podInfoOnMount",
        "preventPodSchedulingIfMissing",
        "requiresRepublish",
        "seLinuxMount",
        "storageCapacity",
    ] {
        fill::absent(spec, field, false);
    }
    fill::absent(spec, "fsGroupPolicy", "ReadWriteOnceWithFSType");
    let modes = spec.get("volumeLifecycleModes").and_then(Value::as_array);
    if modes.is_none_or(Vec::is_empty) {
        spec.insert("volumeLifecycleModes".to_owned(), json!(["Persistent"]));
    }
}

//! Defaults of persistent volumes.

use sampan_api::defaults::fill::{self, Object, child};

/// Sets the defaults: a file system volume that is retained when its claim is deleted.
pub(crate) fn apply(object: &mut Object) {
    let Some(spec) = child(object, "spec") else { return };
    fill::zero(spec, "persistentVolumeReclaimPolicy", "Retain");
    fill::absent(spec, "volumeMode", "Filesystem");
    if let Some(path) = child(spec, "hostPath") {
        fill::absent(path, "type", "");
    }
    if let Some(iscsi) = child(spec, "iscsi") {
        fill::zero(iscsi, "iscsiInterface", "default");
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::testing::defaulted;

    #[test]
    fn volumes_stay_unless_they_say_otherwise() {
        let given = json!({"spec": {"capacity": {"storage": "1024Mi"}, "hostPath": {"path": "/a"}}});
        assert_eq!(
            defaulted("persistentvolumes", given),
            json!({"spec": {"capacity": {"storage": "1Gi"}, "hostPath": {"path": "/a", "type": ""},
                "persistentVolumeReclaimPolicy": "Retain", "volumeMode": "Filesystem"}})
        );
    }
}

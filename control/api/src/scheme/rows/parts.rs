//! Kinds that are allocated to other objects: addresses, devices, certificates.

use super::{CORE, Row, STATUS_VERBS, subresource};

/// The ranges from which services get their addresses.
const NETWORKING: Row = Row { group: "networking.k8s.io", namespaced: false, ..CORE };

/// Devices, and the claims to them.
const DEVICES: Row = Row { group: "resource.k8s.io", ..CORE };

/// Certificates of CAs that pods may trust.
const TRUST_BUNDLE: Row = Row {
    group: "certificates.k8s.io",
    kind: "ClusterTrustBundle",
    plural: "clustertrustbundles",
    singular: "clustertrustbundle",
    namespaced: false,
    schema: "io.k8s.api.certificates.v1.ClusterTrustBundle",
    storage: Some(("certificates.k8s.io", "clustertrustbundles")),
    ..CORE
};

pub(super) static ROWS: &[Row] = &[
    Row {
        kind: "IPAddress",
        plural: "ipaddresses",
        singular: "ipaddress",
        short_names: &["ip"],
        schema: "io.k8s.api.networking.v1.IPAddress",
        storage: Some(("networking.k8s.io", "ipaddresses")),
        ..NETWORKING
    },
    Row {
        kind: "ServiceCIDR",
        plural: "servicecidrs",
        singular: "servicecidr",
        subresources: &[subresource("status", "ServiceCIDR", STATUS_VERBS)],
        schema: "io.k8s.api.networking.v1.ServiceCIDR",
        storage: Some(("networking.k8s.io", "servicecidrs")),
        ..NETWORKING
    },
    Row {
        kind: "DeviceClass",
        plural: "deviceclasses",
        singular: "deviceclass",
        namespaced: false,
        schema: "io.k8s.api.resource.v1.DeviceClass",
        storage: Some(("resource.k8s.io", "deviceclasses")),
        ..DEVICES
    },
    Row {
        kind: "ResourceClaim",
        plural: "resourceclaims",
        singular: "resourceclaim",
        subresources: &[subresource("status", "ResourceClaim", STATUS_VERBS)],
        schema: "io.k8s.api.resource.v1.ResourceClaim",
        storage: Some(("resource.k8s.io", "resourceclaims")),
        ..DEVICES
    },
    Row {
        kind: "ResourceClaimTemplate",
        plural: "resourceclaimtemplates",
        singular: "resourceclaimtemplate",
        schema: "io.k8s.api.resource.v1.ResourceClaimTemplate",
        storage: Some(("resource.k8s.io", "resourceclaimtemplates")),
        ..DEVICES
    },
    Row {
        kind: "ResourceSlice",
        plural: "resourceslices",
        singular: "resourceslice",
        namespaced: false,
        schema: "io.k8s.api.resource.v1.ResourceSlice",
        storage: Some(("resource.k8s.io", "resourceslices")),
        ..DEVICES
    },
    TRUST_BUNDLE,
    Row { version: "v1beta1", ..TRUST_BUNDLE },
];

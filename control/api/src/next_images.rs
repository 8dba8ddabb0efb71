//! How a node is asked to pull the images of a pod's successor while that pod still runs, and how it reports the result.

use serde::{Deserialize, Serialize};

/// The annotation of a Pod whose value is a [`NextImages`] in JSON. It entitles the pod's node to these images, so no
/// node may set it.
pub const ANNOTATION: &str = "sampan.dev/next-images";
/// The condition of a Pod with the result: true if the node has all the images, false if a pull has failed. Its reason is
/// the request's [`NextImages::revision`].
pub const CONDITION: &str = "sampan.dev/NextImagesPulled";
/// The annotation of a workload that says whether its updates wait for the images: `true` or `false`.
pub const PULL_FIRST: &str = "sampan.dev/pull-first";

/// The images that the pod's successor needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NextImages {
    /// The workload's revision that has these images.
    pub revision: String,
    /// The images of containers and init containers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub containers: Vec<NextImage>,
    /// The images of volumes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<NextImage>,
    /// The successor's runtime class, which selects the runtime that pulls.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runtime_class_name: Option<String>,
}

/// The image of one container or volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NextImage {
    /// The name of the container or volume.
    pub name: String,
    /// The image's name.
    pub image: String,
    /// Its pull policy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pull_policy: Option<String>,
}

impl NextImages {
    /// The request in a value of the annotation; `None` if the value is invalid.
    #[must_use]
    pub fn parse(annotation: &str) -> Option<Self> {
        serde_json::from_str(annotation).ok()
    }

    /// The request in a pod's annotations.
    #[must_use]
    pub fn of(annotations: Option<&std::collections::BTreeMap<String, String>>) -> Option<Self> {
        Self::parse(annotations?.get(ANNOTATION)?)
    }
}

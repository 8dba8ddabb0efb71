//! The call that has a node store, compile and name a release's images.

use std::collections::BTreeSet;

use sampan_images::Digest;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::model::package::{CodeFile, Image, Rendering, Volume};
use crate::model::workloads::has_linux;

/// The name of the call.
pub(crate) const INSTALL: &str = "releases/install";

/// What a node is to do with a release's images. All tasks store them under their pinned names first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Task {
    /// Give them those plain names that are free, and compile them.
    Stage,
    /// Give them their plain names too.
    Tag,
    /// Give them their plain names too, unless others need these, and remove the release's images that have none of these names.
    Settle { keep: BTreeSet<String> },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Order {
    pub(crate) release: String,
    pub(crate) task: Task,
    /// The bundle's images that the node needs.
    pub(crate) images: Vec<Image>,
    /// The same for volumes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) volumes: Vec<Volume>,
    /// The plain names of the images that workloads call by their pinned names.
    pub(crate) pinned: BTreeSet<String>,
    /// The names of the other images that it needs: built-in ones, and those that a variable names.
    pub(crate) others: Vec<String>,
    pub(crate) code: Vec<CodeFile>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    /// With the plain names that have other content on the node.
    Done(Vec<String>),
    /// What the node is doing, or a fault that may pass.
    Working(String),
    /// An image cannot run on this node, or its disk has no room for the images.
    Failed(String),
}

impl Order {
    /// The order for a node.
    pub(crate) fn new(release: &str, rendering: &Rendering, node: &Value, task: Task) -> Self {
        let runs = |name: &str| has_linux(node) || !rendering.is_linux(name);
        let (mut images, mut others) = (Vec::<Image>::new(), Vec::new());
        for name in rendering.images_for(node, &runs) {
            match rendering.image(&name) {
                Some(image) if images.contains(image) => {}
                Some(image) => images.push(image.clone()),
                None => others.push(name),
            }
        }
        let has_module =
            |images: &[Image], code: &CodeFile| images.iter().any(|image| image.has_file(&code.module));
        let is_needed = |code: &&CodeFile| {
            has_module(&images, code) || !(others.is_empty() || has_module(&rendering.images, code))
        };
        let code = rendering.code.iter().filter(is_needed).cloned().collect();
        let volumes = rendering.volumes_for(node, &runs);
        Self {
            release: release.to_owned(),
            task,
            images,
            volumes,
            pinned: rendering.pinned.clone(),
            others,
            code,
        }
    }

    /// Whether none of the release's pods can run on the node.
    pub(crate) fn is_empty(&self) -> bool {
        self.images.is_empty() && self.others.is_empty()
    }

    /// Whether the node may need the file with this digest.
    pub(crate) fn has_file(&self, digest: &Digest) -> bool {
        self.images.iter().any(|image| image.has_file(digest))
            || self.volumes.iter().any(|volume| volume.archive == *digest)
            || self.code.iter().any(|code| code.file == *digest)
    }
}

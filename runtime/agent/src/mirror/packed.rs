//! An object's JSON as the mirror keeps it in memory: compressed, since it is rarely read. The file has the plain text.

use std::sync::Arc;

use bytes::Bytes;
use lz4_flex::block::{
    compress_prepend_size_with_dict, decompress_size_prepended_with_dict, uncompressed_size,
};
use serde::{Deserialize, Serialize};

/// What Services and their slices have in common. A node has all of the cluster's, and each is too short to
/// compress by itself.
const DICTIONARY: &[u8] = concat!(
    r#"{"apiVersion":"v1","kind":"Service","metadata":{"creationTimestamp":"","name":"","namespace":"default","uid":""},"#,
    r#""spec":{"clusterIP":"10.43.","clusterIPs":[""],"internalTrafficPolicy":"Cluster","ipFamilies":["IPv4"],"#,
    r#""ipFamilyPolicy":"SingleStack","ports":[{"port":80,"protocol":"TCP","targetPort":80}],"selector":{"app":""},"#,
    r#""sessionAffinity":"None","type":"ClusterIP"},"status":{"loadBalancer":{}}}"#,
    r#"{"addressType":"IPv4","apiVersion":"discovery.k8s.io/v1","endpoints":[{"addresses":["10.42."],"#,
    r#""conditions":{"ready":true,"serving":true,"terminating":false},"nodeName":"","targetRef":{"kind":"Pod"}}],"#,
    r#""kind":"EndpointSlice","metadata":{"generateName":"","generation":1,"labels":{"#,
    r#""endpointslice.kubernetes.io/managed-by":"endpointslice-controller.k8s.io","kubernetes.io/service-name":""},"#,
    r#""ownerReferences":[{"blockOwnerDeletion":true,"controller":true}]},"ports":[{"name":"","port":"#,
)
.as_bytes();

/// See the module. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "Bytes", into = "Bytes")]
pub(crate) struct Packed(Arc<[u8]>);

impl Packed {
    pub(crate) fn text(&self) -> Bytes {
        // It cannot fail: this process made the block.
        decompress_size_prepended_with_dict(&self.0, DICTIONARY).unwrap_or_default().into()
    }

    /// The length of the text, in bytes.
    pub(crate) fn len(&self) -> usize {
        uncompressed_size(&self.0).map_or(0, |(size, _)| size)
    }
}

impl From<Bytes> for Packed {
    fn from(text: Bytes) -> Self {
        Self(compress_prepend_size_with_dict(&text, DICTIONARY).into())
    }
}

impl From<Packed> for Bytes {
    fn from(packed: Packed) -> Self {
        packed.text()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_has_the_plain_text() {
        for text in [Vec::new(), b"{}".to_vec(), DICTIONARY.repeat(200)].map(Bytes::from) {
            let file = postcard::to_vec(&text).unwrap();
            let packed: Packed = postcard::from_bytes(&file).unwrap();
            assert_eq!((packed.len(), packed.text()), (text.len(), text));
            assert_eq!(postcard::to_vec(&packed).unwrap(), file);
        }
    }
}

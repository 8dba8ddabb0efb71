//! The state of the connection below a client, as far as the client's user needs it.

/// The state of the connection between a client and the API's servers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ApiLink {
    /// Grows whenever the API can be reached anew after it could not be.
    pub generation: u64,
    /// The generation up to which answers may have come from a cache: what a client believes the
    /// servers to hold because of an answer from before that generation began may be wrong.
    pub cached_before: u64,
    /// Whether a server has listed the node's pods in this run, and the node has hidden none of them. Its change wakes no receiver.
    pub has_listed_pods: bool,
}

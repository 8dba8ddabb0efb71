//! Carries a command's connection between its client and its node, unchanged.
//!
//! A client may leave right after its last byte, without reading any output. A plain copy in both directions would
//! then break the connection to the node and lose the input that is still on its way.

use std::io;
use std::pin::pin;
use std::time::Duration;

use futures::future::try_join;
use sampan_http::buffers::Sizes;
use tokio::io::{
    AsyncBufRead, AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader, copy_buf, sink, split,
};
use tokio::time::timeout;

use crate::LINGER;

/// How long the node may take to read the input of a client that has left.
const DRAIN: Duration = Duration::from_secs(300);

/// Copies in both directions until both have ended, or the node's connection breaks. However the client leaves, the
/// node reads all that the client has sent, and then an orderly end.
pub async fn run(client: impl AsyncRead + AsyncWrite, node: impl AsyncRead + AsyncWrite) {
    let ((from_client, mut to_client), (from_node, mut to_node)) = (split(client), split(node));
    let buffer = Sizes::of_this_machine().copy();
    let mut from_client = BufReader::with_capacity(buffer, from_client);
    let mut from_node = BufReader::with_capacity(buffer, from_node);
    let mut input = pin!(futures::future::maybe_done(async {
        // This reads only after it has written all that it read before.
        drop(copy_buf(&mut from_client, &mut to_node).await);
        drop(to_node.shutdown().await);
    }));
    let output = {
        let mut output = pin!(pass_output(&mut from_node, &mut to_client));
        tokio::select! {
            ended = &mut output => ended,
            () = &mut input => timeout(DRAIN, output).await.unwrap_or(Output::Broken),
        }
    };
    match output {
        Output::Ended => drop(timeout(LINGER, input).await),
        // A command whose output is not read would stop reading its input.
        Output::Unwanted => {
            let mut nowhere = sink();
            let input = async {
                input.await;
                Ok::<(), io::Error>(())
            };
            drop(timeout(DRAIN, try_join(input, copy_buf(&mut from_node, &mut nowhere))).await);
        }
        Output::Broken => {}
    }
}

/// How the direction from the node to the client ended.
enum Output {
    /// The node has sent everything.
    Ended,
    /// The client has left.
    Unwanted,
    /// The node's connection broke.
    Broken,
}

async fn pass_output(
    node: &mut (impl AsyncBufRead + Unpin),
    client: &mut (impl AsyncWrite + Unpin),
) -> Output {
    loop {
        let Ok(bytes) = node.fill_buf().await else { return Output::Broken };
        let count = bytes.len();
        if count == 0 {
            drop(client.shutdown().await);
            return Output::Ended;
        }
        if client.write_all(bytes).await.is_err() || client.flush().await.is_err() {
            return Output::Unwanted;
        }
        node.consume(count);
    }
}

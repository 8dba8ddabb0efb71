//! WebSocket connections with numbered channels.

use std::time::Duration;

use futures::{SinkExt, StreamExt};
use sampan_streaming::channels::{self, Framing};
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

const TEST_TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn channels_are_apart_and_the_connection_ends_with_the_last() {
    let (near, far) = duplex(64 << 10);
    let mut client = WebSocketStream::from_raw_socket(near, Role::Client, None).await;
    let (mut streams, running) = channels::serve(far, Framing::of("v5.channel.k8s.io"), 2);
    let running = tokio::spawn(running);
    let (mut second, mut first) = (streams.pop().unwrap(), streams.pop().unwrap());
    client.send(Message::text("\x00a")).await.unwrap();
    for message in [&b"\x01b"[..], b"\x00", b"\x07?", b"\xff\x00"] {
        client.send(Message::binary(message)).await.unwrap();
    }
    let mut heard = String::new();
    timeout(TEST_TIMEOUT, first.read_to_string(&mut heard)).await.expect("its end").unwrap();
    assert_eq!((heard.as_str(), second.read_u8().await.unwrap()), ("a", b'b'));
    first.write_all(b"x").await.unwrap();
    first.shutdown().await.unwrap();
    second.write_all(b"y").await.unwrap();
    drop(second);
    let mut got = Vec::new();
    while let Some(Ok(message)) = timeout(TEST_TIMEOUT, client.next()).await.expect("an end") {
        got.push(message);
    }
    assert_eq!(got[..2], [Message::binary(&b"\x00x"[..]), Message::binary(&b"\x01y"[..])]);
    let [Message::Close(Some(close))] = &got[2..] else { panic!("{got:?}") };
    assert_eq!(close.code, CloseCode::Normal, "kubectl takes any other for a fault");
    timeout(TEST_TIMEOUT, running).await.expect("it ends").unwrap().unwrap();
}

//! SPDY connections, plain and inside WebSocket messages.

use std::time::Duration;

use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use sampan_streaming::spdy::frame::{Decoder, Encoder, Frame, Reset};
use sampan_streaming::spdy::headers::Headers;
use sampan_streaming::spdy::{self, Opened};
use sampan_streaming::websocket;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf, duplex, split};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_util::codec::{FramedRead, FramedWrite};

const TEST_TIMEOUT: Duration = Duration::from_secs(60);

struct Client {
    read: FramedRead<ReadHalf<DuplexStream>, Decoder>,
    write: FramedWrite<WriteHalf<DuplexStream>, Encoder>,
}

impl Client {
    fn connect() -> (Self, mpsc::Receiver<Opened>) {
        let (near, far) = duplex(64 << 10);
        let (opened, running) = spdy::serve(far);
        tokio::spawn(running);
        let (read, write) = split(near);
        let (read, write) = (FramedRead::new(read, Decoder::new()), FramedWrite::new(write, Encoder::new()));
        (Self { read, write }, opened)
    }

    async fn open(&mut self, stream: u32) {
        let headers: Headers = [("port", "80")].into_iter().collect();
        self.write.send(Frame::Open { stream, headers, end: false }).await.unwrap();
    }

    async fn say(&mut self, stream: u32, bytes: &'static [u8], end: bool) {
        self.write.send(Frame::Data { stream, bytes: Bytes::from_static(bytes), end }).await.unwrap();
    }

    async fn hear(&mut self) -> Frame {
        timeout(TEST_TIMEOUT, self.read.next()).await.expect("a frame").unwrap().unwrap()
    }
}

fn reply(stream: u32) -> Frame {
    Frame::Reply { stream, headers: Headers::default(), end: false }
}

#[tokio::test]
async fn streams_carry_bytes_both_ways_and_end_apart() {
    let (mut client, mut opened) = Client::connect();
    client.open(1).await;
    assert_eq!(client.hear().await, reply(1));
    let Opened { headers, mut stream } = opened.recv().await.unwrap();
    assert_eq!((headers.get("port"), stream.id()), (Some("80"), 1));
    client.say(1, b"hello", true).await;
    let mut heard = String::new();
    stream.read_to_string(&mut heard).await.unwrap();
    assert_eq!(heard, "hello");
    stream.write_all(b"yes").await.unwrap();
    stream.shutdown().await.unwrap();
    assert_eq!(client.hear().await, Frame::Data { stream: 1, bytes: Bytes::from_static(b"yes"), end: false });
    assert_eq!(client.hear().await, Frame::Data { stream: 1, bytes: Bytes::new(), end: true });
    client.write.send(Frame::Ping(9)).await.unwrap();
    assert_eq!(client.hear().await, Frame::Ping(9));
}

#[tokio::test]
async fn a_stream_that_breaks_leaves_the_others_alone() {
    let (mut client, mut opened) = Client::connect();
    let mut streams = Vec::new();
    for id in [1, 3, 5] {
        client.open(id).await;
        assert_eq!(client.hear().await, reply(id));
        streams.push(opened.recv().await.unwrap().stream);
    }
    client.write.send(Frame::Reset { stream: 1, why: Reset::Cancel }).await.unwrap();
    assert!(timeout(TEST_TIMEOUT, streams[0].read_u8()).await.expect("it breaks").is_err());
    drop(streams.remove(1));
    assert_eq!(client.hear().await, Frame::Reset { stream: 3, why: Reset::Cancel });
    // What was on its way is passed over.
    client.say(3, b"late", false).await;
    client.say(5, b"x", false).await;
    assert_eq!(timeout(TEST_TIMEOUT, streams[1].read_u8()).await.expect("it goes on").unwrap(), b'x');
    // A number that was used already.
    client.open(5).await;
    assert_eq!(client.hear().await, Frame::Reset { stream: 5, why: Reset::Protocol });
    // The connection goes, and no stream sees a false end.
    drop(client);
    assert!(timeout(TEST_TIMEOUT, streams[1].read_u8()).await.expect("it breaks").is_err());
}

#[tokio::test]
async fn much_is_carried_on_many_streams_at_once() {
    const MUCH: usize = 3 << 20;
    let (mut client, mut opened) = Client::connect();
    let echo = tokio::spawn(async move {
        while let Some(Opened { stream, .. }) = opened.recv().await {
            tokio::spawn(async move {
                let (mut read, mut write) = split(stream);
                tokio::io::copy(&mut read, &mut write).await.unwrap();
                write.shutdown().await.unwrap();
            });
        }
    });
    let ids: Vec<u32> = (0..20).map(|n| n * 2 + 1).collect();
    let Client { read, write } = &mut client;
    let say = async {
        for stream in &ids {
            write
                .send(Frame::Open { stream: *stream, headers: Headers::default(), end: false })
                .await
                .unwrap();
        }
        let piece = Bytes::from(vec![7; MUCH / 16]);
        for round in 1..=16 {
            for stream in &ids {
                let frame = Frame::Data { stream: *stream, bytes: piece.clone(), end: round == 16 };
                write.send(frame).await.unwrap();
            }
        }
    };
    let hear = async {
        let (mut heard, mut ended) = (0, 0);
        while ended < ids.len() {
            if let Frame::Data { bytes, end, .. } = read.next().await.unwrap().unwrap() {
                heard += bytes.len();
                ended += usize::from(end);
            }
        }
        heard
    };
    let ((), heard) =
        timeout(TEST_TIMEOUT * 3, async { tokio::join!(say, hear) }).await.expect("no standstill");
    assert_eq!(heard, MUCH * ids.len());
    echo.abort();
}

#[tokio::test]
async fn websocket_messages_are_a_tunnel_in_which_empty_ones_mean_nothing() {
    let (near, far) = duplex(64 << 10);
    let mut client = WebSocketStream::from_raw_socket(near, Role::Client, None).await;
    let server = tokio::spawn(async move {
        let mut stream = Box::pin(websocket::tunnel(websocket::accept(far).await));
        let mut text = [0; 6];
        stream.read_exact(&mut text).await.unwrap();
        stream.write_all(&text).await.unwrap();
        stream.flush().await.unwrap();
        stream.read(&mut text).await.unwrap()
    });
    for piece in [&b"abc"[..], b"", b"def"] {
        client.send(Message::binary(piece)).await.unwrap();
    }
    let answer = timeout(TEST_TIMEOUT, client.next()).await.expect("an answer").unwrap().unwrap();
    assert_eq!(answer, Message::binary(&b"abcdef"[..]));
    client.close(None).await.unwrap();
    assert_eq!(timeout(TEST_TIMEOUT, server).await.expect("an end").unwrap(), 0);
}

#[tokio::test]
async fn a_tunnel_that_the_server_ends_closes_in_order() {
    let (near, far) = duplex(64 << 10);
    let mut client = WebSocketStream::from_raw_socket(near, Role::Client, None).await;
    let server = tokio::spawn(async move {
        let mut stream = Box::pin(websocket::tunnel(websocket::accept(far).await));
        stream.write_all(b"all").await.unwrap();
        stream.shutdown().await.unwrap();
    });
    let mut got = Vec::new();
    while let Some(Ok(message)) = timeout(TEST_TIMEOUT, client.next()).await.expect("an end") {
        got.push(message);
    }
    let [Message::Binary(bytes), Message::Close(Some(close))] = &got[..] else { panic!("{got:?}") };
    assert_eq!((&bytes[..], close.code), (&b"all"[..], CloseCode::Normal));
    server.await.unwrap();
}

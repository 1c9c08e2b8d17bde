//! On a slow link, messages arrive and their progress is reported. Only a link that stands still fails.

use std::io::{self, ErrorKind};
use std::sync::atomic::Ordering;
use std::time::Duration;

use lockstep::proto::raftpb::{Entry, Message, MessageType};
use lockstep_host::net::limited::Limited;
use lockstep_host::net::stream::Stream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use super::{Node, message};
use crate::util::wait::{PATIENCE, eventually_async};

/// The message takes more than six seconds, which is longer than the time limits of the transport.
#[tokio::test]
async fn a_large_message_arrives_in_parts_by_stream_and_by_post() {
    let check = async |has_streams: bool| {
        let (a, b) = (Node::start(1).await, Node::start(2).await);
        for (one, other) in [(&a, &b), (&b, &a)] {
            let urls = vec![slow_url(other).await];
            if has_streams { one.transport.add_peer(other.id, urls) } else { one.transport.add_remote(other.id, urls) }
        }
        a.reaches(&b).await;
        let entries = vec![Entry { data: Some(vec![1; 1_000_000].into()), ..Entry::default() }];
        let (large, failures) = (Message { entries, ..message(MessageType::MsgProp, 1, 2) }, a.unreachable());
        a.transport.send(vec![large.clone()]);
        eventually_async("the large message", async || b.received().contains(&large)).await;
        assert!(b.recorder.parts.load(Ordering::SeqCst) > 10, "streams: {has_streams}");
        assert_eq!(a.unreachable(), failures, "streams: {has_streams}");
    };
    tokio::join!(check(true), check(false));
}

#[tokio::test]
async fn a_write_fails_only_when_no_bytes_move() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let socket = TcpStream::connect(listener.local_addr().expect("address")).await.expect("connect");
    let (mut reader, _) = listener.accept().await.expect("accept");
    let mut writer = Limited::new(Stream::Tcp(socket), None, Some(Duration::from_secs(2)));
    let writing = tokio::spawn(async move { tokio::io::copy(&mut tokio::io::repeat(1), &mut writer).await });
    trickle((&mut reader).take(512 << 10), tokio::io::sink()).await.expect("read");
    assert!(!writing.is_finished());
    let written = timeout(PATIENCE, writing).await.expect("the write ends").expect("no panic");
    assert_eq!(written.map_err(|error| error.kind()), Err(ErrorKind::TimedOut));
}

/// The URL of a slow relay in front of a node.
async fn slow_url(node: &Node) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let url = format!("http://{}", listener.local_addr().expect("address"));
    let address = node.url.trim_start_matches("http://").to_owned();
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let (near, far) = (near.into_split(), TcpStream::connect(&address).await.expect("connect").into_split());
            tokio::spawn(trickle(near.0, far.1));
            tokio::spawn(trickle(far.0, near.1));
        }
    });
    url
}

/// Copies 160 KB a second.
async fn trickle(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut bytes = vec![0; 16_000];
    while let count @ 1.. = from.read(&mut bytes).await? {
        to.write_all(&bytes[..count]).await?;
        sleep(Duration::from_millis(count as u64 / 160)).await;
    }
    Ok(())
}

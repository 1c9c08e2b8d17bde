//! How long a member waits for a peer or a client that stops reading or sending.

use std::io::ErrorKind;

use lockstep::proto::etcdserverpb::SnapshotResponse;
use lockstep_host::net::limited::Limited;
use lockstep_host::net::stream::Stream;
use lockstep_server::api::snapshot::pass_on;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tonic::Code;

use crate::util::clock::{at, ms, now_ms, paused};

#[test]
fn a_connection_to_a_peer_fails_when_one_direction_stands_still() {
    paused(async {
        let (near, mut far) = UnixStream::pair().expect("sockets");
        let (mut reader, mut writer) =
            tokio::io::split(Limited::new(Stream::Unix(near), Some(ms(5_000)), Some(ms(2_000))));
        let reading = async { (reader.read_exact(&mut [0; 2]).await.expect_err("one byte").kind(), now_ms()) };
        let writing = async { (writer.write_all(&vec![0; 64 << 20]).await.expect_err("too much").kind(), now_ms()) };
        let peer = async {
            at(1_999).await;
            while far.try_read(&mut [0; 4_096]).is_ok() {}
            far.write_all(b"x").await.expect("an open connection");
        };
        let (read, written, ()) = tokio::join!(reading, writing, peer);
        assert_eq!((read, written), ((ErrorKind::TimedOut, 6_999), (ErrorKind::TimedOut, 3_999)));
    });
}

#[test]
fn the_reader_of_a_snapshot_has_a_minute_and_a_second_for_each_64_kib() {
    for read_blobs in [0, 100] {
        paused(async {
            let ((writer, blobs), (sent, mut client)) = (mpsc::channel(1), mpsc::channel(1));
            tokio::spawn(pass_on(blobs, sent));
            let blob = SnapshotResponse { blob: vec![0; 64 << 10].into(), ..Default::default() };
            let writing = tokio::spawn(async move { while writer.send(Ok(blob.clone())).await.is_ok() {} });
            for nth in 1..=read_blobs {
                at(nth * 1_000).await;
                assert!(matches!(client.recv().await, Some(Ok(_))));
            }
            writing.await.expect("no panic");
            // One more blob is in the channel, and another waits for its place.
            assert_eq!(now_ms(), 60_000 + (read_blobs + 2) * 1_000);
            assert!(matches!(client.recv().await, Some(Ok(_))));
            assert!(matches!(client.recv().await, Some(Err(end)) if end.code() == Code::DeadlineExceeded));
        });
    }
}

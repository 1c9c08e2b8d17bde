//! The HTTP/1 client answers each request, also one that is sent while its connection ends.

use lockstep_host::net::http1::Connection;

use crate::util::wait::PATIENCE;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_fails_if_its_connection_ends_on_another_thread() {
    for round in 0..5_000 {
        let (near, far) = tokio::io::duplex(1 << 10);
        let mut connection: Connection = Connection::new(near).await.expect("a connection");
        drop(far);
        (0..round % 1_000).for_each(|_| std::hint::spin_loop());
        let fails = async {
            match round % 2 {
                0 => connection.send(http::Request::default()).await.is_err(),
                _ => connection.try_send(http::Request::default()).await.is_err(),
            }
        };
        assert_eq!(tokio::time::timeout(PATIENCE, fails).await, Ok(true), "round {round}");
    }
}

//! The client port of a member on a Unix socket, with routes that the test chooses.

use std::sync::Arc;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::Path;
use axum::routing::any;
use lockstep_host::net::tls;
use lockstep_host::net::url::Url;
use lockstep_server::connection::app::App;
use lockstep_server::connection::listen::{Listener, ServeOptions, SocketOptions, serve};
use lockstep_server::pool::workers::on_current_runtime;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_stream::StreamExt;

use super::clock::{HOUR_MS, at, ms, now_ms};

pub(crate) struct Server {
    path: String,
    stop: watch::Sender<bool>,
    serving: JoinHandle<()>,
    _dir: TempDir,
}

impl Server {
    pub(crate) fn start(app: impl Into<App>) -> Server {
        Server::start_with(app, options(), None)
    }

    pub(crate) fn start_with(app: impl Into<App>, options: ServeOptions, tls: Option<tls::Server>) -> Server {
        let dir = tempfile::tempdir().expect("a folder");
        let path = format!("{}/s:0", dir.path().display());
        let url = Url::parse(&format!("{}://{path}", if tls.is_some() { "unixs" } else { "unix" })).expect("a URL");
        let listeners = Listener::bind_all(&[url], SocketOptions::default(), tls.map(Arc::new).as_ref());
        let (stop, stopped) = watch::channel(false);
        let serving = serve(listeners.expect("a socket"), app.into(), options, on_current_runtime(), stopped);
        Server { path, stop, serving: tokio::spawn(serving), _dir: dir }
    }

    pub(crate) fn endpoint(&self) -> String {
        format!("unix://{}", self.path)
    }

    /// Opens a connection that begins with these bytes.
    pub(crate) async fn send(&self, bytes: impl AsRef<[u8]>) -> UnixStream {
        let mut stream = UnixStream::connect(&self.path).await.expect("the server listens");
        stream.write_all(bytes.as_ref()).await.expect("an open connection");
        stream
    }

    /// Requests a page on a connection of its own.
    pub(crate) async fn get(&self, path: &str) -> UnixStream {
        self.send(format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")).await
    }

    pub(crate) async fn shut_down(self) {
        self.stop.send_replace(true);
        self.serving.await.expect("no panic");
    }
}

/// The defaults of etcd's flags.
pub(crate) fn options() -> ServeOptions {
    ServeOptions::with_pings(100, ms(2 * HOUR_MS), ms(20_000), ms(5_000))
}

/// `/at/TIME_MS` answers at that time, `/begun` never ends its answer, and other paths never answer.
pub(crate) fn slow_routes() -> Router {
    Router::new()
        .route("/at/{time_ms}", any(async |Path(time_ms): Path<u64>| at(time_ms).await))
        .route("/begun", any(async || unfinished(vec![0])))
        .fallback(std::future::pending::<()>)
}

/// A body that stays open after these bytes.
fn unfinished(bytes: Vec<u8>) -> Body {
    Body::from_stream(tokio_stream::once(std::io::Result::Ok(Bytes::from(bytes))).chain(tokio_stream::pending()))
}

/// Reads until the server closes the connection. Returns that time, and the status if there was a response of HTTP/1.
pub(crate) async fn closed(mut stream: UnixStream) -> (u64, Option<u16>) {
    let mut received = Vec::new();
    stream.read_to_end(&mut received).await.expect("an orderly end");
    (now_ms(), String::from_utf8_lossy(&received).split(' ').nth(1).and_then(|status| status.parse().ok()))
}

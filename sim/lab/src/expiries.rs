//! Counts the leases that expire. No event tells an expiry from a revocation, but a metric of the leader does.

use std::error::Error;
use std::rc::Rc;
use std::time::Duration;

use http::Request;
use http::header::HOST;
use http_body_util::{BodyExt, Empty};
use hyper_util::rt::TokioIo;
use lockstep_host::net::tls::Protocol;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use crate::lab::Lab;

const METRIC: &str = "etcd_debugging_server_lease_expired_total ";
/// A member that is killed takes the expiries since the last reading with it.
const PAUSE: Duration = Duration::from_millis(500);

pub(crate) async fn follow(lab: Rc<Lab>, member: u64) {
    loop {
        read(&lab, member).await;
        sleep(PAUSE).await;
    }
}

pub(crate) async fn read(lab: &Lab, member: u64) {
    let Some(process) = lab.member(member).process.borrow().as_ref().map(|process| process.id()) else { return };
    if let Ok(Ok(count)) = timeout(PAUSE, ask(lab, member)).await {
        lab.record().leases_expired(member, process, count);
    }
}

async fn ask(lab: &Lab, member: u64) -> Result<u64, Box<dyn Error + Send + Sync>> {
    let stream = lab.dialing.dialer.dial(&lab.dialing.address(&lab.member(member).client_url), Protocol::Http1).await?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    spawn_local(connection);
    let request = Request::get("/metrics").header(HOST, "127.0.0.1").body(Empty::<&[u8]>::new())?;
    let page = sender.send_request(request).await?.into_body().collect().await?.to_bytes();
    Ok(str::from_utf8(&page)?.lines().find_map(|line| line.strip_prefix(METRIC)).ok_or("no such metric")?.parse()?)
}

//! The relay before a member's client port, through which the command of `--run` suffers `cut-clients`.
//!
//! It passes bytes on unchanged. During a cut it holds them back, as a firewall that drops packets does.
//! While the member is down, the relay does not listen, because clients treat a refused connection in their own way.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use crate::cancellations::Cancellations;
use crate::lab::{Lab, POLL};
use crate::member::Member;

pub(crate) async fn serve(lab: Rc<Lab>, number: u64) {
    let member = lab.member(number);
    let Some(relay) = &member.client_relay else { return };
    let is_open = || member.process.borrow().is_some() || member.client_cuts.get() > 0;
    loop {
        if is_open()
            && let Ok(listener) = TcpListener::bind(relay.address).await
        {
            while is_open() {
                match timeout(POLL, listener.accept()).await {
                    Ok(Ok((client, _))) => drop(spawn_local(connection(lab.clone(), number, client, relay.member))),
                    Ok(Err(_)) => sleep(POLL).await,
                    Err(_) => {}
                }
            }
        }
        sleep(POLL).await;
    }
}

async fn connection(lab: Rc<Lab>, number: u64, mut client: TcpStream, to: SocketAddr) -> io::Result<()> {
    let member = lab.member(number);
    until_open(member).await;
    let mut server = TcpStream::connect(to).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (from_client, to_client) = client.split();
    let (from_server, to_server) = server.split();
    let mut cancellations = lab.tls.is_none().then(Cancellations::default);
    let count =
        |bytes: &[u8]| lab.record().watches_cancelled(number, cancellations.as_mut().map_or(0, |it| it.count(bytes)));
    tokio::try_join!(copy(member, from_client, to_server, |_| {}), copy(member, from_server, to_client, count))
        .map(drop)
}

async fn copy(
    member: &Member,
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    mut see: impl FnMut(&[u8]),
) -> io::Result<()> {
    let mut buffer = vec![0; 16 << 10];
    loop {
        let read = from.read(&mut buffer).await;
        until_open(member).await;
        match read? {
            0 => return to.shutdown().await,
            length => {
                see(&buffer[..length]);
                to.write_all(&buffer[..length]).await?;
            }
        }
    }
}

async fn until_open(member: &Member) {
    while member.client_cuts.get() > 0 {
        sleep(POLL).await;
    }
}

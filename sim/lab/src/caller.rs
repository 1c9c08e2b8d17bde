//! Finds the member that has opened a connection. Requests outside of raft do not name their sender.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::path::PathBuf;

use tokio::net::TcpStream;
use tokio::sync::OnceCell;

use crate::lab::Lab;

pub(crate) struct Caller {
    /// The caller's port, and the relay's.
    ports: [u16; 2],
    member: OnceCell<Option<u64>>,
}

impl Caller {
    pub(crate) fn of(accepted: &TcpStream) -> io::Result<Caller> {
        Ok(Caller { ports: [accepted.peer_addr()?.port(), accepted.local_addr()?.port()], member: OnceCell::new() })
    }

    /// The kernel needs tens of milliseconds to list its connections, so this happens once, and on another thread.
    pub(crate) async fn member(&self, lab: &Lab) -> Option<u64> {
        let search = async || {
            let running = lab.members.iter().filter_map(|it| Some((it.number, it.process.borrow().as_ref()?.id())));
            let (ports, running) = (self.ports, running.collect::<Vec<_>>());
            tokio::task::spawn_blocking(move || owner(ports, &running)).await.ok()?
        };
        *self.member.get_or_init(search).await
    }
}

/// `running` has the numbers of members, each with the id of its process.
fn owner(ports: [u16; 2], running: &[(u64, u32)]) -> Option<u64> {
    let [local, remote] = ports.map(|port| format!(":{port:04X}"));
    let socket = BufReader::new(File::open("/proc/net/tcp").ok()?).lines().map_while(Result::ok).find_map(|row| {
        let cells: Vec<&str> = row.split_whitespace().collect();
        let is_wanted = cells.len() > 9 && cells[1].ends_with(&local) && cells[2].ends_with(&remote);
        is_wanted.then(|| PathBuf::from(format!("socket:[{}]", cells[9])))
    })?;
    running.iter().find_map(|(member, process)| {
        let mut files = fs::read_dir(format!("/proc/{process}/fd")).ok()?.flatten();
        files.any(|file| file.path().read_link().is_ok_and(|to| to == socket)).then_some(*member)
    })
}

//! A private network for a test and the processes that it starts: it has only a loopback interface, and a DNS server
//! with the records of the test. So no query can reach another host.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::os::fd::AsRawFd;
use std::panic::resume_unwind;
use std::path::Path;
use std::ptr;
use std::sync::{Arc, Mutex};
use std::thread;

use crate::util::skip::skip;

const TYPE_A: u16 = 1;
const TYPE_PTR: u16 = 12;
const TYPE_SRV: u16 = 33;
const SERVER: &str = "127.0.0.1:53";
pub const FIRST_SERVER: &str = "127.0.0.9:53";
/// The first server does not answer, so that the second one has to be asked. Each denial waits for the timeout.
const RESOLV_CONF: &str = "nameserver 127.0.0.9\nnameserver 127.0.0.1\noptions timeout:1\n";

/// The DNS server and its configuration.
pub struct Dns {
    zone: Arc<Mutex<String>>,
}

impl Dns {
    /// Replaces all records. [`respond`] explains the notation.
    pub fn set_zone(&self, zone: &str) {
        zone.clone_into(&mut self.zone.lock().unwrap());
    }

    /// Appends lines to `/etc/resolv.conf`, for processes that start after this call.
    pub fn configure(&self, lines: &str) {
        std::fs::write("/etc/resolv.conf", format!("{RESOLV_CONF}{lines}")).expect("a file of the test");
    }
}

/// Runs a test in a thread with its own network and its own `/etc/resolv.conf`. The processes and threads that this
/// thread starts have the same. If this is not allowed here, the test is skipped.
pub fn in_private_network(test: impl FnOnce(&Dns) + Send) {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let run = || enter(&dir.path().join("resolv.conf")).map(|()| test(&start()));
    let ended = thread::scope(|scope| scope.spawn(run).join());
    if let Err(why) = ended.unwrap_or_else(|panic| resume_unwind(panic)) {
        skip(&format!("network and mount namespaces need root: {why}"));
    }
}

/// Moves the calling thread into new namespaces.
fn enter(resolv_conf: &Path) -> io::Result<()> {
    std::fs::write(resolv_conf, RESOLV_CONF)?;
    let check = |code| if code == 0 { Ok(()) } else { Err(io::Error::last_os_error()) };
    let file = std::ffi::CString::new(resolv_conf.as_os_str().as_encoded_bytes())?;
    let none = ptr::null();
    // SAFETY: these calls affect only the calling thread, and all texts end with a NUL.
    unsafe {
        check(libc::unshare(libc::CLONE_NEWNET | libc::CLONE_NEWNS))?;
        // Without this, the next mount would be visible to all processes.
        check(libc::mount(none, c"/".as_ptr(), none, libc::MS_REC | libc::MS_PRIVATE, none.cast()))?;
        check(libc::mount(file.as_ptr(), c"/etc/resolv.conf".as_ptr(), none, libc::MS_BIND, none.cast()))?;
    }
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    // SAFETY: all zeros are a valid value of this plain struct, which outlives the call. The name ends with a NUL.
    unsafe {
        let mut interface: libc::ifreq = std::mem::zeroed();
        for (to, from) in interface.ifr_name.iter_mut().zip(b"lo") {
            *to = *from as libc::c_char;
        }
        interface.ifr_ifru.ifru_flags = libc::IFF_UP as libc::c_short;
        check(libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS, &interface))?;
        // A resolver asks no server for the names of 127.0.0.0/8, so the interface gets a second address.
        (interface.ifr_name[2], interface.ifr_name[3]) = (b':' as _, b'1' as _);
        interface.ifr_ifru.ifru_addr = std::mem::zeroed();
        interface.ifr_ifru.ifru_addr.sa_family = libc::AF_INET as _;
        interface.ifr_ifru.ifru_addr.sa_data[2..6].copy_from_slice(&[10, 0, 0, 7]);
        check(libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFADDR, &interface))
    }
}

/// Starts the DNS server. Its threads end with the test process.
fn start() -> Dns {
    let dns = Dns { zone: Arc::default() };
    let udp = UdpSocket::bind(SERVER).expect("a network without other servers");
    let tcp = TcpListener::bind(SERVER).expect("a network without other servers");
    let zone = dns.zone.clone();
    thread::spawn(move || {
        let mut query = [0; 4096];
        while let Ok((length, client)) = udp.recv_from(&mut query) {
            let response = respond(&query[..length], &zone.lock().unwrap(), false);
            let _ = response.map(|response| udp.send_to(&response, client));
        }
    });
    let zone = dns.zone.clone();
    thread::spawn(move || {
        for mut client in tcp.incoming().flatten() {
            let mut length = [0; 2];
            let _ = client.read_exact(&mut length);
            let mut query = vec![0; usize::from(u16::from_be_bytes(length))];
            let _ = client.read_exact(&mut query);
            if let Some(response) = respond(&query, &zone.lock().unwrap(), true) {
                let length = response.len() as u16;
                let _ = client.write_all(&[&length.to_be_bytes(), response.as_slice()].concat());
            }
        }
    });
    dns
}

/// Answers a query from a zone. Each line of the zone has a name, a type and the data:
///
/// ```text
/// _a._tcp.example.test SRV 0 0 2379 host.example.test
/// host.example.test A 127.0.0.1
/// 9.0.0.127.in-addr.arpa PTR host.example.test
/// broken.test CODE 2        every query fails with this code
/// silent.test SILENT        no query is answered
/// long.test TRUNCATED       responses by UDP are empty, and marked as truncated
/// ```
pub fn respond(query: &[u8], zone: &str, by_tcp: bool) -> Option<Vec<u8>> {
    let (mut name, mut at) = (String::new(), 12);
    while *query.get(at)? != 0 {
        let label = query.get(at + 1..=at + usize::from(query[at]))?;
        name.push_str(&String::from_utf8_lossy(label));
        name.push('.');
        at += 1 + label.len();
    }
    let (kind, end) = (u16::from_be_bytes([query[at + 1], query[at + 2]]), at + 5);
    let name = name.trim_end_matches('.');
    let lines = zone.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let found: Vec<Vec<&str>> = lines.filter(|line| line.first() == Some(&name)).collect();
    // A name without lines does not exist.
    let mut code = if found.is_empty() { 3 } else { 0 };
    let mut flags = 0x8580_u16;
    let mut answers: Vec<Vec<u8>> = Vec::new();
    for line in &found {
        match line[1] {
            "SRV" if kind == TYPE_SRV => {
                let numbers = line[2..5].iter().flat_map(|number| number.parse::<u16>().unwrap().to_be_bytes());
                answers.push(numbers.chain(encoded(line[5])).collect());
            }
            "PTR" if kind == TYPE_PTR => answers.push(encoded(line[2])),
            "A" if kind == TYPE_A => answers.push(line[2].parse::<Ipv4Addr>().unwrap().octets().to_vec()),
            "CODE" => code = line[2].parse().unwrap(),
            "SILENT" => return None,
            "TRUNCATED" if !by_tcp => flags |= 0x0200,
            _ => {}
        }
    }
    if flags & 0x0200 != 0 {
        answers.clear();
    }
    let mut response = query[..2].to_vec();
    for field in [flags | code, 1, answers.len() as u16, 0, 0] {
        response.extend(field.to_be_bytes());
    }
    response.extend(&query[12..end]);
    for data in answers {
        // The name is a pointer to the one in the question.
        for field in [0xc00c, kind, 1, 0, 60, data.len() as u16] {
            response.extend(field.to_be_bytes());
        }
        response.extend(data);
    }
    Some(response)
}

fn encoded(name: &str) -> Vec<u8> {
    let labels = name.split('.').filter(|label| !label.is_empty());
    let mut bytes: Vec<u8> = labels.flat_map(|label| [&[label.len() as u8], label.as_bytes()].concat()).collect();
    bytes.push(0);
    bytes
}

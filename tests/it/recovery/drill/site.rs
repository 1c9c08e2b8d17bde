//! A cluster, the writes that it has acknowledged, and the ways to break it.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use lockstep::proto::etcdserverpb::alarm_request::AlarmAction;
use lockstep::proto::etcdserverpb::{AlarmRequest, AlarmType, RangeRequest};
use lockstep_core::mvcc::Store;
use lockstep_host::os::disk::RealDisk;

use crate::util::certificates::Authority;
use crate::util::client::Client;
use crate::util::cluster::{Cluster, Kind};
use crate::util::ctl::Ctl;
use crate::util::http::http_get;
use crate::util::noise;
use crate::util::oracle::Etcd;
use crate::util::port::Port;
use crate::util::process::lockstepd;
use crate::util::request::{get, put};
use crate::util::search::positions;
use crate::util::wait::eventually;

/// In the place of flags: clients and peers need certificates, and the operator has flags instead of variables.
pub const TLS: &str = "TLS";
/// In the place of flags: all members but the first are etcds.
pub const MIXED: &str = "MIXED";

pub struct Site {
    pub cluster: Cluster,
    pub ctl: Ctl,
    pub writes: Vec<Write>,
    /// The members whose machines are lost for good.
    pub gone: Vec<usize>,
    /// The command with which the operator begins.
    pub doctor: String,
    /// Whether the operator prefers a restored history to the one that serves.
    pub wants_restore: bool,
    has_users: bool,
    /// With TLS: the CA, and a port without TLS at each member, which only the test knows.
    tls: Option<(Authority, Vec<Port>)>,
}

pub struct Write {
    pub key: &'static str,
    pub value: Vec<u8>,
    pub revision: i64,
    /// The members whose files have it.
    pub holders: Vec<usize>,
}

impl Site {
    /// In `flags`, `%` is a shared folder, and `@` a path of the member's own. The keys are `first` and `second`.
    pub fn new(size: usize, flags: &str) -> Option<Site> {
        // The check would delay each change of the membership by 5 s. Some cases turn it on.
        let mut cluster =
            Cluster::prepare(Kind::Lockstepd, size, &["--strict-reconfig-check=false"]).expect("lockstepd");
        let flags = flags.replace('%', &cluster.dir().to_string_lossy());
        for member in &mut cluster.members {
            let flags = flags.replace('@', &member.data_dir.with_extension("").to_string_lossy());
            member.add_flags(&Vec::from_iter(flags.split_whitespace().filter(|flag| flag.starts_with("--"))));
        }
        for member in cluster.members.iter_mut().skip(1).filter(|_| flags == MIXED) {
            member.run_as(&Etcd::V35Newest.program("etcd")?);
        }
        let ctl = Ctl::within(cluster.dir()).with("ETCDCTL_ENDPOINTS", &cluster.endpoints());
        let (doctor, writes, gone) = ("lockstepctl doctor".to_owned(), Vec::new(), Vec::new());
        let mut site = Site { cluster, ctl, writes, gone, doctor, wants_restore: false, has_users: false, tls: None };
        if flags == TLS {
            site.secure();
        }
        site.cluster.start_all();
        site.write("first").write("second");
        Some(site)
    }

    /// A client URL without TLS.
    pub fn url(&self, i: usize) -> String {
        self.tls.as_ref().map_or_else(|| self.cluster.members[i].client_url(), |(_, ports)| ports[i].url())
    }

    pub fn runs(&mut self, i: usize) -> bool {
        let member = &mut self.cluster.members[i];
        member.pid().is_some() && member.process().exit_status().is_none()
    }

    pub fn client(&self, i: usize) -> Client {
        let mut client = Client::connect(&self.url(i));
        if self.has_users {
            eventually("a login", || client.log_in("root", "secret"));
        }
        client
    }

    /// Returns when all running members have the key.
    pub fn write(&mut self, key: &'static str) -> &mut Site {
        let (holders, value) =
            (Vec::from_iter((0..self.cluster.members.len()).filter(|i| self.runs(*i))), noise(2_000));
        let answer = eventually("a put", || self.client(holders[0]).put(put(key, &value)));
        for i in &holders {
            let read = || self.client(*i).range(RangeRequest { serializable: true, ..get(key) });
            eventually("the key has arrived", || read().is_ok_and(|answer| answer.count == 1));
        }
        self.writes.push(Write { key, value, revision: answer.header.expect("a header").revision, holders });
        self
    }

    pub fn run(&mut self, line: &str) -> &mut Site {
        eventually(line, || self.ctl.attempt(line));
        self
    }

    /// The operator begins with the endpoint of one member.
    pub fn know_only(&mut self, i: usize) -> &mut Site {
        self.ctl = self.ctl.clone().with("ETCDCTL_ENDPOINTS", &self.cluster.members[i].client_url());
        self
    }

    pub fn want_restore(&mut self) -> &mut Site {
        self.wants_restore = true;
        self
    }

    /// From its next start on, an etcd is a `lockstepd`.
    pub fn adopt(&mut self, i: usize) -> &mut Site {
        self.cluster.members[i].run_as(&lockstepd());
        self.add_flag(i, "--adopt-etcd-data")
    }

    pub fn damage_newest_backup(&mut self) -> &mut Site {
        let files = fs::read_dir(self.dir(0).with_extension("backups")).expect("a folder").flatten();
        let backups = files.map(|file| file.path()).filter(|path| path.extension().is_some_and(|it| it == "db"));
        self.overwrite(&backups.max().expect("a backup"), 1);
        self
    }

    pub fn enable_users(&mut self) -> &mut Site {
        self.run("user add root:secret").run("user grant-role root root").run("auth enable");
        (self.has_users, self.ctl) = (true, self.ctl.clone().with("ETCDCTL_USER", "root:secret"));
        self.write("guarded")
    }

    pub fn kill(&mut self, members: &[usize]) -> &mut Site {
        members.iter().for_each(|i| self.cluster.members[*i].kill());
        self
    }

    /// Unlike a kill, this leaves all keys in the store's file.
    pub fn stop(&mut self, i: usize) -> &mut Site {
        self.cluster.members[i].terminate();
        self
    }

    pub fn start(&mut self, members: &[usize]) -> &mut Site {
        self.kill(members);
        members.iter().for_each(|i| self.cluster.members[*i].spawn());
        for i in members {
            let url = self.url(*i);
            eventually("the member answers or exits", || !self.runs(*i) || http_get(&url, "/version").is_some());
        }
        self
    }

    pub fn await_exit(&mut self, i: usize) -> &mut Site {
        self.cluster.members[i].wait_end();
        self
    }

    /// Deletes the data directories, also under a running member.
    pub fn delete(&mut self, members: &[usize]) -> &mut Site {
        members.iter().for_each(|i| eventually("no directory", || fs::remove_dir_all(self.dir(*i))));
        self.writes.iter_mut().for_each(|write| write.holders.retain(|i| !members.contains(i)));
        self
    }

    pub fn wipe(&mut self, members: &[usize]) -> &mut Site {
        self.kill(members).delete(members)
    }

    pub fn lose(&mut self, members: &[usize]) -> &mut Site {
        self.gone.extend(members);
        self.wipe(members)
    }

    /// Flips one bit of an early entry.
    pub fn damage_log(&mut self, members: &[usize]) -> &mut Site {
        for dir in members.iter().map(|i| self.dir(*i)) {
            let log = Some(dir.with_extension("wal")).filter(|log| log.exists()).unwrap_or(dir.join("member/wal"));
            let files = ["0000000000000001.seg", "0000000000000000-0000000000000000.wal"].map(|name| log.join(name));
            self.overwrite(files.iter().find(|file| file.exists()).expect("a log"), 1);
        }
        self
    }

    /// Destroys the value of the key `first`.
    pub fn damage_value(&mut self, i: usize) -> &mut Site {
        self.overwrite(&self.dir(i).join("member/snap/db"), 32);
        self
    }

    pub fn destroy_store(&mut self, i: usize) -> &mut Site {
        fs::write(self.dir(i).join("member/snap/db"), noise(8_192)).expect("the store");
        self
    }

    /// Saves a snapshot, which is named after the last key.
    pub fn save(&mut self) -> &mut Site {
        let ctl = self.ctl.clone().with("ETCDCTL_ENDPOINTS", &self.cluster.members[0].client_url());
        ctl.ok(&format!("snapshot save {}", self.writes.last().expect("a write").key));
        self
    }

    /// Restores as the runbook does, with the token that the cluster had.
    pub fn restore(&mut self, members: &[usize], file: &str) -> &mut Site {
        self.wipe(members);
        for i in members {
            let wanted = ["--name", "--data-dir", "--initial-adv", "--initial-cluster=", "--initial-cluster-token"];
            let mut flags = self.cluster.members[*i].args_mut().clone();
            flags.retain(|flag| wanted.iter().any(|start| flag.starts_with(start)));
            self.ctl.ok(&format!("snapshot restore {file} {}", flags.join(" ")));
        }
        let last = self.writes.iter().position(|write| write.key == file).expect("a snapshot");
        self.writes[..=last].iter_mut().for_each(|write| write.holders.extend(members));
        self
    }

    /// Puts an old copy of a follower's directory back, which the leader notices.
    pub fn roll_back(&mut self) -> &mut Site {
        let i = (self.cluster.leader() + 1) % 3;
        self.kill(&[i]).copy(i).start(&[i]).write("late").write("later");
        self.wipe(&[i]).put_copy(i, i).start(&[i]).await_exit(i)
    }

    pub fn copy(&mut self, i: usize) -> &mut Site {
        let paths = [self.dir(i), self.dir(i).with_extension("copy")];
        assert!(Command::new("cp").arg("-a").args(paths).status().expect("cp").success());
        self
    }

    pub fn put_copy(&mut self, of: usize, to: usize) -> &mut Site {
        fs::rename(self.dir(of).with_extension("copy"), self.dir(to)).expect("the copy");
        self
    }

    pub fn add_flag(&mut self, i: usize, flag: &str) -> &mut Site {
        self.cluster.members[i].add_flags(&[flag]);
        self
    }

    pub fn await_health(&mut self, i: usize) -> &mut Site {
        self.cluster.members[i].wait_ready();
        self
    }

    /// Overwrites the log from its last write on.
    pub fn destroy_log_end(&mut self, i: usize) -> &mut Site {
        let path = self.dir(i).join("member/wal/0000000000000001.seg");
        let mut bytes = fs::read(&path).expect("the log");
        let value = &self.writes.last().expect("a write").value;
        // The checksum of a sector may interrupt the value.
        let at = value.chunks(32).find_map(|part| positions(&bytes, part).first().copied()).expect("the value");
        bytes[at..at + 8_192].copy_from_slice(&noise(8_192));
        fs::write(path, bytes).expect("the log");
        self
    }

    /// Gives a stopped member other keys, and leaves its history and its position in the log as they are.
    pub fn falsify(&mut self, i: usize, change: fn(&mut Store)) -> &mut Site {
        let disk = Arc::new(RealDisk::new(self.dir(i)).expect("the directory"));
        let opened = Store::open(disk, "member/snap/db", Default::default());
        let (mut store, mut backend) = opened.expect("the store");
        backend.keep().expect("the store");
        change(&mut store);
        store.publish(store.consistent_index());
        backend.commit(&store.seal().expect("a change")).expect("a commit");
        self
    }

    pub fn remove(&mut self, i: usize) -> &mut Site {
        let id = self.cluster.member_id(i);
        self.stop(i).run(&format!("member remove {id:x}"))
    }

    /// Adds a learner, and does not start it.
    pub fn add_learner(&mut self) -> &mut Site {
        let i = self.cluster.newcomer(&Vec::from_iter(0..self.cluster.members.len()), &[]);
        self.run(&format!("member add m{i} --learner --peer-urls={}", self.cluster.members[i].peer_url()))
    }

    pub fn accuse(&mut self, i: usize) -> &mut Site {
        let (action, alarm) = (AlarmAction::Activate.into(), AlarmType::Corrupt.into());
        let request = AlarmRequest { action, alarm, member_id: self.cluster.member_id(i) };
        eventually("an alarm", || self.client(0).alarm(request));
        self
    }

    /// Waits until the archive in `%/archive` has all writes.
    pub fn await_archive(&mut self) -> &mut Site {
        let line = format!("archive status file://{}/archive", self.cluster.dir().display());
        let end = format!(" to {}, ", self.writes.last().expect("a write").revision);
        eventually("the archive is complete", || self.ctl.run(&line).stdout.contains(&end));
        self
    }

    fn secure(&mut self) {
        let (authority, ports) =
            (Authority::new(), Vec::from_iter(self.cluster.members.iter().map(|_| Port::reserve())));
        let (peer, root) = (authority.issue("peer", &["127.0.0.1"]), authority.issue("root", &[]));
        for (member, port) in self.cluster.members.iter_mut().zip(&ports) {
            member.secure(&peer);
            let urls = format!("--listen-client-urls={},{}", member.client_url(), port.url());
            member.add_flags(&[&urls, "--peer-cert-allowed-cn=peer"]);
        }
        self.doctor += &format!(" --endpoints={} --cacert={}", self.cluster.endpoints(), root.trusted_ca_file);
        self.doctor += &format!(" --cert={} --key={}", root.cert_file, root.key_file);
        (self.ctl, self.tls) = (Ctl::within(self.cluster.dir()), Some((authority, ports)));
    }

    fn dir(&self, i: usize) -> PathBuf {
        self.cluster.members[i].data_dir.clone()
    }

    /// Flips a bit in so many bytes of the first value.
    fn overwrite(&self, path: &Path, count: usize) {
        // The checksum of a sector may interrupt the value.
        let find = |part: &[u8]| positions(&fs::read(path).expect("the file"), part);
        let mut parts = self.writes[0].value.chunks(32).take(2).cycle();
        let places = eventually("the file has the value", || parts.next().map(find).filter(|found| !found.is_empty()));
        let old = fs::read(path).expect("the file");
        let file = fs::File::options().write(true).open(path).expect("the file");
        for at in places.into_iter().flat_map(|at| at..at + count) {
            file.write_all_at(&[old[at] ^ 1], at as u64).expect("the file");
        }
    }
}

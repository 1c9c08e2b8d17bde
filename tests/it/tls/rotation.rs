//! Replaces every certificate of a running cluster, while clients write and watch.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use lockstep_host::net::dialer::{Address, Dialer};
use lockstep_host::net::tls::{Client, ClientSettings, Protocol, Reload, Settings};
use rcgen::date_time_ymd;

use crate::util::STEADY_WITHOUT_FSYNC;
use crate::util::certificates::{Authority, named_ca};
use crate::util::cluster::{Cluster, Kind};
use crate::util::http::http_get;
use crate::util::load::{Load, client};
use crate::util::metrics::Page;
use crate::util::port::Port;
use crate::util::wait::eventually;

/// What a member needs certificates for, as its metrics name it.
const PORTS: [&str; 3] = ["client", "peer", "outgoing"];
const HOSTS: [&str; 2] = ["localhost", "127.0.0.1"];

/// A CA, and the year in which it and its certificates expire.
struct Generation {
    authority: Authority,
    name: &'static str,
    year: i32,
}

/// How the files of a member are replaced.
#[derive(Clone, Copy, Debug)]
enum Way {
    Overwrite,
    Rename,
    /// As Kubernetes does it: all files are links into a directory, and the directory is a link itself.
    Link,
}

/// The folder with the certificates of a member.
struct Folder {
    path: PathBuf,
    way: Way,
    files: BTreeMap<&'static str, Vec<u8>>,
    version: u32,
}

/// Three members that serve clients and each other with TLS, and metrics without.
struct Secured {
    cluster: Cluster,
    folders: Vec<Folder>,
    metrics: Vec<Port>,
    /// Whether the members receive SIGHUP after each change.
    signals: bool,
}

impl Generation {
    fn new(name: &'static str, year: i32) -> Generation {
        let authority = Authority::with(|params| {
            *params = named_ca(name);
            params.not_after = date_time_ymd(year, 1, 1);
        });
        Generation { authority, name, year }
    }

    fn issue(&self, name: &str, serial: Option<u64>) -> Settings {
        self.authority.issue_with(name, &HOSTS, |params| {
            params.not_after = date_time_ymd(self.year, 1, 1);
            params.serial_number = serial.map(Into::into);
        })
    }

    /// The new files for the certificates of a member.
    fn certificates(&self) -> Vec<(&'static str, Vec<u8>)> {
        let (server, peer) = (self.issue("server", None), self.issue("peer", None));
        let read = |path: &String| fs::read(path).unwrap();
        vec![
            ("server.pem", read(&server.cert_file)),
            ("server-key.pem", read(&server.key_file)),
            ("peer.pem", read(&peer.cert_file)),
            ("peer-key.pem", read(&peer.key_file)),
        ]
    }

    /// A serial number for a certificate that will be revoked. Other generations have others, because a list of revoked
    /// certificates holds for all CAs.
    fn serial(&self) -> u64 {
        self.year as u64
    }

    fn revoke(&self, serial: u64) -> Vec<u8> {
        self.authority.revoke(&[serial], 2100).pem().unwrap().into_bytes()
    }

    fn expiry_s(&self) -> f64 {
        date_time_ymd(self.year, 1, 1).unix_timestamp() as f64
    }
}

impl Folder {
    fn install(&mut self, files: &[(&'static str, Vec<u8>)]) {
        self.files.extend(files.iter().cloned());
        self.version += 1;
        match self.way {
            Way::Overwrite => {
                files.iter().for_each(|(name, content)| fs::write(self.path.join(name), content).unwrap())
            }
            Way::Rename => {
                for (name, content) in files {
                    let new = self.path.join("new");
                    fs::write(&new, content).unwrap();
                    fs::rename(&new, self.path.join(name)).unwrap();
                }
            }
            Way::Link => {
                let (version, new) = (self.version.to_string(), self.path.join("new"));
                fs::create_dir(self.path.join(&version)).unwrap();
                for (name, content) in &self.files {
                    fs::write(self.path.join(&version).join(name), content).unwrap();
                    // This fails if the link exists already.
                    let _ = symlink(Path::new("current").join(name), self.path.join(name));
                }
                symlink(version, &new).unwrap();
                fs::rename(new, self.path.join("current")).unwrap();
            }
        }
    }
}

impl Secured {
    fn start(generation: &Generation) -> Secured {
        let mut cluster = Cluster::prepare(Kind::Lockstepd, 3, &STEADY_WITHOUT_FSYNC).expect("lockstepd is built");
        let ways = [Way::Overwrite, Way::Rename, Way::Link];
        let mut folders: Vec<Folder> = (0..).zip(ways).map(|(i, way)| folder(cluster.dir(), i, way)).collect();
        let metrics: Vec<Port> = folders.iter().map(|_| Port::reserve()).collect();
        for ((folder, metrics), member) in folders.iter_mut().zip(&metrics).zip(&mut cluster.members) {
            folder.install(&generation.certificates());
            folder
                .install(&[("ca.pem", generation.authority.ca.pem().into_bytes()), ("crl.pem", generation.revoke(1))]);
            let args = member.args_mut();
            args.iter_mut().for_each(|arg| *arg = arg.replace("http://", "https://"));
            for (flag, file) in [
                ("cert-file", "server.pem"),
                ("key-file", "server-key.pem"),
                ("trusted-ca-file", "ca.pem"),
                ("client-crl-file", "crl.pem"),
                ("peer-cert-file", "peer.pem"),
                ("peer-key-file", "peer-key.pem"),
                ("peer-trusted-ca-file", "ca.pem"),
                ("peer-crl-file", "crl.pem"),
            ] {
                args.push(format!("--{flag}={}", folder.path.join(file).display()));
            }
            args.extend(["--client-cert-auth".to_owned(), "--peer-client-cert-auth".to_owned()]);
            args.push(format!("--listen-metrics-urls={}", metrics.url()));
            member.spawn();
        }
        let secured = Secured { cluster, folders, metrics, signals: false };
        (0..3).for_each(|i| secured.wait_ready(i));
        secured
    }

    fn wait_ready(&self, i: usize) {
        let is_ready = || http_get(&self.metrics[i].url(), "/health").is_some_and(|(status, _)| status == 200);
        eventually("the member is healthy", is_ready);
    }

    fn client_url(&self, i: usize) -> String {
        self.cluster.members[i].client_url().replace("http://", "https://")
    }

    /// Replaces files of all members.
    fn install(&mut self, files: &[(&'static str, Vec<u8>)]) {
        for (folder, member) in self.folders.iter_mut().zip(&self.cluster.members) {
            folder.install(files);
            if self.signals {
                member.signal(libc::SIGHUP);
            }
        }
    }

    /// Waits until each port of each member uses a certificate with this date, or no certificate of this name.
    fn expect_expiry(&self, file: &str, name: &str, expiry_s: Option<f64>) {
        for (i, folder) in self.folders.iter().enumerate() {
            let ports = PORTS.iter().filter(|port| file == "ca.pem" || (**port == "client") == (file == "server.pem"));
            let labels = format!("certificate=\"{name}\",file=\"{}\"", folder.path.join(file).display());
            let sample = |port| format!("lockstep_certificate_expiry_timestamp_seconds{{{labels},port=\"{port}\"}}");
            let samples: Vec<String> = ports.map(sample).collect();
            Page::when(&self.metrics[i].url(), &format!("{expiry_s:?} for {samples:?}"), |page| {
                samples.iter().all(|sample| page.samples.get(sample).copied() == expiry_s)
            });
        }
    }

    fn page(&self, i: usize) -> Page {
        Page::of(&self.metrics[i].url())
    }

    /// Makes a request to each member through a new connection, and returns the errors. The certificates of the members
    /// must expire on this date.
    fn errors(&self, load: &Load, tls: &Arc<Client>, expiry_s: f64) -> Vec<String> {
        let dialer = Dialer { tls: Some(tls.clone()), ..Dialer::default() };
        let ask = async |i| {
            let address = Address::of(&self.client_url(i), true);
            let stream = dialer.dial(&address, Protocol::Http1).await.map_err(|error| error.to_string())?;
            assert_eq!(stream.peer_certificate().expect("a certificate").not_after_s as f64, expiry_s);
            let (status, body) = dialer.request(&address, "GET", "/health").await?;
            if status == 200 { Ok(()) } else { Err(format!("{status}: {body}")) }
        };
        (0..3).filter_map(|i| load.runtime.block_on(ask(i)).err()).collect()
    }

    /// Replaces the CA, all certificates and the lists of revoked certificates. `clients` are the settings of the
    /// clients, whose files are replaced, too.
    fn rotate(&mut self, old: &Generation, new: &Generation, load: &Load, settings: &Settings, tls: &Arc<Client>) {
        let outdated = separate(old.issue("outdated", None), old, new);
        let revoked = separate(new.issue("revoked", Some(new.serial())), old, new);

        // Everybody trusts both CAs.
        let both = [old.authority.ca.pem(), new.authority.ca.pem()].concat().into_bytes();
        self.install(&[("ca.pem", both.clone())]);
        self.expect_expiry("ca.pem", old.name, Some(old.expiry_s()));
        self.expect_expiry("ca.pem", new.name, Some(new.expiry_s()));
        fs::write(&settings.trusted_ca_file, both).unwrap();
        tls.reload().unwrap();
        load.progress(20);

        // Everybody gets a new certificate.
        self.install(&new.certificates());
        self.expect_expiry("server.pem", "server", Some(new.expiry_s()));
        self.expect_expiry("peer.pem", "peer", Some(new.expiry_s()));
        let issued = new.issue("client", None);
        fs::copy(issued.cert_file, &settings.cert_file).unwrap();
        fs::copy(issued.key_file, &settings.key_file).unwrap();
        tls.reload().unwrap();
        for client in [tls, &outdated, &revoked] {
            assert_eq!(self.errors(load, client, new.expiry_s()), [""; 0]);
        }
        load.progress(20);

        // Nobody trusts the old CA any more.
        let only_new = new.authority.ca.pem().into_bytes();
        // The list comes first, because the metrics show only when a member has read the CAs.
        self.install(&[("crl.pem", new.revoke(new.serial())), ("ca.pem", only_new.clone())]);
        self.expect_expiry("ca.pem", old.name, None);
        fs::write(&settings.trusted_ca_file, only_new).unwrap();
        tls.reload().unwrap();
        load.progress(20);
        assert_eq!(self.errors(load, tls, new.expiry_s()), [""; 0]);
        let unknown = "remote error: tls: unknown certificate authority";
        assert_eq!(self.errors(load, &outdated, new.expiry_s()), [unknown; 3]);
        assert_eq!(self.errors(load, &revoked, new.expiry_s()), ["remote error: tls: revoked certificate"; 3]);
    }
}

fn folder(dir: &Path, i: usize, way: Way) -> Folder {
    let path = dir.join(format!("certificates-{i}"));
    fs::create_dir(&path).unwrap();
    Folder { path, way, files: BTreeMap::new(), version: 0 }
}

/// A client that trusts both CAs, whatever happens to its files.
fn separate(settings: Settings, old: &Generation, new: &Generation) -> Arc<Client> {
    let both = [old.authority.ca.pem(), new.authority.ca.pem()].concat();
    let common = Settings { trusted_ca_file: new.authority.write("both.pem", both), ..settings };
    Arc::new(Client::new(ClientSettings { common, ..ClientSettings::default() }).unwrap())
}

#[test]
fn certificates_are_replaced_under_load() {
    let [first, second, third] =
        [("first CA", 2091), ("second CA", 2092), ("third CA", 2093)].map(|(name, year)| Generation::new(name, year));
    let mut secured = Secured::start(&first);
    let settings = first.issue("client", None);
    let tls = Arc::new(Client::new(ClientSettings { common: settings.clone(), ..Default::default() }).unwrap());
    let mut load = Load::new();
    for i in 0..3 {
        let client = client(vec![secured.client_url(i)], Some(tls.clone()));
        load.watch(client.clone());
        // One writer keeps its connection, and the other one needs a new one for each write.
        let (steady, url) = (client.clone(), secured.client_url(i));
        load.write(&format!("steady-{i}"), move || steady.clone());
        load.write(&format!("new-{i}"), move || client.at(&url));
    }

    // A broken file: the old certificate stays in use.
    let failures = |secured: &Secured| secured.page(0).value("lockstep_certificate_reload_failures_total");
    assert_eq!(failures(&secured), 0.0);
    let good = secured.folders[0].files["server.pem"].clone();
    secured.folders[0].install(&[("server.pem", b"oops".to_vec())]);
    eventually("the failure is counted", || failures(&secured) >= 1.0);
    let is_failure = |line: &&str| line.contains("cannot reload certificates; the old ones stay in use");
    let line = eventually("the failure is logged", || {
        secured.cluster.members[0].log().lines().find(is_failure).map(str::to_owned)
    });
    assert!(line.contains("server.pem contains no certificate") && line.contains("\"port\":\"client\""), "{line}");
    assert_eq!(secured.errors(&load, &tls, first.expiry_s()), [""; 0]);
    secured.folders[0].install(&[("server.pem", good)]);

    secured.rotate(&first, &second, &load, &settings, &tls);

    // The signal makes a member read its files even if they have not changed.
    let reloads = |member: usize| secured.cluster.members[member].log().matches("reloaded certificates").count();
    let before = [0, 1, 2].map(reloads);
    secured.cluster.members.iter().for_each(|member| member.signal(libc::SIGHUP));
    eventually("all members have read their files", || (0..3).all(|i| reloads(i) >= before[i] + PORTS.len()));
    secured.signals = true;
    secured.rotate(&second, &third, &load, &settings, &tls);

    let writes = load.stop();
    assert_eq!(writes.failures, [""; 0]);
    // The members use the new certificates among themselves. The signal does not end a member that is still starting.
    let member = &mut secured.cluster.members[2];
    let starts = |log: String| log.matches("configuring peer listeners").count();
    let before = starts(member.log());
    member.kill();
    member.spawn();
    eventually("the member has read its files", || starts(member.log()) > before);
    member.signal(libc::SIGHUP);
    secured.wait_ready(2);
    assert!(writes.longest_gap < Duration::from_secs(10), "{:?}", writes.longest_gap);
}

/// While a CA is replaced, the old and the new one often have the same name.
#[test]
fn of_two_certificates_with_the_same_name_the_metric_shows_the_earlier_date() {
    let [first, second] = [2091, 2090].map(|year| Generation::new("CA", year));
    let both = [first.authority.ca.pem(), second.authority.ca.pem()].concat();
    let file = first.authority.write("both.pem", both);
    let cluster = Cluster::lockstep(1, &[&format!("--peer-trusted-ca-file={file}")]);
    let labels = format!("certificate=\"CA\",file=\"{file}\",port=\"outgoing\"");
    let page = Page::of(&cluster.members[0].client_url());
    let found = page.value(&format!("lockstep_certificate_expiry_timestamp_seconds{{{labels}}}"));
    assert_eq!(found, second.expiry_s());
}

//! Members and `lockstepctl` with stores, keys and settings as they occur.

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;

use lockstep_core::ports::bucket::Bucket;
use lockstep_host::archive::keys::{Identity, Recipient};
use lockstep_host::archive::{Archive, Options, Place, envelope};

use super::Archived;
use super::answers::check_contract;
use super::mock::{self, Answer, MockS3};
use crate::util::azurite::Azurite;
use crate::util::cluster::{Cluster, Kind};
use crate::util::oracle;
use crate::util::port::Port;
use crate::util::process::{self, Process};
use crate::util::wait::eventually;

fn single(url: &str, env: &[(&str, String)]) -> Archived {
    let cluster = Cluster::prepare(Kind::Lockstepd, 1, &["--archive-interval=50ms"]).expect("lockstepd is built");
    let archived = Archived::start_at(cluster, url, &[], env);
    archived.ctl.ok("put colour green");
    archived.wait();
    archived
}

/// The output of a program that must succeed.
fn run(program: &Path, dir: &Path, args: &[&str]) -> String {
    let ended = process::run_to_end(process::command(program, dir, args, &[]));
    assert_eq!(ended.code, Some(0), "{}", ended.stderr);
    ended.stdout.trim().to_owned()
}

/// Makes a key in the file `key`.
fn new_key(keygen: &Path, dir: &Path, flags: &[&str]) -> (String, Vec<Identity>) {
    let text = run(keygen, dir, flags);
    fs::write(dir.join("key"), &text).expect("a file");
    (run(keygen, dir, &["-y", "key"]), Identity::parse(&text).expect("a key"))
}

/// A member that archives to the folder `archive`, by its flags or by `--config-file=config`.
struct Member {
    process: Process,
    _ports: [Port; 2],
    dir: tempfile::TempDir,
}

impl Member {
    /// `command` ends with the server and further flags, and `lines` are added to the file.
    fn start(command: &[&str], env: &[(&str, &str)], lines: &str) -> Member {
        let (dir, ports) = (tempfile::tempdir().expect("a folder"), [Port::reserve(), Port::reserve()]);
        let settings = [
            ("listen-client-urls", ports[0].url()),
            ("advertise-client-urls", ports[0].url()),
            ("listen-peer-urls", ports[1].url()),
            ("archive-url", "./archive".to_owned()),
            ("archive-interval", "50ms".to_owned()),
        ];
        let file = settings.each_ref().map(|(name, value)| format!("{name}: {value}\n")).concat() + lines;
        fs::write(dir.path().join("config"), file).expect("a file");
        let mut command = process::command(Path::new(command[0]), dir.path(), &command[1..], env);
        command.args(settings.map(|(name, value)| format!("--{name}={value}")));
        Member { process: Process::with_log(command, &dir.path().join("log")), _ports: ports, dir }
    }

    fn wait_for(&self, text: &str) {
        eventually(text, || self.process.log().contains(text));
    }

    /// Whether these keys, or none, read a part of the first snapshot.
    fn is_read_by(&self, identities: &[Identity]) -> bool {
        let options = Options { identities: identities.to_vec(), ..Options::default() };
        let archive = Archive::open(&Place::Directory(self.dir.path().join("archive")), options).expect("an archive");
        let parts = archive.list("000001/parts", "", 1).expect("a listing");
        archive.get(&parts[0].name).is_ok_and(|object| object.body.is_some())
    }
}

#[test]
fn a_conflict_on_a_part_and_throttling_do_not_stop_a_restore() {
    let mock = MockS3::start();
    let conflict = Answer::Refuse(409, "ConditionalRequestConflict");
    mock.fail(1, conflict, |request| request.method == "PUT" && request.key.contains("/parts/"));
    let mut archived = single(mock::URL, &mock.env());
    archived.lose_all();
    mock.fail(5, Answer::Refuse(503, "SlowDown"), |request| request.key.contains("/parts/"));
    archived.restore("");
    assert_eq!(archived.ctl.ok("get colour"), "colour\ngreen\n");
}

#[test]
fn a_signal_ends_the_wait_for_a_store() {
    let mock = MockS3::start();
    let env = mock.env();
    let mut archived = single(mock::URL, &env);
    archived.lose_all();
    let (line, dir) = (archived.restore_of(0, ""), archived.cluster.dir());
    let args = Vec::from_iter(line.split_whitespace());
    let env = Vec::from_iter(env.iter().map(|(name, value)| (*name, value.as_str())));
    for answer in [Answer::Silence, Answer::Refuse(503, "SlowDown")] {
        mock.fail(usize::MAX, answer, |request| request.key.contains("/parts/"));
        mock.take_requests();
        let command = process::command(&process::lockstepctl(), dir, &args, &env);
        let mut restore = Process::with_log(command, &dir.join("restore.log"));
        eventually("a part is read", || mock.take_requests().iter().any(|request| request.key.contains("/parts/")));
        restore.signal(libc::SIGTERM);
        assert_eq!(restore.wait_end().signal(), Some(libc::SIGTERM), "{}", restore.log());
        assert!(!archived.cluster.members[0].data_dir.exists());
    }
}

#[test]
fn a_cluster_is_restored_from_azurite() {
    let Some(azurite) = Azurite::start() else { return };
    check_contract(&mock::open("az://backups/contract", &azurite.endpoint(), &azurite.env()).expect("a client"));
    let mut archived = single("az://backups/etcd", &azurite.env());
    archived.lose_all();
    archived.ctl.ok("archive verify az://backups/etcd");
    archived.restore("");
    assert_eq!(archived.ctl.ok("get colour"), "colour\ngreen\n");
    archived.ctl.fails("archive status az://none/etcd", "ContainerNotFound");
}

#[test]
fn a_share_without_hard_links_works_or_is_named() {
    let Some(strace) = oracle::tool("strace") else { return };
    for (calls, says) in [("linkat", "archived a snapshot"), ("linkat,renameat2", "neither hard links")] {
        let (strace, server) = (strace.display().to_string(), process::lockstepd().display().to_string());
        let (trace, inject) = (format!("--trace={calls}"), format!("--inject={calls}:error=EOPNOTSUPP"));
        Member::start(&[&strace, "-Dfqq", "-o/dev/null", &trace, &inject, &server], &[], "").wait_for(says);
    }
}

#[test]
fn each_recipient_counts_and_a_slip_gets_a_warning() {
    let Some(keygen) = oracle::tool("age-keygen") else { return };
    let (dir, server) = (tempfile::tempdir().expect("a folder"), process::lockstepd().display().to_string());
    let keys = [(); 2].map(|()| new_key(&keygen, dir.path(), &[]));
    let fill = |text: &str| text.replace("$A", &keys[0].0).replace("$B", &keys[1].0).replace("$R", "archive-recipient");
    let (plain, file) = ("the archive is not encrypted", "--config-file=config");
    // Flags, a variable and lines of the file; then whether no key, A and B read the archive, and a warning.
    for (flags, variable, lines, readers, warning) in [
        ("--$R $A --$R=$B,$A", "", "", [false, true, true], "does not exist, and will be created"),
        ("--$R=age1typo --$R=$B", "", "", [false, false, true], "an earlier --archive-recipient is ignored"),
        (file, "", "$R: $A\n$R: [$B]", [false, true, true], ""),
        (file, "ETCD_ARCHIVE_RECIPIENT=$A", "$R: $B", [false, false, true], "ETCD_ARCHIVE_RECIPIENT is ignored"),
        ("", "ETCD_ARCHIVE_RECIPIENT=", "", [true; 3], plain),
        ("", "ETCD_ARCHIVE_RECIPIENTS=$A", "", [true; 3], plain),
        (file, "", "$R:", [true; 3], plain),
        (file, "", "archive_recipient: $A", [true; 3], plain),
        ("--config-file=config --$R=$A --$R=$B", "", "", [false, true, true], ""),
        ("--archive-url=./other", "", "", [true; 3], "only the last --archive-url"),
    ] {
        let (flags, variable) = (fill(flags), fill(variable));
        let command: Vec<&str> = [server.as_str()].into_iter().chain(flags.split_whitespace()).collect();
        let member = Member::start(&command, variable.split_once('=').as_slice(), &fill(lines));
        member.wait_for("archived a snapshot");
        let (log, found) = (member.process.log(), [&[][..], &keys[0].1, &keys[1].1].map(|key| member.is_read_by(key)));
        assert_eq!(found, readers, "{flags} {variable} {lines}");
        assert!(log.lines().any(|line| line.contains("\"warn\"") && line.contains(warning)), "{warning}: {log}");
        assert_eq!(log.contains(plain), warning == plain, "{log}");
    }
}

#[test]
fn post_quantum_keys_are_those_of_age() {
    let Some(age) = oracle::installed("age-1.3.2/age") else { return };
    let (dir, keygen) = (tempfile::tempdir().expect("a folder"), age.with_file_name("age-keygen"));
    let [(_, other), (public, identities)] = [(); 2].map(|()| new_key(&keygen, dir.path(), &["-pq"]));
    assert!(Recipient::parse(&public[..public.len() - 1]).is_err());
    // An archive has both kinds while its keys are changed.
    let classic = "age1uycfdjflk6yzh66sdtjtgjaqcsx290nn406jl50lrd5y07ge8amspqk6d6";
    let recipients = [&public, classic, &public, &public].map(|key| Recipient::parse(key).expect("a key"));
    let stored = envelope::seal(b"header", b"a secret", &recipients).expect("an object");
    assert_eq!(envelope::header("a", &stored), Ok("header".into()));
    assert_eq!(envelope::open("a", &stored, &identities).expect("an object").body, Some("a secret".into()));
    assert!(envelope::open("a", &stored, &other).is_err());
    fs::write(dir.path().join("object"), stored).expect("a file");
    run(&age, dir.path(), &["-d", "-i", "key", "-o", "plain", "object"]);
    // zstd stores so short a text as it is.
    assert!(String::from_utf8_lossy(&fs::read(dir.path().join("plain")).expect("a file")).contains("a secret"));
}

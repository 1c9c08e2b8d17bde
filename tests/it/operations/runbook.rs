//! Runs the console blocks of `docs/operating/` on simulated machines, and compares the output with what the pages
//! show. Each machine is a directory with small replacements for systemd's commands. IDs, times, sizes, indexes
//! and Lockstep's version are masked, and `…` in a page matches any text. An `export` lasts for the later commands
//! on its machine.
//!
//! The same blocks run against a real etcd and its etcdctl, except for those marked `only=lockstep`.
//!
//! Each `##` section runs on new machines, after the blocks that its comment `given:` names. A section with the comment
//! `only given` does not run by itself. `tests/it/operations/runbook/` has the transcripts that the manual leaves out.
//! There, a block with `after=NAME` runs after that block, and without a name of its own, becomes a part of it.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;

use crate::util::oracle::{Etcd, missing};
use crate::util::port::Port;
use crate::util::process::{lockstepctl, lockstepd, read_log, tail};
use crate::util::skip::skip;
use crate::util::soak;
use crate::util::wait::eventually;

/// The machines that the pages mention, with their addresses.
const MACHINES: [(&str, &str); 4] = [
    ("single", "192.168.116.10"),
    ("etcd-1", "192.168.116.15"),
    ("etcd-2", "192.168.116.16"),
    ("etcd-3", "192.168.116.17"),
];

/// Absolute paths that the pages use. Each simulated machine has a directory of its own for each of these paths.
const FOLDERS: [&str; 8] = [
    "/etc/default",
    "/etc/lockstep",
    "/etc/kubernetes/pki/etcd",
    "/etc/systemd/system",
    "/var/lib/etcd",
    "/var/lib/lockstep",
    "/var/backups/lockstep",
    "/usr/local/bin",
];

/// Columns of tables whose values differ between runs.
const VARY: [&str; 11] = [
    "ID",
    "VERSION",
    "STORAGE VERSION",
    "DB SIZE",
    "IN USE",
    "PERCENTAGE NOT IN USE",
    "QUOTA",
    "IS LEADER",
    "RAFT TERM",
    "RAFT INDEX",
    "RAFT APPLIED INDEX",
];

/// Texts that differ between runs or releases, with 0 for each digit. A text comes before those that are part of it.
const SHAPES: [&str; 10] = [
    "0000-00-00T00:00:00.000Z",
    "0000-00-00T00:00:00Z",
    "0000-00-00",
    "00000000T000000Z",
    "0000 days",
    "000 days",
    "0 days",
    "00 kB",
    "lockstepd 0.0.0",
    "lockstepctl version: 0.0.0",
];

/// Scripts that replace systemd's commands, the user database and rsync. `systemctl` starts a unit as its user, with
/// the variables of its environment file, and waits until Lockstep reports that it is ready. The unit's sandbox is left
/// to `tests/packaging/package/`.
const TOOLS: [(&str, &str); 7] = [
    (
        "systemctl",
        r#"#!/bin/bash
# systemctl start|stop|restart|enable|disable [--now] UNIT
action=$1 unit=${!#} pid=$HOST_ROOT/${!#}.pid
setting() { sed -n "s/^$1=[-+]\?//p" "$HOST_ROOT/etc/systemd/system/$unit.service"; }
runs() { grep -qs '^State:.[^Z]' "/proc/$1/status"; }
stop() {
    [ -f "$pid" ] || return 0
    local id; id=$(cat "$pid"); rm "$pid"
    kill "$id" 2>/dev/null
    while runs "$id"; do sleep 0.02; done
}
start() (
    [ -f "$pid" ] && runs "$(cat "$pid")" && exit
    set -a
    conf=$(setting EnvironmentFile); [ -f "$conf" ] && . "$conf"
    set +a
    cd "$(setting WorkingDirectory)" || exit
    before=$(setting ExecStartPre) program=$(setting ExecStart) as=
    ${before#/usr/bin/} || exit
    [ -n "$(setting User)" ] && [ -f "$HOST_ROOT/user" ] && as='setpriv --reuid=65534 --regid=65534 --clear-groups'
    # An etcd is ready only with a quorum, and the machines here start one after the other.
    if [ "$(setting Type)" = notify ] && [[ $($program --version) == *lockstepd* ]]; then
        exec until-ready "$pid" $as $program </dev/null >>"$HOST_ROOT/$unit.log" 2>&1
    fi
    $as $program </dev/null >>"$HOST_ROOT/$unit.log" 2>&1 &
    echo $! >"$pid"
)
case "$action $2" in
stop* | 'disable --now') stop ;;
restart*) stop; start ;;
start* | 'enable --now') start ;;
esac
"#,
    ),
    (
        "until-ready",
        r#"#!/usr/bin/perl
# until-ready PID_FILE COMMAND...: starts the command, and waits for its READY=1. Fails if it exits before that.
use POSIX 'WNOHANG';
use Socket;
my $file = shift;
socket(my $socket, AF_UNIX, SOCK_DGRAM, 0) or die $!;
# The padding of an abstract address counts as a part of its name, so it is cut off.
my $name = "lockstep-runbook-$$-" . int rand 1e9;
bind($socket, substr pack_sockaddr_un("\0$name"), 0, 3 + length $name) or die $!;
$ENV{NOTIFY_SOCKET} = "\@$name";
my $child = fork // die $!;
$child or exec @ARGV or die $!;
open(my $out, '>', $file) or die $!;
print $out "$child\n";
close $out;
until (waitpid $child, WNOHANG) {
    vec(my $readable = '', fileno $socket, 1) = 1;
    next if select($readable, undef, undef, 0.05) < 1;
    recv $socket, my $message, 4096, 0;
    exit 0 if $message =~ /^READY=1$/m;
}
exit 1;
"#,
    ),
    (
        "useradd",
        r#"#!/bin/bash
# useradd ... lockstep: the ID 65534 stands for this user. That needs root with CAP_SYS_PTRACE, to recognise the
# user's processes at the end, and programs that the user can reach. Otherwise the units run as the test's user.
(( 0x$(sed -n 's/^CapEff:\s*//p' /proc/self/status) >> 19 & 1 )) || exit 0
setpriv --reuid=65534 --regid=65534 --clear-groups lockstepd --version &>/dev/null || exit 0
touch "$HOST_ROOT/user"
"#,
    ),
    (
        "chown",
        r#"#!/bin/bash
[ ! -f "$HOST_ROOT/user" ] || PATH=/usr/bin:/bin exec chown "${@/#lockstep:lockstep/65534:65534}"
"#,
    ),
    (
        "install-packaged-unit",
        concat!(
            r#"#!/bin/bash
sed -E "s,/usr/bin/lockstepd,/usr/local/bin/lockstepd,; s,/(etc|usr/local/bin|var/lib)/lockstep,$HOST_ROOT&," \
    >"$HOST_ROOT/etc/systemd/system/lockstepd.service" <<'END'
"#,
            include_str!("../../../dist/debian/lockstepd.service"),
            "END\n"
        ),
    ),
    (
        "systemd-run",
        r#"#!/bin/bash
# systemd-run --unit=NAME COMMAND...
unit=${1#--unit=}; shift
# A unit does not inherit the endpoints of the shell.
unset ETCDCTL_ENDPOINTS
"$@" </dev/null >>"$HOST_ROOT/$unit.log" 2>&1 &
echo $! >"$HOST_ROOT/$unit.pid"
"#,
    ),
    (
        "rsync",
        r#"#!/bin/bash
# rsync -a --delete|--ignore-existing [--chown=USER:GROUP] FROM/ MACHINE:TO
set -e
from=${*: -2:1} target=${!#}
to=${target#*:}
to=$ROOTS/${target%%:*}${to#"$HOST_ROOT"}
mkdir -p "$to"
[ "$2" = --delete ] || exec cp -an "$from." "$to"
# As with rsync, a file has its owner before it has its name.
cp -a "$from." "$to.new"
[[ $3 != --chown=* ]] || chown -R "${3#*=}" "$to.new"
rm -r "$to"
mv "$to.new" "$to"
"#,
    ),
];

/// A command in a page, and the output that the page shows for it.
#[derive(Debug)]
struct Step {
    /// Page and line.
    place: String,
    machine: String,
    command: String,
    shown: String,
}

#[derive(Debug)]
struct Block {
    name: String,
    /// Whether the block applies to Lockstep only, and not to etcd.
    only_ours: bool,
    /// The block that this one follows, instead of its place in the page.
    after: Option<String>,
    steps: Vec<Step>,
}

#[derive(Debug, Default)]
struct Section {
    title: String,
    given: Vec<String>,
    is_only_given: bool,
    blocks: Vec<Block>,
}

/// The programs that the pages call `lockstepd` and `lockstepctl`.
#[derive(Clone, Debug)]
struct Programs {
    server: PathBuf,
    client: PathBuf,
    /// The client for commands with `ETCDCTL_API=2`.
    v2_client: PathBuf,
    /// The program for `snapshot restore`; it must match the server.
    restorer: PathBuf,
    /// Whether the server or the client is etcd's.
    with_etcd: bool,
}

/// The name of the block that [`cluster_of_etcds`] makes.
const CLUSTER_OF_ETCDS: &str = "cluster-of-etcds";
/// The release of those etcds.
const OLD_ETCD: Etcd = Etcd::V35Newest;
/// The fixed set runs every section with our programs, and the sections of these blocks with etcd's, too.
const FIXED_WITH_ETCD: [&str; 5] = ["keys", "restore", "defrag", "status", "users"];

#[test]
fn the_runbook_runs() {
    let [server, client] = ours();
    run_all(&Programs { server, restorer: client.clone(), v2_client: client.clone(), client, with_etcd: false });
}

#[test]
fn etcdctl_runs_the_runbook_too() {
    let [server, restorer] = ours();
    let Some(client) = Etcd::V37.program("etcdctl") else { return };
    run_all(&Programs { server, restorer, v2_client: client.clone(), client, with_etcd: true });
}

#[test]
fn the_runbook_applies_to_etcd() {
    let [server, client, restorer] = ["etcd", "etcdctl", "etcdutl"].map(|name| Etcd::V37.program(name));
    let (Some(server), Some(client), Some(restorer)) = (server, client, restorer) else { return };
    run_all(&Programs { server, restorer, v2_client: client.clone(), client, with_etcd: true });
}

/// etcdctl has had no commands for the v2 API since 3.5.
#[test]
fn etcdctl_3_4_runs_the_commands_of_the_v2_api() {
    let [server, client] = ours();
    let Some(v2_client) = Etcd::V34.program("etcdctl") else { return };
    if !has_shell_tools() {
        return;
    }
    let programs = Programs { server, restorer: client.clone(), client, v2_client, with_etcd: false };
    let sections = read_pages();
    let named = |name: &str| sections.iter().flat_map(|section| &section.blocks).find(|block| block.name == name);
    let play = |names: &[&str]| {
        let machines = Machines::new(&programs);
        for name in names {
            let played = machines.play(named(name).unwrap_or_else(|| panic!("no block is called {name}")));
            played.unwrap_or_else(|why| panic!("{why}"));
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| play(&["install", "single", "v2-commands"]));
        scope.spawn(|| play(&["install", "cluster-settings", "cluster", "v2-members"]));
    });
}

fn ours() -> [PathBuf; 2] {
    [lockstepd(), lockstepctl()]
}

/// Whether the simulated machines find the programs that most pages need. If they do not, reports a skip.
fn has_shell_tools() -> bool {
    let is_there = |tool: &&str| ["/usr/bin", "/bin"].iter().any(|folder| Path::new(folder).join(tool).is_file());
    let lacking =
        ["bash", "timeout", "grep", "egrep", "sed", "find", "gzip", "perl"].into_iter().find(|tool| !is_there(tool));
    lacking.inspect(|tool| skip(&format!("{tool} is missing"))).is_none()
}

fn run_all(programs: &Programs) {
    if !has_shell_tools() {
        return;
    }
    let mut sections = read_pages();
    sections.retain(|section| !section.is_only_given);
    for section in &mut sections {
        section.blocks.retain(|block| !(block.only_ours && programs.with_etcd));
    }
    for tool in ["cfssl", "openssl"].iter().filter(|tool| !Path::new("/usr/bin").join(tool).is_file()) {
        missing(&format!("{tool}, for the pages about certificates,"));
        let needing = names_of_blocks_with(&sections, &format!("{tool} "));
        sections.retain(|section| {
            let own = section.blocks.iter().map(|block| &block.name);
            !section.given.iter().chain(own).any(|name| needing.contains(name))
        });
    }
    if OLD_ETCD.program("etcd").is_none() {
        sections.retain(|section| !section.given.iter().any(|name| name == CLUSTER_OF_ETCDS));
    }
    assert!(sections.iter().map(|section| section.blocks.len()).sum::<usize>() >= 14);
    // A section may be given a block of a section that is left out.
    let all = read_pages();
    let failures = Mutex::new(String::new());
    let is_fixed = |section: &Section| section.blocks.iter().any(|block| FIXED_WITH_ETCD.contains(&&*block.name));
    assert!(sections.iter().any(is_fixed), "no block is one of {FIXED_WITH_ETCD:?}");
    let is_wanted = |section: &&Section| !programs.with_etcd || soak::is_soak() || is_fixed(section);
    std::thread::scope(|scope| {
        for section in sections.iter().filter(|section| !section.blocks.is_empty()).filter(is_wanted) {
            let (all, failures) = (&all, &failures);
            // A skip is reported under the name of its thread.
            let thread = std::thread::Builder::new().name(std::thread::current().name().unwrap_or_default().to_owned());
            let play = move || {
                if let Err(why) = play_section(section, all, programs) {
                    writeln!(failures.lock().unwrap(), "[{}] {why}", section.title).unwrap();
                }
            };
            thread.spawn_scoped(scope, play).expect("a thread");
        }
    });
    let failures = failures.into_inner().unwrap();
    assert!(failures.is_empty(), "{failures}");
}

fn names_of_blocks_with(sections: &[Section], command: &str) -> Vec<String> {
    let blocks = sections.iter().flat_map(|section| &section.blocks);
    let with = blocks.filter(|block| block.steps.iter().any(|step| step.command.contains(command)));
    with.map(|block| block.name.clone()).collect()
}

/// The commands that operators of an etcd use. Each row has the name of a block in the pages, and a part of a
/// command that this block must run.
const COMMANDS: &[(&str, &str)] = &[
    ("install", "install -m 0755 lockstepd lockstepctl"),
    ("install", "EnvironmentFile=-/etc/lockstep/lockstepd.conf"),
    ("install", "Type=notify"),
    ("install", "mkdir -p /etc/lockstep"),
    ("version", "lockstepctl version"),
    ("install", "User=lockstep"),
    ("install", "install-packaged-unit"),
    ("package", "systemctl start"),
    ("after-package", "member list"),
    ("single", "systemctl restart"),
    ("single", "endpoint health"),
    ("keys", "put foo \"Hello World!\""),
    ("keys", "--write-out=\"json\" get foo"),
    ("keys", "get web --prefix"),
    ("keys", "get / --prefix --keys-only"),
    ("keys", "del foo"),
    ("keys", "del web --prefix"),
    ("cluster-settings", "ETCD_INITIAL_CLUSTER_STATE=\"new\""),
    ("cluster", "endpoint --cluster status"),
    ("status", "-w table endpoint status"),
    ("status", "member list -w table"),
    ("add", "member add etcd-3 --peer-urls="),
    ("add", "STATE=\"existing\""),
    ("remove", "member remove"),
    ("backup", "snapshot save"),
    ("script", "find . -name '*.db' -mtime +30 -exec rm -f {} \\;"),
    ("scheduled", "backups now"),
    ("scheduled", "backups verify"),
    ("pipe", "snapshot save /dev/stdout"),
    ("restore", "systemctl stop"),
    ("restore", "snapshot restore"),
    ("store", "--skip-hash-check"),
    ("archive", "archive status"),
    ("archive", "archive verify"),
    ("archive-drill", "archive drill"),
    ("colours", "put colour red"),
    ("archive-restore", "--to-revision"),
    ("app-keys", "put /app/size"),
    ("undo", "history /app/size"),
    ("undo", "diff --prefix"),
    ("undo", "undo --prefix"),
    ("replace", "member replace"),
    ("recover", "cluster recover"),
    ("replica", "ETCD_REPLICA"),
    ("site-move", "member promote"),
    ("site-loss", "cluster recover"),
    ("site-return", "member add"),
    ("mirror", "make-mirror --endpoints="),
    ("mirror", "| head -20"),
    ("cluster-backup", "snapshot save"),
    ("cluster-restore", "rsync -a --delete"),
    ("cluster-restore", "chmod 700"),
    ("cluster-restore", "| wc -l"),
    ("cluster-restore-at-once", "cluster restore"),
    ("compaction", "compaction 8"),
    ("compaction", "--rev=7"),
    ("auto-compaction", "ETCD_AUTO_COMPACTION_RETENTION=1"),
    ("defrag", "defrag --cluster"),
    ("fill", "ETCD_QUOTA_BACKEND_BYTES"),
    ("nospace", "alarm list"),
    ("nospace", "alarm disarm"),
    ("cfssl", "cfssl print-defaults config > config.json"),
    ("cfssl", "cfssl print-defaults csr > csr.json"),
    ("cfssl", "cfssl gencert -initca ca-csr.json | cfssljson -bare ca"),
    ("cfssl", "-profile=client client.json | cfssljson -bare client"),
    ("cfssl", "-profile=server etcd.json | cfssljson -bare server"),
    ("cfssl", "-profile=peer etcd.json | cfssljson -bare peer"),
    ("distribute", "rsync -a --delete --chown=lockstep:lockstep ssl/"),
    ("tls-settings", "ETCD_CLIENT_CERT_AUTH=\"true\""),
    ("move-ca-key", "mv ca-key.pem"),
    ("pki", "lockstepctl pki issue"),
    ("pki-output", "lockstepctl pki ca"),
    ("users", "auth enable"),
    ("pki-renew", "lockstepctl pki renew"),
    ("pki-revoke", "lockstepctl pki revoke"),
    ("pki-check", "lockstepctl pki check"),
    ("tls-cluster", "-w table endpoint --cluster status"),
    ("tls-replace", "endpoint health"),
    ("tls-replace", "member add etcd-3 --peer-urls=https://"),
    ("tls-replace", "-w table member list"),
    ("tls-commands", "--dest-cacert="),
    ("tls-commands", "get / --prefix --keys-only | head -20"),
    ("tls-commands", "get / --prefix --keys-only | egrep -v '^$' | wc -l"),
    ("tls-commands", "snapshot save etcd-snapshot-`date +%Y%m%d`.db"),
    ("tls-commands", "get /registry/configmaps/kube-system/kube-flannel-cfg -w json"),
    ("tls-commands", "get /registry/configmaps/kube-system/kube-flannel-cfg --rev="),
    ("tls-commands", "defrag"),
    ("kubeadm", "ETCDCTL_API=3 lockstepctl --cacert=/etc/kubernetes/pki/etcd/ca.crt"),
    ("kubeadm", "--cacert=\"${CACERT}\" --cert=\"${CERT}\" --key=\"${KEY}\""),
    ("renew", "cat ca.pem new-ca.pem > ssl/ca.pem"),
    ("renew-certificates", "ETCDCTL_CERT=ssl/client.pem"),
    ("renew-ca", "cp new-ca.pem ssl/ca.pem"),
    ("revoke", "cfssl gencrl"),
    ("revoke-two-cas", "openssl crl -inform der"),
    ("https-first-round", "systemctl restart"),
    ("https-second-round", "member update $ID --peer-urls=https://"),
    ("migrate-check", "import --check"),
    ("migrate-first", "systemctl disable --now etcd"),
    ("migrate-first", "import --from-etcd /var/lib/etcd/default --data-dir /var/lib/lockstep/data"),
    ("migrate-first", "systemctl enable --now lockstepd"),
    ("migrate-prepare", "import --prepare --data-dir /var/lib/lockstep/data"),
    ("migrate-second", "import --check"),
    ("migrate-leader", "move-leader $ID"),
    ("migrate-leader", "import --check"),
    ("migrate-back", "export --data-dir /var/lib/lockstep/data --to-etcd"),
    ("migrate-again", "import --from-etcd /var/lib/etcd/exported"),
    ("migrate-end", "downgrade cancel"),
    ("overwrites", "put /jobs/cursor"),
    ("du", "lockstepctl du"),
    ("archive-only", "ETCD_ARCHIVE_URL"),
    ("resized", "put /app/size"),
    ("history", "history --prefix /app/"),
    ("in-backup", "undo /app/colour --source"),
    ("callers", "top --callers"),
    ("healthy", "doctor"),
    ("v2-commands", "v2 set /config/name"),
    ("v2-commands", "v2 mk "),
    ("v2-commands", "v2 update "),
    ("v2-commands", "v2 get "),
    ("v2-commands", "v2 rm "),
    ("v2-commands", "v2 ls"),
    ("v2-commands", "v2 watch "),
    ("v2-commands", "v2 cluster-health"),
    ("v2-commands", "v2 member list"),
    ("v2-exec-watch", "--sh -c"),
    ("v2-backup", "v2 backup "),
    ("v2-members", "v2 member remove "),
    ("v2-members", "v2 member add "),
    ("v2-members", "v2 member update "),
];

#[test]
fn every_command_of_operators_is_run() {
    let blocks: Vec<Block> = read_pages().into_iter().flat_map(|section| section.blocks).collect();
    for &(name, command) in COMMANDS {
        let block = blocks.iter().find(|block| block.name == name).unwrap_or_else(|| panic!("no block {name}"));
        assert!(block.steps.iter().any(|step| step.command.contains(command)), "block {name} lacks {command}");
    }
    for block in &blocks {
        assert!(COMMANDS.iter().any(|(name, _)| block.name == *name), "no command of block {} is listed", block.name);
        assert_eq!(blocks.iter().filter(|other| other.name == block.name).count(), 1, "two blocks {}", block.name);
    }
}

/// The sections of all pages of the manual, and then of the further transcripts.
fn read_pages() -> Vec<Section> {
    let root = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or(env!("CARGO_MANIFEST_DIR").into());
    let folders = ["docs/operating", "tests/it/operations/runbook"];
    let entries = folders.iter().flat_map(|folder| std::fs::read_dir(Path::new(&root).join(folder)).unwrap());
    let mut pages: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    pages.retain(|page| page.extension().is_some_and(|extension| extension == "md"));
    pages.sort();
    let read_page = |page: &PathBuf| {
        let name = page.strip_prefix(&root).unwrap().to_string_lossy().into_owned();
        read(&name, &std::fs::read_to_string(page).unwrap())
    };
    let mut sections: Vec<Section> = pages.iter().flat_map(read_page).collect();
    let later = sections.iter_mut().flat_map(|section| section.blocks.extract_if(.., |block| block.after.is_some()));
    for block in Vec::from_iter(later) {
        attach(&mut sections, block);
    }
    sections
}

/// Puts a block where its `after=` says.
fn attach(sections: &mut [Section], block: Block) {
    for Section { blocks, .. } in sections {
        let Some(at) = blocks.iter().position(|other| Some(&other.name) == block.after.as_ref()) else { continue };
        match block.name.is_empty() {
            true => blocks[at].steps.extend(block.steps),
            false => blocks.insert(at + 1, block),
        }
        return;
    }
    panic!("no block is called {:?}", block.after);
}

fn read(page: &str, text: &str) -> Vec<Section> {
    let mut sections = vec![Section::default()];
    let mut block: Option<Block> = None;
    for (number, line) in (1..).zip(text.lines()) {
        let place = format!("{page}:{number}");
        let section = sections.last_mut().unwrap();
        if let Some(open) = block.as_mut() {
            if line == "```" {
                section.blocks.extend(block.take());
            } else {
                read_line(open, line, place);
            }
        } else if let Some(tags) = line.strip_prefix("```console ") {
            let tag = |name: &str| tags.split(' ').find_map(|tag| tag.strip_prefix(name)).map(str::to_string);
            let name = tag("name=").unwrap_or_default();
            let after = tag("after=");
            assert!(!name.is_empty() || after.is_some(), "{place}: a block without a name");
            let only_ours = tag("only=").is_some();
            block = Some(Block { name, only_ours, after, steps: Vec::new() });
        } else if let Some(title) = line.strip_prefix("## ") {
            sections.push(Section { title: title.to_string(), ..Default::default() });
        } else if line == "<!-- only given -->" {
            section.is_only_given = true;
        } else if let Some(given) = line.strip_prefix("<!-- given: ") {
            section.given = given.trim_end_matches(" -->").split(", ").map(str::to_string).collect();
        }
    }
    sections
}

fn read_line(block: &mut Block, line: &str, place: String) {
    if let Some(last) = block.steps.last_mut() {
        let heredoc = last.command.contains("<<'END'") && !last.command.ends_with("\nEND");
        if heredoc || last.command.ends_with('\\') {
            last.command = format!("{}\n{line}", last.command);
            return;
        }
    }
    match line.strip_prefix('[').and_then(|rest| rest.split_once("]# ")) {
        Some((machine, command)) => block.steps.push(Step {
            place,
            machine: machine.to_string(),
            command: command.to_string(),
            shown: String::new(),
        }),
        None => {
            let step = block.steps.last_mut().unwrap_or_else(|| panic!("{place}: output before a command"));
            step.shown.push_str(line);
            step.shown.push('\n');
        }
    }
}

fn play_section(section: &Section, all: &[Section], programs: &Programs) -> Result<(), String> {
    let machines = Machines::new(programs);
    let etcds = cluster_of_etcds();
    let named = |name: &String| {
        let mut blocks = all.iter().flat_map(|section| &section.blocks).chain([&etcds]);
        blocks.find(|block| block.name == *name).unwrap_or_else(|| panic!("no block is called {name}"))
    };
    section.given.iter().map(named).chain(&section.blocks).try_for_each(|block| machines.play(block))
}

/// Starts the cluster that `migrate-from-etcd.md` moves to Lockstep: three members of an older etcd, of which etcd-3
/// leads.
fn cluster_of_etcds() -> Block {
    let members = &MACHINES[1..];
    let list =
        |of: &dyn Fn(&str, &str) -> String| members.iter().map(|(name, host)| of(name, host)).collect::<Vec<_>>();
    let initial = list(&|name, host| format!("{name}=http://{host}:2380")).join(",");
    let endpoints = list(&|_, host| format!("http://{host}:2379")).join(",");
    let step = |machine: &str, command: String| Step {
        place: CLUSTER_OF_ETCDS.to_owned(),
        machine: machine.to_owned(),
        command,
        shown: String::new(),
    };
    // With a long election timeout, the leader stays the same on a busy machine.
    let settings = |(name, host): &(&str, &str)| {
        format!(
            r#"mkdir -p /etc/default /var/lib/etcd
cat > /etc/systemd/system/etcd.service <<END
[Service]
WorkingDirectory=/var/lib/etcd
EnvironmentFile=-/etc/default/etcd
ExecStart=/usr/local/bin/etcd
END
cat > /etc/default/etcd <<END
ETCD_NAME="{name}"
ETCD_DATA_DIR="/var/lib/etcd/default"
ETCD_LISTEN_PEER_URLS="http://{host}:2380"
ETCD_LISTEN_CLIENT_URLS="http://{host}:2379"
ETCD_INITIAL_ADVERTISE_PEER_URLS="http://{host}:2380"
ETCD_ADVERTISE_CLIENT_URLS="http://{host}:2379"
ETCD_INITIAL_CLUSTER="{initial}"
ETCD_HEARTBEAT_INTERVAL=500
ETCD_ELECTION_TIMEOUT=5000
END
systemctl start etcd"#
        )
    };
    let mut steps: Vec<Step> = members.iter().map(|member| step(member.0, settings(member))).collect();
    let (leader, host) = members[2];
    steps.push(step(
        leader,
        format!(
            r#"until lockstepctl --endpoints={endpoints} put greeting hello; do sleep 0.2; done >/dev/null 2>&1
ID=$(lockstepctl --endpoints=http://{host}:2379 member list | grep {leader} | cut -d, -f1)
until lockstepctl --endpoints=http://{host}:2379 endpoint status | grep -q ' true, false, '; do
    lockstepctl --endpoints={endpoints} move-leader $ID >/dev/null 2>&1; sleep 0.2
done"#
        ),
    ));
    Block { name: CLUSTER_OF_ETCDS.to_owned(), only_ours: true, after: None, steps }
}

/// The simulated machines of one section. Each machine is a directory, and has local ports in place of its
/// addresses.
struct Machines {
    dir: tempfile::TempDir,
    /// Maps each `host:port` in the pages to the local address that replaces it.
    addresses: BTreeMap<String, String>,
    _ports: Vec<Port>,
}

impl Machines {
    fn new(programs: &Programs) -> Machines {
        let dir = tempfile::Builder::new().prefix("lockstep-runbook-").tempdir().unwrap();
        let script = |path: PathBuf, text: &str| {
            std::fs::write(&path, text).unwrap();
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
        };
        let tools = dir.path().join("tools");
        std::fs::create_dir(&tools).unwrap();
        TOOLS.iter().for_each(|(name, text)| script(tools.join(name), text));
        let (mut addresses, mut ports) = (BTreeMap::new(), Vec::new());
        for (name, host) in MACHINES {
            for port in [2379, 2380] {
                let own = Port::reserve();
                addresses.insert(format!("{host}:{port}"), own.address());
                ports.push(own);
            }
            let root = dir.path().join(name);
            for folder in ["root", "etc/systemd/system", "usr/local/bin"] {
                std::fs::create_dir_all(root.join(folder)).unwrap();
            }
            let Programs { server, client, v2_client, restorer, .. } = programs;
            let [server, client, v2_client, restorer] =
                [server, client, v2_client, restorer].map(|program| program.display());
            script(root.join("root/lockstepd"), &format!("#!/bin/sh\nexec {server} \"$@\"\n"));
            let client = format!(
                "#!/bin/sh\n[ \"$ETCDCTL_API\" = 2 ] && exec {v2_client} \"$@\"\n\
                 case \"$*\" in *'snapshot restore'*) exec {restorer} \"$@\"; esac\nexec {client} \"$@\"\n"
            );
            script(root.join("root/lockstepctl"), &client);
            if let Some(etcd) = OLD_ETCD.program("etcd") {
                script(root.join("usr/local/bin/etcd"), &format!("#!/bin/sh\nexec {} \"$@\"\n", etcd.display()));
            }
        }
        Machines { dir, addresses, _ports: ports }
    }

    fn play(&self, block: &Block) -> Result<(), String> {
        for step in &block.steps {
            let prefix = if step.machine == "all" { "" } else { step.machine.trim_end_matches('*') };
            for (machine, _) in MACHINES.iter().filter(|(name, _)| name.starts_with(prefix)) {
                self.step(step, machine)?;
            }
        }
        Ok(())
    }

    /// Runs a command, and compares its output with the page. A read-only command is repeated until the output is
    /// as shown. A command is repeated too if it was refused because members have not been connected for long
    /// enough. The clients of the v2 API then say that a member has no leader. So is one that is refused because a
    /// member has not noticed yet that its leader was stopped. So is one that has found no connection: `systemctl`
    /// here does not wait until an etcd is ready, and a first start has many fsyncs.
    fn step(&self, step: &Step, machine: &str) -> Result<(), String> {
        let looks = [" get ", "endpoint ", "member list", "import --check", "archive status", "snapshot save"]
            .iter()
            .any(|word| step.command.contains(word));
        let expected = self.plain(&step.shown);
        let what = format!("{}, on {machine}: {}", step.place, step.command);
        // An outer error repeats the command, and an inner one ends the section.
        eventually(&what, || {
            let (said, is_ok) = self.run(&step.command, machine);
            let got = self.plain(&said);
            if is_as_shown(&got, &expected) && (is_ok || step.shown.contains("Error: ")) {
                return Ok(Ok(()));
            }
            let refusals = ["etcdserver: unhealthy cluster", " has no leader", " has a leader", "therefore still runs"];
            let unsent = ["latest balancer error", "waiting for connections to become ready"];
            let again = looks || refusals.iter().chain(&unsent).any(|text| said.contains(text));
            let log = tail(&read_log(&self.dir.path().join(machine).join("lockstepd.log")), 5);
            let why = format!("{what}\nsaid:\n{said}\nas compared: {got:#?}\nexpected: {expected:#?}\n{log}");
            if again { Err(why) } else { Ok(Err(why)) }
        })
    }

    fn run(&self, command: &str, machine: &str) -> (String, bool) {
        let root = self.dir.path().join(machine);
        let path = format!(
            "{}:{}:/usr/bin:/bin",
            self.dir.path().join("tools").display(),
            self.own("/usr/local/bin", machine)
        );
        let exports = "\"$HOST_ROOT/exports\"";
        let mut script = format!("exec 2>&1\n[ -f {exports} ] && . {exports}\n{command}");
        if command.starts_with("export ") {
            write!(script, "\nexport -p | grep ' ETCDCTL_' > {exports}").unwrap();
        }
        self.addresses.iter().for_each(|(theirs, ours)| script = script.replace(theirs, ours));
        // In certificates, addresses have no ports.
        MACHINES.iter().for_each(|(_, host)| script = script.replace(host, "127.0.0.1"));
        FOLDERS.iter().for_each(|folder| script = script.replace(folder, &self.own(folder, machine)));
        // With its path, because `Command` forks the test process to look a program up in a changed PATH. Copying the
        // page tables of this process takes longer than most commands.
        let mut shell = Command::new("/usr/bin/timeout");
        // A command that hangs must fail its test.
        shell.args(["180", "/bin/bash", "-c", &script]).current_dir(root.join("root")).env_clear().env("PATH", path);
        shell.env("HOST_ROOT", &root).env("ROOTS", self.dir.path()).env("LC_ALL", "C");
        // A busy machine can take longer than the defaults of 5 s and 2 s. Logins have the second one.
        shell.env("ETCDCTL_COMMAND_TIMEOUT", "20s").env("ETCDCTL_DIAL_TIMEOUT", "20s");
        // The members of all sections share one disk, whose delays would cause elections.
        shell.env("ETCD_UNSAFE_NO_FSYNC", "true");
        let output = shell.stdin(Stdio::null()).output().unwrap();
        // The commands that `undo` prints repeat these variables.
        let said = String::from_utf8_lossy(&output.stdout).replace(" --dial-timeout=20s --command-timeout=20s", "");
        (said, output.status.success())
    }

    fn own(&self, folder: &str, machine: &str) -> String {
        format!("{}/{machine}{folder}", self.dir.path().display())
    }

    /// Masks values that differ between runs. Also sorts the lines, because members are listed in the order of
    /// their ids, which differ too.
    fn plain(&self, text: &str) -> Vec<String> {
        let mut text = text.to_string();
        for (theirs, ours) in &self.addresses {
            text = text.replace(ours.as_str(), theirs);
        }
        for (name, host) in MACHINES {
            text = text.replace(&self.dir.path().join(name).display().to_string(), "");
            // In the lists of a certificate's addresses, all machines have the local one.
            text = text.replace(&format!("{host}, "), "").replace("127.0.0.1, ", "");
        }
        let mut vary = Vec::new();
        let mut lines = Vec::new();
        for line in text.lines().map(str::trim_end).filter(|line| !line.is_empty()) {
            if line.starts_with('│') {
                let cells: Vec<&str> = line.trim_matches('│').split('│').map(str::trim).collect();
                if vary.is_empty() {
                    vary = cells.iter().map(|title| VARY.contains(title)).collect();
                }
                let cells = cells.iter().zip(&vary).map(|(cell, vary)| if *vary { "*" } else { *cell });
                lines.push(cells.collect::<Vec<_>>().join("|"));
            } else if !line.starts_with(['┌', '├', '└']) && !is_log(line) {
                lines.push(plain_line(line));
            }
        }
        lines.sort();
        lines
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        for (name, _) in MACHINES {
            let root = self.dir.path().join(name);
            for entry in std::fs::read_dir(&root).into_iter().flatten().flatten() {
                if entry.path().extension().is_some_and(|extension| extension == "pid") {
                    let text = std::fs::read_to_string(entry.path()).unwrap_or_default();
                    let Ok(id) = text.trim().parse::<libc::pid_t>() else { continue };
                    // Another process may have this id by now. So kill the process only if its environment names
                    // this machine's directory.
                    let environment = std::fs::read(format!("/proc/{id}/environ")).unwrap_or_default();
                    let root = root.display().to_string();
                    if String::from_utf8_lossy(&environment).contains(&root) {
                        // SAFETY: kill(2) does not access this process's memory.
                        unsafe { libc::kill(id, libc::SIGKILL) };
                    }
                }
            }
        }
    }
}

/// Whether a line belongs to the log of a client, of etcdutl or of cfssl. cfssl's warning about certificates without
/// hosts has several lines. The summary of a new cluster counts, too, as the pages leave it out.
fn is_log(line: &str) -> bool {
    const WARNING: [&str; 3] = ["websites. For more information", "of Publicly-Trusted", "specifically, section"];
    line.starts_with("{\"level\":")
        || ["\tinfo\t", " [INFO] ", " [WARNING] "].iter().any(|level| line.contains(level))
        || WARNING
            .iter()
            .chain(&["New cluster: ", "New revision: ", "Warning: once the cluster serves", "Old members: "])
            .any(|start| line.starts_with(start))
}

/// Whether each line of the output matches one line of the page, in any order. A line `…` allows further lines.
fn is_as_shown(got: &[String], shown: &[String]) -> bool {
    let mut rest = got.to_vec();
    for pattern in shown.iter().filter(|line| *line != "…") {
        let Some(at) = rest.iter().position(|line| matches_line(line, pattern)) else { return false };
        rest.remove(at);
    }
    rest.is_empty() || shown.iter().any(|line| line == "…")
}

/// Whether `line` equals `pattern`, in which `…` matches any text.
fn matches_line(line: &str, pattern: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('…') else { return line == pattern };
    let Some(tail) = line.strip_prefix(start) else { return false };
    (0..=tail.len()).filter_map(|at| tail.get(at..)).any(|end| matches_line(end, rest))
}

/// Replaces each text that has one of the [`SHAPES`] with `*`.
fn without_shapes(line: &str) -> String {
    let mut line = line.to_string();
    for shape in SHAPES {
        while let Some(at) = line.replace(|c: char| c.is_ascii_digit(), "0").find(shape) {
            line.replace_range(at..at + shape.len(), "*");
        }
    }
    line
}

fn plain_line(line: &str) -> String {
    let line = without_shapes(line);
    let line = line.as_str();
    if let Some(before) = ["took = ", ". took "].iter().find_map(|took| Some(line.split_once(took)?.0)) {
        return format!("{before} took *");
    }
    // The output of `import`, and of `import --check`.
    if let Some(before) = ["entry ", "loaded "].iter().find(|start| line.starts_with(**start)) {
        return format!("{before}*");
    }
    if let Some((before, _)) = line.split_once(", hash ") {
        return format!("{before}, hash *");
    }
    if let [member, program, role, _, _, endpoint] =
        line.split("  ").filter(|cell| !cell.is_empty()).collect::<Vec<_>>()[..]
    {
        return [member, program, role, "*", "*", endpoint].map(str::trim).join("  ");
    }
    // The number of spaces before `alarm:` differs between builds of etcdctl.
    let line = &line.replace("  alarm:", " alarm:");
    if let Some(list) = line.strip_prefix("ETCD_INITIAL_CLUSTER=\"") {
        let mut members: Vec<&str> = list.trim_end_matches('"').split(',').collect();
        members.sort();
        return format!("ETCD_INITIAL_CLUSTER={}", members.join(","));
    }
    let is_json = line.starts_with('{');
    let mut out = String::new();
    for word in line.split_inclusive(|c: char| !c.is_ascii_alphanumeric()) {
        let end = word.trim_end_matches(|c: char| !c.is_ascii_alphanumeric()).len();
        let (word, sign) = word.split_at(end);
        let is_number = !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_digit());
        let is_id = (12..=16).contains(&word.len()) && word.bytes().all(|byte| byte.is_ascii_hexdigit());
        let vary = is_id || (is_number && (is_json || word.len() >= 8));
        out.push_str(if vary { "*" } else { word });
        out.push_str(sign);
    }
    // Short ids are padded with spaces.
    while out.contains("  *") {
        out = out.replace("  *", " *");
    }
    out
}

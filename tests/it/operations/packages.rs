//! The Debian packages: the service can find what its unit names, its settings start a server, and the manual pages
//! are complete. `tests/packaging/package/run.sh` installs the packages into a real Debian.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use lockstep_server::config::flags::env_name;
use lockstep_server::config::{self, Note, defs};
use tempfile::TempDir;

use crate::util::oracle::tool;
use crate::util::port::Port;
use crate::util::process::{command, lockstepctl, lockstepd, start};

const CONFIGURATION: &str = "/etc/lockstep/lockstepd.conf";

fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn run(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// The files of all packages, in a folder in place of `/`.
struct Installed(TempDir);

impl Installed {
    /// `None` where Debian's tools are missing.
    fn new() -> Option<Installed> {
        for name in ["dpkg-deb", "dpkg-shlibdeps", "gzip"] {
            tool(name)?;
        }
        let folder = tempfile::tempdir().unwrap();
        let mut build = Command::new(repository().join("dist/debian/build"));
        build.arg("--programs").arg(lockstepd().parent().unwrap()).arg("--out").arg(folder.path());
        run(build.args(["--compression", "none"]));
        let packages = std::fs::read_dir(folder.path()).unwrap().map(|entry| entry.unwrap().path());
        let packages: Vec<PathBuf> = packages.collect();
        assert_eq!(packages.len(), 3, "{packages:?}");
        for package in packages {
            run(Command::new("dpkg-deb").arg("--extract").arg(package).arg(folder.path()));
        }
        Some(Installed(folder))
    }

    fn path(&self, path: &str) -> PathBuf {
        self.0.path().join(path.trim_start_matches('/'))
    }

    fn manual(&self, page: &str) -> String {
        run(Command::new("gzip").arg("-dc").arg(self.path(&format!("/usr/share/man/{page}.gz"))))
    }
}

/// The lines `NAME="value"` of the configuration, with or without those that are commented out.
fn settings(text: &str, with_comments: bool) -> BTreeMap<String, String> {
    let lines = text.lines().map(|line| if with_comments { line.trim_start_matches('#') } else { line });
    let pairs = lines.filter(|line| line.starts_with("ETCD_")).map(|line| line.split_once('=').expect(line));
    pairs.map(|(name, value)| (name.to_owned(), value.trim_matches('"').to_owned())).collect()
}

#[test]
fn the_packages_are_complete() {
    let Some(installed) = Installed::new() else { return };
    the_unit_names_what_is_installed(&installed);
    the_manual_has_every_flag_of_the_server(&installed);
    the_manual_has_every_command_and_flag_of_the_client(&installed);
    the_laboratory_runs_and_has_a_manual(&installed);
}

/// `make test-all` builds both of its programs.
fn the_laboratory_runs_and_has_a_manual(installed: &Installed) {
    if !["lockstep-sim", "lockstep-lab"].iter().all(|name| lockstepd().with_file_name(name).is_file()) {
        return lockstep_testing::skip::skip("the laboratory is not built (run cargo build --workspace)");
    }
    let help = run(Command::new(installed.path("/usr/bin/lockstep-sim")).args(["real", "--help"]));
    assert!(help.contains("--server"), "{help}");
    let page = installed.manual("man1/lockstep-sim.1");
    for part in ["\n.SS sweep\n", "\n.SS real\n", "\n\\fB\\-\\-server\\fR <PATH>\n"] {
        assert!(page.contains(part), "{part:?} is missing");
    }
}

fn the_unit_names_what_is_installed(installed: &Installed) {
    let unit = std::fs::read_to_string(installed.path("/usr/lib/systemd/system/lockstepd.service")).unwrap();
    let values = |key: &str| {
        let values: Vec<&str> = unit.lines().filter_map(|line| line.strip_prefix(key)?.strip_prefix('=')).collect();
        assert!(!values.is_empty(), "the unit has no {key}");
        values
    };
    assert_eq!(values("ExecStart"), ["/usr/bin/lockstepd"]);
    for program in ["lockstepd", "lockstepctl", "etcd", "etcdctl", "etcdutl"] {
        let version = run(Command::new(installed.path("/usr/bin").join(program)).arg(match program {
            "lockstepd" | "etcd" => "--version",
            _ => "version",
        }));
        assert!(version.contains("ersion"), "{program}: {version}");
    }
    assert_eq!(values("EnvironmentFile"), [format!("-{CONFIGURATION}")]);
    assert!(installed.path("/usr/share/lockstep/lockstepd.conf").is_file());

    let script = std::fs::read_to_string(repository().join("dist/debian/postinst")).unwrap();
    let user = script.lines().find(|line| line.starts_with("adduser ")).unwrap().split(' ').next_back().unwrap();
    assert_eq!([values("User"), values("Group")], [[user], [user]]);
    let made = script.lines().find_map(|line| line.strip_prefix("for directory in ")?.strip_suffix("; do")).unwrap();
    let state = values("WorkingDirectory")[0];
    assert_eq!(state, format!("/var/lib/{}", values("StateDirectory")[0]));
    assert!(made.split(' ').eq([state, values("ReadWritePaths")[0].trim_start_matches('-')]), "{made}");
}

#[test]
fn every_setting_is_a_flag() {
    let text = std::fs::read_to_string(repository().join("dist/debian/lockstepd.conf")).unwrap();
    // The lines for certificates need these URLs.
    let all = settings(&text.replace("http://", "https://"), true);
    for name in all.keys() {
        assert!(defs::by_name().iter().any(|def| env_name(def.name) == *name), "{name} is no flag");
    }
    let loaded = config::load(&[], &all.into_iter().collect::<Vec<_>>()).expect("all lines together are valid");
    let refused = loaded.notes.iter().find(|note| matches!(note, Note::UnrecognizedEnv(_) | Note::NoEffect(_)));
    assert_eq!(refused, None);
}

#[test]
fn the_settings_start_a_server() {
    let text = std::fs::read_to_string(repository().join("dist/debian/lockstepd.conf")).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let [client, peer] = [Port::reserve(), Port::reserve()];
    let text = text.replace("/var/lib/lockstep", folder.path().to_str().unwrap());
    let text = text.replace("http://127.0.0.1:2379", &client.url()).replace("http://127.0.0.1:2380", &peer.url());
    let settings = settings(&text, false);
    let settings: Vec<(&str, &str)> = settings.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    let mut server = start(command(&lockstepd(), folder.path(), &[], &settings));
    assert_eq!(format!("http://{}", server.client_address()), client.url());
    assert!(folder.path().join("default.etcd/member").is_dir());
}

fn the_manual_has_every_flag_of_the_server(installed: &Installed) {
    let page = installed.manual("man8/lockstepd.8");
    for def in defs::SECTIONS.iter().flat_map(|section| section.flags) {
        let entry = format!("\n\\fB{}\\fR", format!("--{}", def.name).replace('-', "\\-"));
        assert!(page.contains(&entry), "--{} is missing", def.name);
    }
    for flag in ["listen\\-addr", "trusted\\-ca\\-file", "namespace"] {
        assert!(page.contains(&format!("\n\\fB\\-\\-{flag}\\fR")), "--{flag} of the proxies is missing");
    }
    assert_eq!(installed.manual("man8/etcd.8"), ".so man8/lockstepd.8\n");
}

/// The commands and flags come from the program's own completion.
fn the_manual_has_every_command_and_flag_of_the_client(installed: &Installed) {
    let page = installed.manual("man1/lockstepctl.1");
    let (page, global) = page.split_once("\n.SH GLOBAL OPTIONS\n").unwrap();
    let complete = |command: &[&str], word: &str| -> Vec<String> {
        let mut program = Command::new(lockstepctl());
        let candidates = run(program.arg("__complete").args(command).arg(word));
        candidates.lines().map(|line| line.split('\t').next().unwrap().to_owned()).collect()
    };
    let mut commands = 0;
    for name in complete(&[], "") {
        let children = complete(&[&name], "");
        let is_group = !["completion", "help"].contains(&name.as_str()) && !children.is_empty();
        let paths: Vec<Vec<&str>> = match is_group {
            true => children.iter().map(|child| vec![name.as_str(), child.as_str()]).collect(),
            false => vec![vec![name.as_str()]],
        };
        for path in paths {
            let title = format!("\n.SS {}\n", path.join(" ").replace('-', "\\-"));
            let (_, section) = page.split_once(&title).unwrap_or_else(|| panic!("{path:?} is missing"));
            let section = section.split("\n.SS ").next().unwrap();
            for flag in complete(&path, "--") {
                let entry = format!("{}\\fR", flag.replace('-', "\\-"));
                assert!(section.contains(&entry) || global.contains(&entry), "{flag} of {path:?} is missing");
            }
            commands += 1;
        }
    }
    assert!(commands > 50, "only {commands} commands");
}

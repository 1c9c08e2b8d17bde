//! `--enable-log-rotation`, and log files that cannot be written.

use std::fs;
use std::io::Read;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use lockstep_core::calendar;
use lockstep_server::telemetry::log_file::{LogFile, Rotation};
use serde_json::Value;

use super::refusal;
use crate::util::cluster::{Cluster, Kind};
use crate::util::http::http_get;
use crate::util::oracle::Etcd;
use crate::util::process::{Process, command, lockstepd, run_to_end, start, wait_all_idle};
use crate::util::wait::eventually;

/// Whether etcd refuses the same, the outputs, the settings, and the error.
#[rustfmt::skip]
const REFUSALS: &[(bool, &str, &str, &str)] = &[
    (true, "default", "{}", "--log-outputs requires a single file path when --log-rotate-config-json is defined"),
    (true, "stderr", "{}", "--log-outputs requires a single file path when --log-rotate-config-json is defined"),
    (true, "a.log,b.log", "{}", "--log-outputs requires a single file path when --log-rotate-config-json is defined"),
    (true, "a.log", "", "improperly formatted log rotation config: unexpected end of JSON input"),
    (true, "a.log", "x", "improperly formatted log rotation config: invalid character 'x' looking for beginning of value"),
    (true, "a.log", "{\"maxsize\":1}x", "improperly formatted log rotation config: invalid character 'x' after top-level value"),
    (true, "a.log", "{'maxsize':1}", "improperly formatted log rotation config: invalid character '\\'' looking for beginning of object key string"),
    (true, "a.log", "[]", "invalid log rotation config: json: cannot unmarshal array into Go value of type embed.logRotationConfig"),
    (true, "a.log", "{\"maxsize\":\"1\"}", "invalid log rotation config: json: cannot unmarshal string into Go struct field logRotationConfig.Logger.maxsize of type int"),
    (true, "a.log", "{\"MaxAge\":1e1}", "invalid log rotation config: json: cannot unmarshal number 1e1 into Go struct field logRotationConfig.Logger.maxage of type int"),
    (true, "a.log", "{\"compress\":1}", "invalid log rotation config: json: cannot unmarshal number into Go struct field logRotationConfig.Logger.compress of type bool"),
    (true, "a.log", "{\"filename\":true}", "invalid log rotation config: json: cannot unmarshal bool into Go struct field logRotationConfig.Logger.filename of type string"),
    // etcd would write no log at all.
    (false, "a.log", "{\"maxsize\":-1}", "invalid log rotation config: maxsize must not be negative (set to -1)"),
];

#[test]
fn wrong_settings_are_refused_as_by_etcd() {
    let etcd = Etcd::V37.program("etcd");
    for (by_both, outputs, settings, error) in REFUSALS {
        let outputs = format!("--log-outputs={outputs}");
        let settings = format!("--log-rotation-config-json={settings}");
        let flags = ["--enable-log-rotation", &outputs, &settings];
        assert_eq!(refusal(&lockstepd(), &flags), *error, "{flags:?}");
        if let Some(etcd) = etcd.as_ref().filter(|_| *by_both) {
            assert_eq!(refusal(etcd, &flags), *error, "etcd {flags:?}");
        }
    }
}

/// The names of the files in a folder, with `N` for each digit.
fn names(folder: &Path) -> Vec<String> {
    let names = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.file_name());
    let digits = |name: String| name.replace(|c: char| c.is_ascii_digit(), "N");
    let mut names: Vec<String> = names.map(|name| digits(name.into_string().unwrap())).collect();
    names.sort();
    names
}

#[test]
fn files_are_rotated_as_by_etcd() {
    let backup = "member-NNNN-NN-NNTNN-NN-NN.NNN.log.gz";
    for kind in [Kind::Lockstepd, Kind::Etcd(Etcd::V37)] {
        let logs = tempfile::tempdir().unwrap();
        let folder = logs.path().join("new/folder");
        let flags = [
            &format!("--log-outputs={}", folder.join("member.log").display()),
            "--enable-log-rotation",
            "--log-rotation-config-json={\"maxsize\": 1, \"maxbackups\": 2, \"compress\": true}",
            // Every request is logged, with its key.
            "--warning-unary-request-duration=1ns",
            "--warning-apply-duration=1ns",
            "--unsafe-no-fsync",
        ];
        let Some(cluster) = Cluster::start_with(kind, 1, &flags) else { continue };
        let client = cluster.client(0);
        // Each request takes about 8 KiB in the log. etcd deletes and compresses old files only at some rotations.
        eventually(&format!("{kind:?} rotates its log"), || {
            for n in 0..50 {
                let key = format!("{n:04}").repeat(1_000);
                client.set(key, "");
            }
            names(&folder) == [backup, backup, "member.log"]
        });
        for entry in fs::read_dir(&folder).unwrap().flatten() {
            let mut text = String::new();
            let file = fs::File::open(entry.path()).unwrap();
            match entry.path().extension().is_some_and(|extension| extension == "gz") {
                true => flate2::read::GzDecoder::new(file).read_to_string(&mut text).unwrap(),
                false => std::io::BufReader::new(file).read_to_string(&mut text).unwrap(),
            };
            assert!(text.len() <= 1 << 20 && text.ends_with('\n'), "{:?}: {}", entry.path(), text.len());
            assert!(text.lines().all(|line| serde_json::from_str::<Value>(line).is_ok()), "{:?}", entry.path());
        }
    }
}

/// Lines are never lost, not even with many rotations in one millisecond. Files that are too old are deleted, and those
/// that do not belong to the log are left alone.
#[test]
fn every_line_is_in_one_of_the_files() {
    let dir = tempfile::tempdir().unwrap();
    let old = ["m-2001-01-01T00-00-00.000.log", "m-2001-01-01T00-00-00.001.log.gz"];
    let foreign = ["m-2001-01-01T00-00-00.000.txt", "m-2001-01-01.log", "n-2001-01-01T00-00-00.000.log"];
    old.iter().chain(&foreign).for_each(|name| fs::write(dir.path().join(name), "x").unwrap());
    let path = dir.path().join("m.log");
    let rotation = Rotation { max_bytes: 100, max_age_days: 1, max_backups: 0, local_time: false, compress: false };
    let mut file = LogFile::open(path.to_str().unwrap(), Some(rotation), true).unwrap();
    let expected: String = (0..200).map(|n| format!("line {n:030}{}\n", "x".repeat(n % 100))).collect();
    for line in expected.split_inclusive('\n') {
        file.write(line, |trouble| panic!("{trouble:?}"));
    }
    eventually("old files are deleted", || old.iter().all(|name| !dir.path().join(name).exists()));
    assert!(foreign.iter().all(|name| dir.path().join(name).exists()));
    let files = fs::read_dir(dir.path()).unwrap().flatten().map(|entry| entry.path());
    let is_backup = |path: &PathBuf| !foreign.iter().any(|name| path.ends_with(name)) && !path.ends_with("m.log");
    let mut files: Vec<PathBuf> = files.filter(is_backup).collect();
    files.sort();
    assert!(files.len() > 50, "{files:?}");
    files.push(path);
    let texts: Vec<String> = files.iter().map(|path| fs::read_to_string(path).unwrap()).collect();
    // A line that is longer than the limit has a file of its own.
    assert!(texts.iter().all(|text| text.len() <= 100 || text.lines().count() == 1));
    assert_eq!(texts.concat(), expected);
}

#[test]
fn names_can_have_local_times() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("m.log"), vec![b'x'; 1 << 20]).unwrap();
    let now = || calendar::of_unix(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() as i64 + 5 * 3600);
    let name = |time: calendar::DateTime| format!("m-{}", time.to_string().replace(':', "-"));
    let before = name(now());
    let settings = "--log-rotation-config-json={\"maxsize\": 1, \"localtime\": true}";
    // The start fails, because the port is invalid.
    let flags = ["--enable-log-rotation", "--log-outputs=m.log", settings, "--listen-peer-urls=http://127.0.0.1:99999"];
    // In this zone, it is five hours later than in UTC.
    let ended = run_to_end(command(&lockstepd(), dir.path(), &flags, &[("TZ", "XYZ-5")]));
    assert_eq!(ended.code, Some(1), "{}", ended.stderr);
    let names = fs::read_dir(dir.path()).unwrap().flatten().map(|entry| entry.file_name().into_string().unwrap());
    let backup = names.into_iter().find(|name| name.starts_with("m-")).expect("a rotated file");
    assert!(before <= backup && backup[..before.len()] <= *name(now()), "{before} {backup}");
}

/// Makes the member log a warning that contains `name`.
fn log(url: &str, name: &str) {
    assert_eq!(http_get(url, &format!("/readyz?exclude={name}")).map(|(status, _)| status), Some(200));
}

/// The number of lines that the log file says are missing.
fn missing(text: &str) -> Option<usize> {
    let (before, _) = text.split_once(" log line(s) are missing here and went to standard error: ")?;
    before.rsplit(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

/// The number of lines that a member, which has ended, has written to standard error instead of its log file. A slow
/// machine causes some lines of its own.
fn diverted(running: &mut Process) -> usize {
    running.read_to_end();
    running.seen.iter().filter(|line| !line.contains("cannot write the log file")).count()
}

fn started(dir: &Path, output: &str) -> (Process, String) {
    let output = format!("--log-outputs={output}");
    let flags = ["--listen-client-urls=http://127.0.0.1:0", "--advertise-client-urls=http://127.0.0.1:1"];
    let flags = [&flags[..], &["--listen-peer-urls=http://127.0.0.1:0", "--unsafe-no-fsync", &output]].concat();
    let running = start(command(&lockstepd(), dir, &flags, &[]));
    let log = || fs::read_to_string(dir.join("logs/member.log")).unwrap_or_default();
    let address = |log: String| {
        let line = log.lines().find(|line| line.contains("serving client traffic"))?.to_owned();
        Some(serde_json::from_str::<Value>(&line).ok()?["address"].as_str()?.to_owned())
    };
    let address = eventually("the member serves clients", || address(log()));
    // A late line of the start would create the file again while the test replaces it.
    eventually("a cluster version", || {
        http_get(&address, "/version").filter(|(_, text)| !text.contains("not_decided"))
    });
    wait_all_idle(&[running.pid()]);
    (running, format!("http://{address}"))
}

/// The folder is deleted, then a file takes its place, and then there is a folder again.
#[test]
fn a_log_survives_the_loss_of_its_folder() {
    let dir = tempfile::tempdir().unwrap();
    let (logs, file) = (dir.path().join("logs"), dir.path().join("logs/member.log"));
    fs::create_dir(&logs).unwrap();
    let (mut running, url) = started(dir.path(), "logs/member.log");
    fs::remove_dir_all(&logs).unwrap();
    log(&url, "first");
    eventually("the file is there again", || fs::read_to_string(&file).is_ok_and(|text| text.contains("first")));

    fs::remove_dir_all(&logs).unwrap();
    fs::write(&logs, "in the way").unwrap();
    log(&url, "second");
    let notice = "cannot write the log file logs/member.log: ";
    let line = running.find_line("some health checks cannot be excluded").expect("the line is on standard error");
    assert_eq!(line["missing-health-checks"][0], "second");
    assert!(running.seen[0].contains(notice), "{:?}", running.seen);
    log(&url, "third");

    fs::remove_file(&logs).unwrap();
    log(&url, "fourth");
    eventually("the file is there again", || fs::read_to_string(&file).is_ok_and(|text| text.contains("fourth")));
    let text = fs::read_to_string(&file).unwrap();
    running.stop();
    assert_eq!(missing(&text), Some(diverted(&mut running)), "{text}");
}

#[test]
fn a_log_survives_a_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let (logs, file) = (dir.path().join("logs"), dir.path().join("logs/member.log"));
    fs::create_dir(&logs).unwrap();
    let (mut running, url) = started(dir.path(), "logs/member.log");
    // Writing to this device fails as on a full disk.
    fs::remove_file(&file).unwrap();
    symlink("/dev/full", &file).unwrap();
    log(&url, "first");
    running.find_line("some health checks cannot be excluded").expect("the line is on standard error");
    assert!(running.seen[0].contains("member.log: no space left on device"), "{:?}", running.seen);
    fs::remove_file(&file).unwrap();
    log(&url, "second");
    eventually("the file is written again", || fs::read_to_string(&file).is_ok_and(|text| text.contains("second")));
    let text = fs::read_to_string(&file).unwrap();
    running.stop();
    assert_eq!(missing(&text), Some(diverted(&mut running)), "{text}");
}

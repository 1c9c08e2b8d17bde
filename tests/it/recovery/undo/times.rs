//! How times are read, and which revision the members take for a time.

use std::fs;

use lockstep_core::calendar;
use lockstep_host::text::time;
use proptest::prelude::*;

use super::{rows, run_all};
use crate::recovery::archive::now;
use crate::util::cluster::{Cluster, Kind};
use crate::util::ctl::Ctl;
use crate::util::oracle::missing;
use crate::util::soak;
use crate::util::wait::eventually;

/// The local time is an hour ahead of UTC, and it is 2026-12-01T12:00:00Z.
fn read(text: &str) -> String {
    time::parse_at(text, 1_796_126_400_000, "CET-1").map_or_else(|error| error, time::show)
}

#[test]
fn times_are_read_as_people_and_programs_write_them() {
    for (expected, texts) in [
        ("2026-12-01T12:00:00.000Z", "now|today 13:00|1:00 pm today"),
        ("2026-12-01T10:30:00.000Z", "90 minutes ago|90 Mins Ago|1.5h ago|1h30m ago"),
        ("2026-11-30T00:00:00.000Z", "1 day, 12 hours ago|yesterday at 1:00|yesterday 12:00 AM UTC"),
        ("2026-11-17T12:00:00.000Z", "2 weeks ago|14 days ago"),
        ("2025-03-01T14:30:00.000Z", "1740839400|@1740839400|1740839400000|1740839400000000000|20250301T143000Z"),
        ("2025-03-01T14:30:00.500Z", "1740839400.5|2025-03-01 14:30:00.5 +0000 UTC m=+0.01"),
        (
            "2025-03-01T14:30:00.000Z",
            "2025/03/01 15:30|2025-3-1 15:30|2025-03-01 9:30:00 -05|March 1, 2025 3:30\u{202f}PM",
        ),
        ("2025-03-01T14:30:00.000Z", "Sat Mar  1 14:30:00 UTC 2025|Sat 01 Mar 2025 03:30:00 PM CET"),
        ("2025-03-01T14:30:00.000Z", "Sat, 01 Mar 2025 20:00:00 +0530|Sat Mar 1 09:30:00 2025 -0500"),
        ("2025-03-01T14:30:00.000Z", "Sat 2025-03-01 14:30:00 utc|2025-03-01 17:30:00 +0300 +03"),
        ("2025-03-01T14:30:00.000Z", "2025-03-01 08:30 America/Chicago|2025-03-01T15:30+01:00[Europe/Paris]"),
        ("has no time of day", "2025-03-01 14:30.45|2025-03-01T14.30|1 March 2025"),
        ("has no time of day", "2025-03-01 14:30 am|2025-03-01 24:30"),
        ("has no duration", "an hour ago|1 30m ago|1,500s ago|1M ago|a month ago|10 ago|5m ago ago"),
        ("has a time zone that is not", "2025-03-01 14:30 +023|2025-03-01 14:30 IST|2025-03-01 14:30 Europe/Pariss"),
        ("has a time zone that is not", "2025-03-01 14:30 +0200 UTC|2025-03-01 14:30 +02:3|2025-03-01 14:30 +25:00"),
        ("not in the calendar", "Sun Mar 1 14:30:00 UTC 2025"),
        ("which number is the day", "25-03-01 14:30|01.03.2025 14:30"),
        ("has no year", "Mar 1 14:30:00"),
        ("is not a time", "4711|202503011430"),
    ] {
        texts.split('|').for_each(|text| assert!(read(text).contains(expected), "{text}: {}", read(text)));
    }
}

proptest! {
    #![proptest_config(soak::property(256, 55))]

    #[test]
    fn all_forms_of_a_time_agree(unix_s in 1_000_000_000i64..1_796_000_000, hours in -12i64..=14) {
        let go = format!("{} {hours:+03}00 {hours:+03}", calendar::of_unix(unix_s + hours * 3_600)).replace('T', " ");
        let http = httpdate::fmt_http_date(std::time::UNIX_EPOCH + std::time::Duration::from_secs(unix_s as u64));
        for text in [http, go, unix_s.to_string(), format!("{} seconds ago", 1_796_126_400 - unix_s)] {
            prop_assert_eq!(read(&text), time::show(unix_s as u64 * 1_000), "{}", text);
        }
    }

    #[test]
    fn no_mix_of_parts_causes_a_panic(
        text in "(9999-12-31|0000-01-01|Mar|today|23:59|[0-9]{1,20}|pm|UTC|Asia/Tokyo|weeks|ago|[-+:.@Tdé]| | ){0,8}",
    ) {
        read(&text);
    }
}

#[test]
fn a_local_time_needs_a_known_zone() {
    let cluster = Cluster::lockstep(1, &[]);
    for (zone, text, expected) in [
        ("America/New_York", "2025-01-15␣09:00", "2025-01-15T14:00:00"),
        ("America/New_York", "Sun␣Nov␣2␣01:30:00␣EST␣2025", "2025-11-02T06:30:00"),
        ("America/New_York", "2025-07-15␣09:00␣EST", "was not in force"),
        ("UTC", "2025-07-15␣09:00␣CET", "was not in force"),
        ("UTC", "2025-07-15␣09:00␣CEST", "2025-07-15T07:00:00"),
        ("America/Phoenix", "2025-07-15␣09:00␣MST", "2025-07-15T16:00:00"),
        ("UTC-8", "Wed␣Jan␣15␣09:00:00␣UTC␣2025", "TZ gives that name to the local time"),
        ("UTC-8", "2025-01-15␣09:00␣UTC", "2025-01-15T09:00:00"),
        (":", "2025-01-15␣09:00", "2025-01-15T09:00:00"),
        ("Asia/Shanghai", "2025-01-15␣09:00␣CST", "2025-01-15T01:00:00"),
        ("CET-1CEST,M3.5.0,M10.5.0/3", "2025-07-15␣09:00", "2025-07-15T07:00:00"),
        ("America/New_Yrok", "2025-01-15␣09:00", "TZ=\"America/New_Yrok\" is not a known time zone"),
        ("America/New_Yrok", "2025-01-15␣09:00Z", "2025-01-15T09:00:00"),
    ] {
        let ctl = Ctl::of(&cluster).with("TZDIR", "none").with("TZ", zone);
        ctl.fails(&format!("diff --prefix / --from {text}"), expected);
    }
}

#[test]
fn a_member_that_was_paused_does_not_vouch_for_a_time() {
    let mut cluster = Cluster::lockstep(3, &["--unsafe-no-fsync"]);
    let [leader, other, paused] = [0, 1, 2].map(|step| (cluster.leader() + step) % 3);
    let ctl = Ctl::of(&cluster);
    cluster.set(paused, "/a", "old");
    cluster.members[paused].signal(libc::SIGSTOP);
    let stopped_ms = time::unix_ms();
    eventually("the pause is longer than a member tolerates", || time::unix_ms() > stopped_ms + 1_000);
    cluster.set(leader, "/a", "good");
    let undo = format!("undo --prefix /a --to-time {} --yes", now());
    cluster.members[paused].signal(libc::SIGCONT);
    assert!(ctl.ok(&undo).starts_with("Nothing to undo"));
    for at in [other, leader] {
        cluster.members[at].kill();
        cluster.members[at].restart();
    }
    ctl.fails(&undo, "were cut off or behind");
    rows(&ctl.ok("history /a --from 2"), false);
}

#[test]
fn a_time_that_only_a_minority_remembers_is_shown_but_not_undone() {
    let mut cluster = Cluster::lockstep(3, &["--unsafe-no-fsync"]);
    let (ctl, leader) = (Ctl::of(&cluster), cluster.leader());
    // A member vouches for no time right after its first election.
    std::thread::sleep(std::time::Duration::from_millis(1_500));
    ctl.ok("put /a good");
    let then = now();
    ctl.ok("del /a");
    let undo = format!("undo --prefix /a --to-time {then} --dry-run");
    cluster.members[(leader + 1) % 3].restart();
    ctl.ok(&undo);
    cluster.members[(leader + 2) % 3].restart();
    let said = ctl.run(&undo);
    assert!(said.code != Some(0) && said.stderr.contains("remembers it, as revision 2"), "{}", said.stderr);
    assert!(said.stderr.contains("--to-revision"), "{}", said.stderr);
    assert!(ctl.ok(&format!("diff --prefix /a --from {then}")).contains("deleted"));
}

#[test]
fn a_time_that_a_jump_of_the_clock_makes_doubtful_is_refused() {
    let libraries = fs::read_dir("/usr/lib").into_iter().flatten().flatten();
    let library = libraries.map(|dir| dir.path().join("faketime/libfaketimeMT.so.1")).find(|file| file.is_file());
    let Some(library) = library else { return missing("faketime") };
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, &[]).expect("lockstepd is built");
    let (ctl, clock, next) = (Ctl::of(&cluster), cluster.dir().join("clock"), cluster.dir().join("next"));
    let set = |offset: &str| fs::write(&next, offset).and_then(|()| fs::rename(&next, &clock)).expect("a file");
    set("+3600");
    let url = format!("file://{}/archive", cluster.dir().display());
    let member = &mut cluster.members[0];
    member.set_env("LD_PRELOAD", &library.to_string_lossy());
    member.set_env("FAKETIME_TIMESTAMP_FILE", &clock.to_string_lossy());
    ["FAKETIME_NO_CACHE", "DONT_FAKE_MONOTONIC"].iter().for_each(|name| member.set_env(name, "1"));
    member.add_flags(&[&format!("--archive-url={url}")]);
    member.restart();
    eventually("an archive", || ctl.attempt(&format!("archive status {url}")).is_ok());
    let undo = |time: &str| format!("undo --prefix / --to-time {time} --dry-run");
    ctl.ok("put /a old");
    eventually("a relative time is one of this machine", || ctl.run(&undo("now")).stdout.contains("at revision 2"));
    set("+0");
    ctl.ok("put /a older");
    set("+3600");
    ctl.ok("put /a good");
    let during = now();
    set("+0");
    ctl.ok("put /b good");
    let after = now();
    run_all(&ctl, &["del /a", "del /b"]);
    ctl.fails(&undo(&during), "has jumped, and it may have been 3 or 4");
    ctl.fails(&format!("{} --from {url}", undo(&during)), "3 or 4. Give a revision");
    assert!(ctl.ok(&undo(&after)).contains("to return to revision 5"));
}

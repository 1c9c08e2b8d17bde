//! The disk faults that simulated runs have at random. These tests cause each fault at a fixed time, first on a disk
//! alone and then on the members of a cluster.

use lockstep_core::ports::disk::{Disk, DiskFile, Open};
use lockstep_sim::disk::{Loss, MemDisk, Once};
use lockstep_sim::fault::{self, Words};
use lockstep_sim::report::Verdict;
use lockstep_sim::runner;
use lockstep_sim::scenario::Scenario;
use lockstep_sim::world::{Options, Script, run};

// Faults on a disk alone.

fn plant(disk: &MemDisk, path: &str, contents: &[u8]) -> std::sync::Arc<dyn DiskFile> {
    disk.plant(path, contents).unwrap();
    disk.open(path, Open::Existing).unwrap()
}

#[test]
fn a_misdirected_write_shows_with_the_second_sync() {
    let disk = MemDisk::new();
    let (log, other) = (plant(&disk, "log", b"aaaaaaaa"), plant(&disk, "other", b"oooooooo"));
    disk.misdirect("log", "other", 6);
    other.write_at(0, b"p").unwrap();
    log.write_at(1, b"bbbb").unwrap();
    log.sync_data().unwrap();
    let both = |disk: &MemDisk| [disk.contents("log").unwrap(), disk.contents("other").unwrap()];
    assert_eq!(both(&disk), [b"abbbbaaa", b"pooooooo"], "the page cache is correct");
    // The misdirected write covers the bytes 1 to 4 of `log`. Byte 4 is written again before the second sync, so it
    // is correct afterwards, unlike the bytes 1 to 3.
    log.write_at(4, b"cc").unwrap();
    log.sync_data().unwrap();
    assert_eq!(both(&disk), [b"aaaaccaa", b"pooooobb"], "the part beyond the end of the file is lost");
    let later = disk.fork();
    later.crash(Loss::Everything, &mut |_| 0);
    assert_eq!(both(&later), [b"aaaaccaa", b"oooooobb"], "the medium has the misdirected bytes");
    log.write_at(2, b"d").unwrap();
    assert_eq!(both(&disk), [b"aadaccaa", b"pooooobb"]);
    assert!(disk.misdirects());
    disk.repair_misdirected();
    assert_eq!((both(&disk), disk.misdirects()), ([b"abdbccaa".to_vec(), b"pooooooo".to_vec()], false));
}

#[test]
fn a_write_that_crashes_before_it_is_misdirected_is_correct() {
    let disk = MemDisk::new();
    let log = plant(&disk, "log", b"aaaa");
    disk.misdirect("log", "log", 2);
    log.write_at(0, b"bb").unwrap();
    log.sync_data().unwrap();
    disk.crash(Loss::Everything, &mut |_| 0);
    assert_eq!((disk.contents("log").unwrap(), disk.misdirects()), (b"bbaa".to_vec(), false));
}

#[test]
fn an_error_is_reported_once() {
    let disk = MemDisk::new();
    let file = plant(&disk, "wal/f", b"aaaa");
    let io = |result: std::io::Result<()>| result.map_err(|error| error.raw_os_error());
    let mut byte = [0];

    disk.fail_once(Once::Read, "snap");
    assert_eq!(io(file.read_at(0, &mut byte)), Ok(()), "another file's");
    disk.fail_once(Once::Read, "wal");
    assert_eq!(io(file.read_at(0, &mut byte)), Err(Some(5)));
    assert_eq!((io(file.read_at(0, &mut byte)), disk.stop_failing_once()), (Ok(()), true));

    disk.fail_once(Once::Write, "");
    assert_eq!(io(file.write_at(0, b"b")), Err(Some(5)));
    assert_eq!(disk.contents("wal/f").unwrap(), b"aaaa");
    assert_eq!((io(file.write_at(1, b"b")), disk.stop_failing_once()), (Ok(()), true));
    file.sync_data().unwrap();

    // The write-back of one sector fails, while the other sector is written.
    disk.fail_once(Once::WriteBack, "");
    assert_eq!((io(file.write_at(0, b"c")), io(file.write_at(600, b"d"))), (Ok(()), Ok(())));
    assert_eq!(io(file.sync_data()), Err(Some(5)));
    let ends = |disk: &MemDisk| disk.contents("wal/f").map(|bytes| (bytes[0], bytes[600])).unwrap();
    assert_eq!((io(file.sync_data()), ends(&disk)), (Ok(()), (b'c', b'd')));
    assert!(disk.stop_failing_once());
    disk.crash(Loss::Nothing, &mut |_| 0);
    assert_eq!(ends(&disk), (b'a', b'd'));

    // The fault ends before a sync has reported it, so the next sync writes the data.
    let file = disk.open("wal/f", Open::Existing).unwrap();
    disk.fail_once(Once::WriteBack, "");
    file.write_at(0, b"z").unwrap();
    assert!(!disk.stop_failing_once());
    file.sync_data().unwrap();
    disk.crash(Loss::Everything, &mut |_| 0);
    assert_eq!(disk.contents("wal/f").unwrap()[0], b'z');
}

// Faults on the members of a cluster.

/// Runs a cluster of three members while clients write; member 2 has this fault. Returns the trace.
fn with(fault: &str) -> String {
    let mut text = String::from("members 3\nuntil 18s\nknob store_commit_ms 100\nknob log_cache_bytes 1\n");
    for number in 0..80 {
        text += &format!("{}ms client 1 at {} put k{} 1.{number}\n", 2_000 + 50 * number, number % 3 + 1, number % 7);
    }
    text += fault;
    runner::fresh(|| {
        let scenario = Scenario::parse(&text).unwrap_or_else(|error| panic!("{error}\n{text}"));
        let report = run(Script::Scenario(scenario), Options { keep_trace: true, ..Options::default() });
        assert_eq!(report.verdict, Verdict::Ok, "{fault}\n{}", report.trace_tail);
        report.trace.expect("the trace is kept")
    })
}

#[test]
fn a_member_stops_or_continues_after_a_disk_error_and_nothing_is_lost() {
    // Each case has a fault, and a part of what the trace must report about member 2 after the fault.
    let cases = [
        ("3s error-once 2 write wal for 1s", "2 stops: "),
        ("3s error-once 2 write-back wal for 1s", "2 stops: "),
        ("3s error-once 2 write store for 1s", "2 stops: "),
        ("3s error-once 2 write-back store for 1s", "2 stops: "),
        ("3s corrupt 2 member/wal/0000000000000001.seg 1500 by 255,1 for 2s\n3.1s restart 2 for 100ms", "0001.seg"),
        (
            "3s misdirect 2 wal to member/wal/0000000000000001.seg 1024 for 2s\n4s restart 2 for 100ms",
            "0001.seg is damaged at offset 988",
        ),
        ("3s misdirect 2 wal to nowhere 0 for 2s\n4s restart 2 for 100ms", "0001.seg is damaged at offset 3044"),
        (
            "3s corrupt 2 member/snap/db 8 by 16 for 2s\n3s restart 2 for 100ms",
            "2 does not start: member/snap/db is not",
        ),
    ];
    for (fault, said) in cases {
        let trace = with(fault);
        assert!(trace.lines().any(|line| line.contains(said)), "{fault}: no line says {said:?}");
        assert!(trace.contains("2 starts, life 2"), "{fault}");
    }
}

#[test]
fn invalid_fault_lines_are_refused_with_a_reason() {
    // Each case has the line of a fault, and a part of its error.
    let cases = [
        ("corrupt 3 db 1 by 0 for 2s", "up to 8 numbers from 1 to 255"),
        ("corrupt 3 db 1 by 1,2,3,4,5,6,7,8,9 for 2s", "up to 8 numbers from 1 to 255"),
        ("corrupt 3 db 1 for 2s", "\"by\" expected"),
        ("misdirect 3 log to db 1 for 2s", "which files: any, wal or store"),
        ("misdirect 3 wal to db for 2s", "an offset: \"for\" is not a number"),
        ("error-once 3 fsync wal for 2s", "what fails: read, write or write-back"),
        ("force-new-cluster 3 for 2s", "\"for\" is too much"),
    ];
    for (line, expected) in cases {
        let mut words = Words::new(line);
        let kind = fault::kind(words.word("a fault").unwrap()).unwrap();
        let error = (kind.parse)(&mut words).map(|fault| fault.to_string()).expect_err(line);
        assert!(error.contains(expected), "{line}: {error}");
    }
}

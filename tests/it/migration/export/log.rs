//! The writer of etcd's write-ahead log: whatever is written is read back by the importer's reader.

use lockstep::proto::raftpb::{ConfState, Entry, HardState};
use lockstep_core::interop::wal::write::{FIRST_FILE, Writer};
use lockstep_core::interop::wal::{File, Log, Mark, Metadata};
use proptest::collection::vec;
use proptest::prelude::*;

use crate::util::soak;

proptest! {
    #![proptest_config(soak::property(300, 1))]

    #[test]
    fn a_log_is_read_as_it_was_written(
        (member_id, cluster_id) in any::<(u64, u64)>(),
        (index, term, vote) in (0..u64::MAX / 2, any::<u64>(), any::<u64>()),
        voters in vec(any::<u64>(), 0..4),
        data in vec((0..3_i32, vec(any::<u8>(), 0..2_000)), 0..20),
    ) {
        let entries: Vec<Entry> = (index + 1..).zip(data).map(|(index, (kind, data))| {
            Entry { r#type: Some(kind), term: Some(term), index: Some(index), data: Some(data.into()) }
        }).collect();
        let metadata = Metadata { member_id, cluster_id };
        let mark = Mark { index, term, conf_state: Some(ConfState { voters, ..Default::default() }) };
        let state = HardState { term: Some(term), vote: Some(vote), commit: Some(index) };
        let mut writer = Writer::new(Vec::new(), metadata, &mark).expect("a vector takes all");
        entries.iter().for_each(|entry| writer.entry(entry).expect("a vector takes all"));
        let file = writer.finish(&state).expect("a vector takes all");
        prop_assert_eq!(file.len() % 8, 0);
        let data = bytes::Bytes::from(file);
        let files = vec![File { name: FIRST_FILE.to_owned(), sequence: 0, bytes: data.len() as u64, data }];
        let log = Log::read(files).expect("a valid log");
        prop_assert_eq!((log.metadata(), log.hard_state(), log.torn()), (metadata, &state, None));
        prop_assert_eq!(log.marks(), &[mark][..]);
        prop_assert_eq!((log.first_index(), log.last_index()), (index + 1, index + entries.len() as u64));
        for entry in &entries {
            prop_assert_eq!(&log.entry(entry.index()).expect("an entry"), entry);
        }
    }
}

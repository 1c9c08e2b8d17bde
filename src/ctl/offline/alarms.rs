//! The alarms in a restored store. Members of the former cluster have raised them, and they make writes fail.

use bytes::Bytes;
use lockstep_core::interop::restore::NewCluster;
use lockstep_core::interop::store::{self, Keep, Loaded};
use lockstep_core::mvcc::{Bucket, Store};
use lockstep_proto::etcdserverpb::{AlarmMember, AlarmType};
use prost::Message;

/// Keeps what a new cluster keeps, and notes the alarms among it.
pub(super) struct Noting {
    pub cluster: NewCluster,
    alarms: Vec<AlarmMember>,
}

impl Noting {
    pub(super) fn new(cluster: NewCluster) -> Noting {
        Noting { cluster, alarms: Vec::new() }
    }

    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        let advice = "The new cluster disarms it; with etcd among its members, run `alarm disarm`.";
        self.alarms.iter().map(move |alarm| format!("Warning: {} is restored, too. {advice}", describe(alarm)))
    }

    /// Whether an alarm calls this member corrupt. One for the member 0 says that nobody knows whose data is right.
    pub(super) fn is_corrupt(&self, member_id: u64) -> bool {
        self.alarms.iter().any(|it| it.alarm() == AlarmType::Corrupt && [member_id, 0].contains(&it.member_id))
    }
}

impl Keep for Noting {
    fn entry(&mut self, bucket: Bucket, key: &[u8], value: Bytes) -> Result<Option<Bytes>, String> {
        if bucket == Bucket::Alarm {
            self.alarms.push(AlarmMember::decode(key).unwrap_or_default());
        }
        self.cluster.entry(bucket, key, value)
    }

    fn extra_entries(&mut self, loaded: &Loaded) -> Vec<(Bucket, Bytes, Bytes)> {
        self.cluster.extra_entries(loaded)
    }
}

/// Removes all alarms, and returns a note about each.
pub(super) fn disarm(store: &mut Store) -> Result<Vec<String>, store::Error> {
    let mut notes = Vec::new();
    for (key, _) in store.bucket_scan(Bucket::Alarm)? {
        store.bucket_delete(Bucket::Alarm, &key);
        let alarm = AlarmMember::decode(&key[..]).unwrap_or_default();
        notes.push(format!("Warning: {} was raised at this moment. It is not restored.", describe(&alarm)));
    }
    Ok(notes)
}

fn describe(alarm: &AlarmMember) -> String {
    format!("the alarm {} of the former member {:x}", alarm.alarm().as_str_name(), alarm.member_id)
}

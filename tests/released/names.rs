//! Code in the words of 0.1.0 compiles, and does what it did.

use bytes::Bytes;
use lockstep::ctl::client::{Client, Log, Settings};
use lockstep::ctl::{Context, Failure};
use lockstep::interop::store::{Keep, Loaded};
use lockstep::member::membership::Membership;
use lockstep::mutation::Mutation;
use lockstep::mvcc::{Bucket, Store};
use lockstep::offline::Snapshot;
use lockstep::server::connection::early::Early;
use lockstep::server::peer::Listener;
use lockstep_sim::disk::MemDisk;
use lockstep_sim::fault::{loss, out, rot};
use tokio::sync::watch::Receiver;

// These have become generic, and take the same arguments as before.
const _: fn(&mut Context) -> Result<Client, Failure> = Client::open;
const _: fn(&mut Context) -> Result<Settings, Failure> = Settings::read;
const _: fn(&Store) -> bool = |store| Membership::load(store).is_ok();
const _: fn(axum::Router, Receiver<u64>, Receiver<bool>) -> Early = Early::new;

const _: fn(lockstep::server::config::Config) -> Result<(), String> = |config| Ok(lockstep::server::run(config)?);
const _: fn(tokio::net::TcpListener) -> Listener = Listener::Tcp;
const _: fn(Log) -> &'static str = |log| match log {
    Log::Iso => "iso",
    Log::Epoch => "epoch",
};

#[test]
fn mutations_and_faults_are_those_of_the_same_name() {
    for (found, expected) in [
        (Mutation::FormerLifeAnswers.name(), "former-life-answers"),
        (Mutation::RotCutOff.name(), "rot-cut-off"),
        (Mutation::RottedPageAccepted.name(), "rotted-page-accepted"),
        (Mutation::RottedRecordAccepted.name(), "rotted-record-accepted"),
        (loss::KIND.name, "loss"),
        (out::KIND.name, "out"),
        (rot::STORE.name, "rot-store"),
        (rot::WAL.name, "rot-wal"),
    ] {
        assert_eq!(found, expected);
    }
}

#[test]
fn a_planned_crash_is_canceled() {
    let disk = MemDisk::new();
    disk.crash_before_dir_sync();
    disk.defuse();
    assert!(!disk.is_fused());
}

#[test]
fn a_renamed_method_of_a_trait_is_still_called() {
    struct Old;

    impl Keep for Old {
        fn entry(&mut self, _: Bucket, _: &[u8], value: Bytes) -> Result<Option<Bytes>, String> {
            Ok(Some(value))
        }

        fn besides(&mut self, _: &Loaded) -> Vec<(Bucket, Bytes, Bytes)> {
            vec![(Bucket::Cluster, "key".into(), "value".into())]
        }
    }

    assert_eq!(Old.extra_entries(&Loaded::default()).len(), 1);
}

#[test]
fn a_snapshot_without_users_is_unguarded() {
    let data = super::unpack("a536095", &["saved.db"]);
    assert!(Snapshot::open(&data.path().join("saved.db"), "open").expect("the snapshot").unguarded().is_ok());
}

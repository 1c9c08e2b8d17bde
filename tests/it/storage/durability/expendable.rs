//! A commit that meets a full disk, while the store has files that it can do without. Only the thread that commits can
//! remove them, so it must not wait for space while they exist.

use std::sync::Arc;
use std::thread::{JoinHandle, spawn};

use bytes::Bytes;
use lockstep_core::member::driver;
use lockstep_core::mvcc::read::Write;
use lockstep_core::mvcc::{Backend, Options, Store};
use lockstep_host::os::disk::RealDisk;
use lockstep_host::os::disk_space::DiskSpace;
use lockstep_server::node::threads::WaitForSpace;

use crate::util::volume::Volume;
use crate::util::wait::eventually;

const VALUE_BYTES: usize = 60_000;

/// A store of 6 MB on a small disk.
struct Full {
    store: Store,
    backend: Backend,
    space: Arc<DiskSpace>,
}

impl Full {
    fn on(volume: &Volume) -> Full {
        let disk = Arc::new(RealDisk::new(volume.path("store")).expect("a folder"));
        let (store, backend) = Store::open(disk, "db", Options::default()).expect("a new store");
        let mut full = Full { store, backend, space: Arc::default() };
        full.commit(100);
        full
    }

    fn commit(&mut self, puts: usize) {
        let index = self.store.consistent_index() + 1;
        for n in 0..puts {
            self.store.write().put(format!("{index}/{n}").into(), Bytes::from(vec![b'v'; VALUE_BYTES]), 0);
        }
        self.store.set_consistent_index(index, 1);
        let batch = self.store.seal().expect("there are changes");
        self.store.committed(driver::commit(&mut self.backend, &batch, &WaitForSpace(&self.space)).expect("a commit"));
        self.store.publish(index);
    }

    fn defragment(&mut self) {
        self.store.reopened(self.backend.defragment().expect("there is space"));
        self.store.publish(self.store.consistent_index());
    }

    /// Fills the disk, and begins a commit of 1.2 MB. Returns when it waits for space for this file, or else has ended.
    fn commit_without_space(mut self, volume: &Volume, waits_for: Option<&str>) -> JoinHandle<Full> {
        volume.fill(0);
        let space = self.space.clone();
        let committing = spawn(move || {
            self.commit(20);
            self
        });
        match waits_for {
            Some(file) => eventually(file, || space.lacking().is_some_and(|(_, path)| path.ends_with(file))),
            // It may wait for a moment: a child that another test is just starting keeps closed files open.
            None => eventually("the commit ends", || committing.is_finished()),
        }
        volume.remove_ballast();
        committing
    }
}

/// `prepare` runs before the disk is filled, and `then` after the commit.
fn check(prepare: impl FnOnce(&mut Full), waits_for: Option<&str>, then: impl FnOnce(&mut Full, &Volume)) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let Some(volume) = Volume::tmpfs(&folder.path().join("disk"), 64) else { return };
    let mut full = Full::on(&volume);
    prepare(&mut full);
    let mut full = full.commit_without_space(&volume, waits_for).join().expect("the commit succeeds");
    then(&mut full, &volume);
    let hash = full.store.view().hash().expect("all rows are readable");
    full.defragment();
    assert_eq!(full.store.view().hash().expect("all rows are readable"), hash);
}

#[test]
fn the_copy_of_a_defragmentation_is_given_up_for_a_commit() {
    let copy_most = |full: &mut Full| {
        full.backend.defragment_begin().expect("there is space");
        for _ in 0..2 {
            assert!(full.backend.defragment_stride().expect("there is space").is_none());
        }
    };
    check(copy_most, None, |full, volume| {
        assert!(!volume.path("store/db.defrag").exists());
        let error = full.backend.defragment_step().expect_err("it was given up").to_string();
        assert!(error.contains("no space left") && error.contains("then defragment again"), "{error}");
    });
}

#[test]
fn the_file_that_a_defragmentation_has_replaced_is_closed_for_a_commit() {
    check(Full::defragment, None, |_, _| ());
}

#[test]
fn a_commit_that_waits_names_the_store_by_its_present_path() {
    let replace_and_close = |full: &mut Full| {
        full.defragment();
        full.commit(1);
    };
    check(replace_and_close, Some("/store/db"), |_, _| ());
}

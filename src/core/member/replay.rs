//! Applies log entries to a store with the member's own apply code, on the calling thread.

use std::sync::Arc;

use lockstep_proto::raftpb::Entry;

use crate::member::apply::{Applier, Effect, Input, Response, v2};
use crate::member::v2::{Answer, Found};
use crate::mvcc::read::Error as StoreError;
use crate::mvcc::{self, Backend, Store};
use crate::ports::disk::Disk;

const BATCH_BYTES: usize = 32 << 20;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Open(#[from] mvcc::OpenError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("{0}")]
    Stopped(String),
}

/// A store with its apply state machine.
pub struct Replay {
    pub applier: Applier,
    backend: Backend,
    /// The size of the entries that [`Replay::follow`] has applied since the last commit.
    open_bytes: usize,
}

impl Replay {
    pub fn open(disk: Arc<dyn Disk>, path: &str) -> Result<Replay, Error> {
        Replay::of(Store::open(disk, path, mvcc::Options::default())?)
    }

    /// Opens a store that this process has just written.
    pub fn open_written(disk: Arc<dyn Disk>, path: &str) -> Result<Replay, Error> {
        Replay::of(Store::open_written(disk, path, mvcc::Options::default())?)
    }

    /// Opens a store that this program has written, and makes the changes of `change` to it first.
    pub fn open_changed<E: From<Error>>(
        disk: Arc<dyn Disk>,
        path: &str,
        change: impl FnOnce(&mut Store) -> Result<(), E>,
    ) -> Result<Replay, E> {
        let opened = Store::open_written(disk, path, mvcc::Options::default());
        let (mut store, backend) = opened.map_err(Error::from)?;
        change(&mut store)?;
        store.publish(store.consistent_index());
        let mut replay = Replay::of((store, backend))?;
        replay.apply(Vec::new())?;
        Ok(replay)
    }

    fn of((store, mut backend): (Store, Backend)) -> Result<Replay, Error> {
        backend.keep()?;
        Ok(Replay { applier: Applier::new(store)?, backend, open_bytes: 0 })
    }

    /// Applies the next entries, and makes their changes durable.
    pub fn apply(&mut self, entries: Vec<Entry>) -> Result<(), Error> {
        // The server will finish a scheduled compaction.
        self.run(vec![Input::Entries(entries), Input::Commit], false)
    }

    /// Like [`Replay::apply`], for a long log in many pieces: commits only now and then, and carries out compactions.
    pub fn follow(&mut self, entries: Vec<Entry>) -> Result<(), Error> {
        self.open_bytes += entries.iter().map(|entry| entry.data().len()).sum::<usize>();
        let commit = (self.open_bytes >= BATCH_BYTES).then_some(Input::Commit);
        self.run([Input::Entries(entries), Input::CompactStep].into_iter().chain(commit).collect(), true)
    }

    /// Makes a change that no entry describes, and commits it. All entries must be committed.
    pub fn change<T, E: From<Error>>(
        self,
        change: impl FnOnce(&mut Store) -> Result<T, E>,
    ) -> Result<(T, (Store, Backend)), E> {
        let (mut store, mut backend) = (self.applier.into_store(), self.backend);
        let result = change(&mut store)?;
        if let Some(batch) = store.seal() {
            store.committed(backend.commit(&batch).map_err(Error::from)?);
        }
        Ok((result, (store, backend)))
    }

    fn run(&mut self, mut inputs: Vec<Input>, compacts: bool) -> Result<(), Error> {
        while !inputs.is_empty() {
            for effect in self.applier.step(std::mem::take(&mut inputs)) {
                match effect {
                    Effect::Commit(batch) => {
                        self.open_bytes = 0;
                        inputs.extend([Input::Committed(self.backend.commit(&batch)?), Input::Commit]);
                    }
                    Effect::Compacting if compacts => inputs.push(Input::CompactStep),
                    Effect::Stop(why) => return Err(Error::Stopped(why)),
                    // There are no clients to answer.
                    _ => {}
                }
            }
        }
        Ok(())
    }

    /// The node at a path of the v2 API, with everything below it. `None` if there is none.
    pub fn v2_node(&mut self, path: &[u8]) -> Option<Found> {
        let question = Box::new(v2::Question::Get { path: path.to_vec() });
        let effects = self.applier.step([Input::V2 { id: 0, question }]);
        effects.into_iter().find_map(|effect| match effect {
            Effect::Reply(reply) => match reply.result {
                Ok(Response::V2(answer)) => match *answer {
                    Ok(Answer::Found(found)) => Some(found),
                    _ => None,
                },
                _ => None,
            },
            _ => None,
        })
    }
}

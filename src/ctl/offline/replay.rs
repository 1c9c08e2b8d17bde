//! Applies log entries to a store with the member's own apply code, on the calling thread.

use std::sync::Arc;

use lockstep_core::member::apply::{Applier, Effect, Input, Response, v2};
use lockstep_core::member::v2::{Answer, Found};
use lockstep_core::mvcc::read::Error as StoreError;
use lockstep_core::mvcc::{self, Backend, Store};
use lockstep_core::ports::disk::Disk;
use lockstep_proto::raftpb::Entry;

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
        Ok(Replay { applier: Applier::new(store)?, backend })
    }

    /// Applies the next entries, and makes their changes durable.
    pub fn apply(&mut self, entries: Vec<Entry>) -> Result<(), Error> {
        let mut inputs = vec![Input::Entries(entries), Input::Commit];
        while !inputs.is_empty() {
            let effects = self.applier.step(std::mem::take(&mut inputs));
            for effect in effects {
                match effect {
                    Effect::Commit(batch) => inputs.push(Input::Committed(self.backend.commit(&batch)?)),
                    Effect::Stop(why) => return Err(Error::Stopped(why)),
                    // All other effects are ignored: there are no clients to answer, and the server will finish a
                    // scheduled compaction.
                    _ => {}
                }
            }
            if !inputs.is_empty() {
                inputs.push(Input::Commit);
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

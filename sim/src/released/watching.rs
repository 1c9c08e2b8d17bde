//! The watch driver of 0.1.0, whose output was an enum.

use std::sync::Arc;

use lockstep_core::member::apply::Change;
use lockstep_core::member::watch::{Options, Response, StreamId, Totals};
use lockstep_core::mvcc::View;
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::WatchRequest;

use crate::watch_driver::{self, StreamResponse};

#[derive(Debug)]
pub enum Told {
    Response {
        stream: StreamId,
        response: Response,
    },
    /// Keeps a `match` compiling. The watch machine ends no stream, so this does not occur.
    End {
        stream: StreamId,
        reason: String,
    },
}

pub struct Watching(watch_driver::Watching);

impl Watching {
    pub fn new(options: Options, member: u64) -> Watching {
        Watching(watch_driver::Watching::new(options, member))
    }

    pub fn take_told(&mut self) -> Vec<Told> {
        let told = self.0.take_told().into_iter();
        told.map(|StreamResponse { stream, response }| Told::Response { stream, response }).collect()
    }

    pub fn publish(&mut self, view: &Arc<View>, changes: &Arc<[Change]>) {
        self.0.publish(view, changes);
    }

    pub fn waiting(&self) -> (usize, bool) {
        self.0.waiting()
    }

    pub fn has_streams(&self) -> bool {
        self.0.has_streams()
    }

    pub fn totals(&self) -> Totals {
        self.0.totals()
    }

    pub fn open(&mut self, now: Instant, stream: StreamId, newest: &Arc<View>) {
        self.0.open(now, stream, newest);
    }

    pub fn close(&mut self, now: Instant, stream: StreamId) {
        self.0.close(now, stream);
    }

    pub fn request(&mut self, now: Instant, stream: StreamId, request: WatchRequest, newest: i64) {
        self.0.request(now, stream, request, newest);
    }

    pub fn taken(&mut self, now: Instant, stream: StreamId, charge: usize) {
        self.0.taken(now, stream, charge);
    }

    pub fn work(&mut self, now: Instant, count: usize, newest: &Arc<View>) {
        self.0.work(now, count, newest);
    }

    pub fn tick(&mut self, now: Instant, newest: &Arc<View>) {
        self.0.tick(now, newest);
    }
}

//! Watchers. Each has its own stream, and resumes by itself, as in client libraries.
//!
//! Besides those of the scenario, a *witness* at each member watches all keys. The first witness that reports a
//! revision defines it for the checkers, and all other watchers and answers must agree.

use std::rc::Rc;
use std::time::Duration;

use lockstep_proto::etcdserverpb::watch_request::RequestUnion;
use lockstep_proto::etcdserverpb::{WatchRequest, WatchResponse};
use lockstep_sim::ops::{WatchOp, WatchSpec};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::sleep;
use tokio_stream::wrappers::UnboundedReceiverStream;

use crate::grpc::USER;
use crate::lab::{Lab, WatchCommand};
use crate::record::{Heard, WITNESS};

const RESUME_PAUSE: Duration = Duration::from_millis(100);

struct Watcher {
    lab: Rc<Lab>,
    number: u64,
    spec: WatchSpec,
    /// The next revision that it needs; 0 until it is created.
    from: i64,
    slowness: Duration,
}

pub(crate) fn witness(lab: &Rc<Lab>, member: u64) {
    let spec = WatchSpec { key: "\0".to_owned(), end: Some("\0".to_owned()), from: 2, ..WatchSpec::default() };
    ask(lab, member, &WatchOp::Create { watcher: WITNESS + member, spec, beside: None, slow_us: 0 });
}

pub(crate) fn ask(lab: &Rc<Lab>, member: u64, ask: &WatchOp) {
    let mut watchers = lab.watchers.borrow_mut();
    match ask {
        WatchOp::Create { watcher: number, spec, slow_us, .. } => {
            watchers.entry(*number).or_insert_with(|| {
                let ((sender, commands), slowness) = (unbounded_channel(), Duration::from_micros(*slow_us));
                let watcher =
                    Watcher { lab: lab.clone(), number: *number, spec: spec.clone(), from: spec.from, slowness };
                tokio::task::spawn_local(watcher.run(member, commands));
                sender
            });
        }
        WatchOp::Cancel { watcher } => drop(watchers.remove(watcher)),
        WatchOp::Resume { watcher } => drop(watchers.get(watcher).map(|to| to.send(WatchCommand::MoveTo(member)))),
        WatchOp::Progress { watcher } => drop(watchers.get(watcher).map(|to| to.send(WatchCommand::Progress))),
    }
}

impl Watcher {
    async fn run(mut self, mut member: u64, mut commands: UnboundedReceiver<WatchCommand>) {
        loop {
            let (sender, requests) = unbounded_channel();
            let _ = sender.send(self.spec.request(self.number, self.from));
            tokio::select! {
                _ = self.follow(member, requests) => {
                    sleep(RESUME_PAUSE).await;
                    member = if self.number < WITNESS { self.lab.next_voter(member) } else { member };
                }
                next = obey(&mut commands, &sender) => match next {
                    Some(next) => member = next,
                    None => return self.lab.record().heard(self.number, member, Heard::Canceled),
                },
            }
        }
    }

    /// Records the responses of one stream, until it ends.
    async fn follow(&mut self, member: u64, requests: UnboundedReceiver<WatchRequest>) -> Option<()> {
        let note = |heard| self.lab.record().heard(self.number, member, heard);
        let mut stream =
            self.lab.stream((member, USER), "Watch/Watch", UnboundedReceiverStream::new(requests)).await.ok()?;
        note(Heard::Asked(self.spec.clone(), self.from));
        let mut events = Vec::new();
        loop {
            let response: WatchResponse = stream.message().await.ok()??;
            let revision = response.header.unwrap_or_default().revision;
            events.extend(response.events);
            if response.compact_revision > 0 {
                self.from = response.compact_revision;
                note(Heard::Compacted(self.from));
                return None;
            } else if response.canceled {
                self.lab.member(member).connection.tokens.take();
                return None;
            } else if response.created {
                self.from = if self.from == 0 { revision + 1 } else { self.from };
                note(Heard::Created(revision));
            } else if events.is_empty() && self.from > 0 {
                self.from = self.from.max(revision + 1);
                note(Heard::Progress(revision));
            } else if let Some(last) = events.last().filter(|_| !response.fragment) {
                self.from = last.kv.as_ref()?.mod_revision + 1;
                note(Heard::Events(self.from - 1, std::mem::take(&mut events)));
            }
            if !self.slowness.is_zero() {
                sleep(self.slowness).await;
            }
        }
    }
}

/// Returns the member to move to; `None` if the watcher is canceled.
async fn obey(commands: &mut UnboundedReceiver<WatchCommand>, stream: &UnboundedSender<WatchRequest>) -> Option<u64> {
    loop {
        let request_union = Some(RequestUnion::ProgressRequest(Default::default()));
        match commands.recv().await? {
            WatchCommand::MoveTo(member) => return Some(member),
            WatchCommand::Progress => drop(stream.send(WatchRequest { request_union })),
        }
    }
}

//! The client of each machine. It puts keys that are used once, reads them, watches all keys, and abandons leases.
//! `answers.rs` judges what it is told.

use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::Read;
use lockstep_proto::etcdserverpb::WatchResponse;
use lockstep_proto::etcdserverpb::watch_request::RequestUnion;
use lockstep_proto::etcdserverpb::{WatchCreateRequest, WatchRequest};

use super::Scene;
use super::answers::Lease;
use super::host::Request;
use super::ledger::writes_in;
use crate::grpc;
use crate::member::{Caller, Origin, Told};
use crate::ops::watch::Heard;

const STREAM: Origin = Origin::WatchStream(1);
/// The client asks for a lease with one of so many writes.
const WRITES_A_LEASE: u64 = 5;

impl Scene<'_> {
    /// The member serves clients.
    pub(super) fn send_requests(&mut self, at: u64) -> Option<()> {
        let (now, expires) = (self.now, self.site.expires_at(at));
        let (write, lease) = (self.ledger.next_write(), Lease::new(now, at));
        let member = self.site.running_mut(at)?.1;
        let mut sent = vec![
            (member.read(expires)?, Request::Read { after: write.after, sent: now }),
            (member.propose(write.request(), expires)?, Request::Write(write)),
        ];
        if write.number.is_multiple_of(WRITES_A_LEASE) {
            sent.push((member.propose(lease.grant(), expires)?, Request::Grant { lease, expires }));
        }
        self.host(at).client.open.extend(sent);
        self.watch(at)
    }

    /// A request of this member was applied, which may be its client's.
    pub(super) fn answer_write(&mut self, at: u64, request: u64) -> Option<()> {
        match self.host(at).client.open.remove(&request)? {
            Request::Write(write) => {
                let view = self.running(at)?.view();
                let shown = writes_in(&view);
                self.say(at, format_args!("acknowledges write {}, and has {}", write.number, shown.len()));
                self.host(at).client.served[0] = Some(self.now);
                self.judge(at, |ledger, truth| ledger.acknowledges(truth, write, (&shown, view.rev())));
                self.end_amnesia(at)
            }
            Request::Grant { lease, expires } if self.now <= expires => {
                self.site.running_mut(at)?.1.propose_and_forget(lease.put(), expires).map(drop)
            }
            Request::Grant { .. } | Request::Read { .. } => None,
        }
    }

    /// Likewise for a linearizable read.
    pub(super) fn answer_read(&mut self, at: u64, request: u64, view: &View) -> Option<()> {
        let Request::Read { after, sent } = self.host(at).client.open.remove(&request)? else { return None };
        self.host(at).client.served[1] = Some(self.now);
        self.judge(at, |ledger, truth| ledger.reads(truth, after, &writes_in(view)));
        self.check_replica(at, sent)
    }

    pub(super) fn answer_watch(&mut self, at: u64, told: Told) {
        self.site.at_server(at, |server| server.read_on(STREAM));
        match told {
            Told::Messages(all) => all
                .into_iter()
                .map(grpc::decode)
                .for_each(|response| _ = self.hear(at, &Heard::of(&response), &response)),
            Told::End(status) => {
                _ = self.hear(at, &Heard::Lost(status.message().to_owned()), &WatchResponse::default())
            }
            _ => unreachable!("no answer on a stream"),
        }
    }

    fn hear(&mut self, at: u64, heard: &Heard, response: &WatchResponse) -> Option<()> {
        let (view, mut cursor) = (self.running(at)?.view(), std::mem::take(&mut self.host(at).client.cursor));
        match heard {
            Heard::Events => {
                self.host(at).client.served[2] = Some(self.now);
                self.judge(at, |ledger, truth| ledger.tells(truth, &mut cursor, &response.events));
            }
            Heard::Created | Heard::Progress => {}
            end => {
                // The client lists its keys again.
                self.say(at, format_args!("ends a watch: {end:?}"));
                self.judge(at, |ledger, truth| ledger.ends_watch(truth, &mut cursor, end, &view));
                self.host(at).client.is_watching = false;
            }
        }
        self.host(at).client.cursor = cursor;
        Some(())
    }

    /// Opens the watch, unless it is open.
    fn watch(&mut self, at: u64) -> Option<()> {
        let (view, host) = (self.running(at)?.view(), self.hosts.get_mut(&at)?);
        if std::mem::replace(&mut host.client.is_watching, true) {
            return None;
        }
        self.ledger.resume(&host.volume.truth, &mut host.client.cursor, &view);
        let start_revision = host.client.cursor.revision + 1;
        let create = WatchCreateRequest { key: vec![0], range_end: vec![0], start_revision, ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        self.site.at_server(at, |server| {
            server.hang_up(STREAM);
            server.open(STREAM, &Caller::default(), grpc::WATCH);
            server.send(STREAM, &request);
        });
        Some(())
    }
}

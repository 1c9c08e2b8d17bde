//! What a service does before and after each request: it admits the caller, and fills in the answer's header.

use futures_util::future::{Either, ready};
use http::HeaderMap;
use lockstep_core::member::error::EtcdError;
use lockstep_core::mvcc::read::Read;
use lockstep_proto::etcdserverpb as pb;
use lockstep_proto::method::Method;
use prost::Message;
use tonic::{Request, Status};

use super::Node;
use super::users::Identifying;
use crate::auth::caller::{Caller, Source};
use crate::auth::denied::{deny, deny_message};
use crate::telemetry::audit;

impl Node {
    pub(crate) fn header(&self, revision: i64) -> Option<pb::ResponseHeader> {
        Some(pb::ResponseHeader {
            cluster_id: self.cluster_id,
            member_id: self.member_id,
            revision,
            raft_term: self.status().term,
        })
    }

    pub(crate) fn fill(&self, header: &mut Option<pb::ResponseHeader>) {
        let mut revision = header.as_ref().map_or(0, |h| h.revision);
        if revision == 0 {
            revision = self.local_view().rev();
        }
        *header = self.header(revision);
    }

    /// Finds the caller on whose behalf the request is carried out. Refuses the request if this member is a learner, or
    /// if the request requires a leader and there is none. The service must check what the caller may do.
    pub(crate) fn admit(&self, source: &impl Source) -> Identifying<'_> {
        if self.is_learner() {
            return Either::Left(ready(Err(EtcdError::NotSupportedForLearner)));
        }
        self.admit_at_learner(source)
    }

    /// [`Node::admit`] for requests that a learner serves as well.
    pub(crate) fn admit_at_learner(&self, source: &impl Source) -> Identifying<'_> {
        match self.check_leader(source) {
            Ok(()) => self.identify(source),
            Err(error) => Either::Left(ready(Err(error))),
        }
    }

    /// Refuses a request that requires a leader if there is none.
    pub(crate) fn check_leader(&self, source: &impl Source) -> Result<(), EtcdError> {
        let is_missing = wants_leader(source.headers()) && self.status().leader == 0;
        if is_missing { Err(EtcdError::NoLeader) } else { Ok(()) }
    }

    /// [`Node::admit`] for requests that any user may send.
    pub(crate) async fn admit_user<T: Method + Message>(
        &self,
        source: &(impl Source + Sync),
        request: &T,
    ) -> Result<Caller, EtcdError> {
        let caller = self.admit(source).await?;
        self.require_user(&caller).map_err(|error| deny_message(&caller, source.account(), request, error))?;
        Ok(caller)
    }

    /// [`Node::admit`] for requests that need the role `root`.
    pub(crate) async fn admit_root<T: Method + Message>(&self, request: &Request<T>) -> Result<Caller, EtcdError> {
        let caller = self.admit(request).await?;
        self.require_root(&caller).map_err(|error| deny(&caller, request, error))?;
        Ok(caller)
    }

    /// Runs a change that needs the role `root`, and has a line in the audit log.
    pub(crate) async fn administrate<R: Method + Message, T, F: Future<Output = Result<T, Status>>>(
        &self,
        request: &Request<R>,
        work: impl FnOnce(Caller) -> F,
    ) -> Result<T, Status> {
        let caller = self.admit_root(request).await?;
        audit::change(caller.who(request.account()), request.get_ref(), work(caller.clone())).await
    }
}

pub(crate) fn wants_leader(headers: &HeaderMap) -> bool {
    headers.get("hasleader").is_some_and(|v| v == "true")
}

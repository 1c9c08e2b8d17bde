//! The caller on whose behalf a request is carried out, and where a request comes from.

use std::sync::Arc;

use http::{HeaderMap, Uri};
use lockstep_core::member::auth::Identity;
use lockstep_proto::etcdserverpb::RequestHeader;

use crate::connection::limits::Account;
use crate::telemetry::Who;

/// The origin of a proposal or a read. [`Node`](crate::node::Node) requires a caller for each of them, so that no
/// code path can bypass a check of permissions.
///
/// Membership changes have no caller, because etcd's log entries for them do not name a user. The services check them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Caller {
    /// A client that has not said who it is.
    Client,
    /// A client that has logged in, or whose certificate has the user's name. The number is the auth revision at which
    /// the user was identified, or `u64::MAX` if no change of users makes the identity too old.
    User(Arc<str>, u64),
    /// The member itself: background jobs, health checks, lease expiry.
    Member,
}

impl Caller {
    pub fn identity(&self) -> Identity<'_> {
        match self {
            Caller::Client => Identity::default(),
            Caller::User(user, revision) => Identity { user, revision: *revision },
            Caller::Member => Identity::MEMBER,
        }
    }

    /// How statistics and logs name this caller. Without a user, the name in its certificate counts.
    pub(crate) fn who<'a>(&'a self, account: Option<&'a Account>) -> Who<'a> {
        let user = match self {
            Caller::Client => account.and_then(Account::user).map_or("", |name| name),
            caller => caller.identity().user,
        };
        Who { user, remote: account.map_or("", Account::remote), address: account.map_or("", Account::address) }
    }

    /// The header of a log entry that this caller proposes.
    pub(crate) fn request_header(&self, id: u64) -> RequestHeader {
        let Identity { user, revision } = self.identity();
        RequestHeader { id, username: user.to_owned(), auth_revision: revision }
    }
}

/// Where a request comes from.
pub(crate) trait Source {
    fn headers(&self) -> &HeaderMap;

    /// The account of the client's connection. `None` for a request that does not come from a client.
    fn account(&self) -> Option<&Account>;

    /// The caller that another service has added, which has made the request in process.
    fn caller(&self) -> Option<&Caller> {
        None
    }

    /// The path of the request, for the audit log. Empty if it is not known.
    fn path(&self) -> &str {
        ""
    }
}

impl<T> Source for tonic::Request<T> {
    fn headers(&self) -> &HeaderMap {
        self.metadata().as_ref()
    }

    fn account(&self) -> Option<&Account> {
        self.extensions().get()
    }

    fn caller(&self) -> Option<&Caller> {
        self.extensions().get()
    }

    fn path(&self) -> &str {
        self.extensions().get().map_or("", Uri::path)
    }
}

/// A request that has only these two.
pub struct Client<'a>(pub &'a HeaderMap, pub Option<&'a Account>);

impl Source for Client<'_> {
    fn headers(&self) -> &HeaderMap {
        self.0
    }

    fn account(&self) -> Option<&Account> {
        self.1
    }
}

/// A [`Client`] with the path of its request.
pub(crate) struct ClientAt<'a>(pub &'a HeaderMap, pub Option<&'a Account>, pub &'a str);

impl Source for ClientAt<'_> {
    fn headers(&self) -> &HeaderMap {
        self.0
    }

    fn account(&self) -> Option<&Account> {
        self.1
    }

    fn path(&self) -> &str {
        self.2
    }
}

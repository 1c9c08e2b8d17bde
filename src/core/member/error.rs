//! Every error that a client can receive, in one table: etcd's exact message and gRPC code.
//!
//! Clients identify an error by its exact text, and decide by its code whether to retry. So neither may change. To
//! add an error, only a line in the table below is needed. This file does not depend on a gRPC library: a [`Code`]
//! is the number that gRPC sends.

/// gRPC's status codes, by their numbers on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(i32)]
pub enum Code {
    Canceled = 1,
    Unknown = 2,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    OutOfRange = 11,
    Unimplemented = 12,
    Unavailable = 14,
    DataLoss = 15,
    Unauthenticated = 16,
}

impl Code {
    /// The number on the wire.
    pub const fn number(self) -> i32 {
        self as i32
    }
}

/// The refusal of a promotion. It is not in the table, because [`EtcdError`] can gain no variant.
pub const LEADER_NEEDS_TOKEN: &str = "lockstep: the leader is an etcd, and cannot identify the user of a certificate \
    through another member; send the promotion to the leader, or log in with a password";

macro_rules! errors {
    ($($(#[$doc:meta])* $name:ident $code:ident $message:literal;)*) => {
        /// An error that is returned to a client. The member itself continues.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, thiserror::Error)]
        pub enum EtcdError {
            $($(#[$doc])* #[error($message)] $name,)*
        }

        impl EtcdError {
            /// All errors, in the order of the table.
            pub const ALL: &[EtcdError] = &[$(EtcdError::$name,)*];

            /// The text by which clients identify the error.
            pub const fn message(self) -> &'static str {
                match self { $(EtcdError::$name => $message,)* }
            }

            /// The gRPC code that is sent with the text.
            pub const fn code(self) -> Code {
                match self { $(EtcdError::$name => Code::$code,)* }
            }
        }
    };
}

errors! {
    // Requests on keys.
    EmptyKey InvalidArgument "etcdserver: key is not provided";
    KeyNotFound InvalidArgument "etcdserver: key not found";
    ValueProvided InvalidArgument "etcdserver: value is provided";
    LeaseProvided InvalidArgument "etcdserver: lease is provided";
    TooManyOps InvalidArgument "etcdserver: too many operations in txn request";
    DuplicateKey InvalidArgument "etcdserver: duplicate key given in txn request";
    InvalidClientApiVersion InvalidArgument "etcdserver: invalid client api version";
    InvalidSortOption InvalidArgument "etcdserver: invalid sort option";
    Compacted OutOfRange "etcdserver: mvcc: required revision has been compacted";
    FutureRev OutOfRange "etcdserver: mvcc: required revision is a future revision";
    NoSpace ResourceExhausted "etcdserver: mvcc: database space exceeded";
    /// The request was applied, but it exceeded the quota. In contrast, `NoSpace` means that the request was not
    /// applied.
    NoSpaceLeft ResourceExhausted "etcdserver: mvcc: database space exceeded";
    RangeStreamSort Unimplemented "RangeStream does not support custom sort orders";
    RangeStreamFilter Unimplemented "RangeStream does not support revision filters";

    // Leases.
    LeaseNotFound NotFound "etcdserver: requested lease not found";
    LeaseExists FailedPrecondition "etcdserver: lease already exists";
    LeaseTtlTooLarge OutOfRange "etcdserver: too large lease TTL";
    /// etcd's table of client errors lacks this error, so clients receive the text of the lessor's own error.
    NotPrimaryLessor Unknown "not a primary lessor";

    // Watches.
    WatchCanceled Canceled "etcdserver: watch canceled";
    EmptyWatcherRange Unknown "mvcc: watcher range is empty";
    DuplicateWatchId Unknown "mvcc: duplicate watch ID provided on the WatchStream";

    // Membership.
    MemberExists FailedPrecondition "etcdserver: member ID already exist";
    PeerUrlExists FailedPrecondition "etcdserver: Peer URLs already exists";
    /// etcd's server returns this error with the error type of its *client* library. gRPC does not know this type,
    /// and sends the code `Unknown`.
    MemberNotEnoughStarted Unknown "etcdserver: re-configuration failed due to not enough started members";
    MemberBadUrls InvalidArgument "etcdserver: given member URLs are invalid";
    MemberNotFound NotFound "etcdserver: member not found";
    MemberNotLearner FailedPrecondition "etcdserver: can only promote a learner member";
    LearnerNotReady FailedPrecondition "etcdserver: can only promote a learner member which is in sync with leader";
    TooManyLearners FailedPrecondition "etcdserver: too many learner members in cluster";
    ClusterIdMismatch FailedPrecondition "etcdserver: cluster ID mismatch";

    // Limits.
    RequestTooLarge InvalidArgument "etcdserver: request is too large";
    /// The code is `Unknown` for the same reason as for `MemberNotEnoughStarted`.
    TooManyRequests Unknown "etcdserver: too many requests";
    /// etcd has no audit log.
    AuditLogFails Unavailable "lockstep: this member refuses writes until it can write its --audit-log again";

    // Auth.
    RootUserNotExist FailedPrecondition "etcdserver: root user does not exist";
    RootRoleNotExist FailedPrecondition "etcdserver: root user does not have root role";
    UserAlreadyExists FailedPrecondition "etcdserver: user name already exists";
    UserEmpty InvalidArgument "etcdserver: user name is empty";
    UserNotFound FailedPrecondition "etcdserver: user name not found";
    RoleAlreadyExists FailedPrecondition "etcdserver: role name already exists";
    RoleNotFound FailedPrecondition "etcdserver: role name not found";
    RoleEmpty InvalidArgument "etcdserver: role name is empty";
    AuthFailed InvalidArgument "etcdserver: authentication failed, invalid user ID or password";
    /// etcd does not have this error, because it limits no logins.
    TooManyFailedLogins ResourceExhausted
        "etcdserver: too many failed logins from this address, try again in 10 seconds";
    PermissionNotGiven InvalidArgument "etcdserver: permission not given";
    PermissionDenied PermissionDenied "etcdserver: permission denied";
    RoleNotGranted FailedPrecondition "etcdserver: role is not granted to the user";
    PermissionNotGranted FailedPrecondition "etcdserver: permission is not granted to the role";
    AuthNotEnabled FailedPrecondition "etcdserver: authentication is not enabled";
    /// etcd's table of client errors lacks this error, so clients receive the text of the server's own error.
    PasswordNotWanted Unknown "auth: authentication failed, password was given for no password user";
    InvalidAuthToken Unauthenticated "etcdserver: invalid auth token";
    InvalidAuthMgmt InvalidArgument "etcdserver: invalid auth management";
    AuthOldRevision InvalidArgument "etcdserver: revision of auth store is old";

    // The member and its cluster.
    NoLeader Unavailable "etcdserver: no leader";
    NotLeader FailedPrecondition "etcdserver: not leader";
    LeaderChanged Unavailable "etcdserver: leader changed";
    NotCapable FailedPrecondition "etcdserver: not capable";
    Stopped Unavailable "etcdserver: server stopped";
    Timeout Unavailable "etcdserver: request timed out";
    TimeoutDueToLeaderFail Unavailable "etcdserver: request timed out, possibly due to previous leader failure";
    TimeoutDueToConnectionLost Unavailable "etcdserver: request timed out, possibly due to connection lost";
    TimeoutWaitAppliedIndex Unavailable
        "etcdserver: request timed out, waiting for the applied index took too long";
    Unhealthy Unavailable "etcdserver: unhealthy cluster";
    Corrupt DataLoss "etcdserver: corrupt cluster";
    /// etcd does not have this error, because an etcd exits when its disk cannot be read. A Lockstep member
    /// continues: the request is applied, and the client can read the data from another member.
    AnswerLost DataLoss "lockstep: the request was carried out, but its answer needs data that this member cannot read";
    NotSupportedForLearner FailedPrecondition "etcdserver: rpc not supported for learner";
    /// etcd's table of client errors lacks this error, so clients receive the text of the server's own error.
    TimeoutLeaderTransfer Unknown "etcdserver: request timed out, leader transfer took too long";
    BadLeaderTransferee FailedPrecondition "etcdserver: bad leader transferee";

    // Downgrades.
    WrongDowngradeVersionFormat InvalidArgument "etcdserver: wrong downgrade target version format";
    InvalidDowngradeTargetVersion InvalidArgument "etcdserver: invalid downgrade target version";
    ClusterVersionUnavailable FailedPrecondition "etcdserver: cluster version not found during downgrade";
    DowngradeInProcess FailedPrecondition "etcdserver: cluster has a downgrade job in progress";
    NoInflightDowngrade FailedPrecondition "etcdserver: no inflight downgrade job";
    UnknownMethod Unknown "etcdserver: unknown method";

    // Cancellation and deadline.
    RequestCanceled Canceled "etcdserver: request canceled";
    DeadlineExceeded DeadlineExceeded "etcdserver: context deadline exceeded";
}

impl EtcdError {
    /// The error with exactly this text. If several errors have this text, the first one in the table is returned.
    pub fn from_message(message: &str) -> Option<EtcdError> {
        EtcdError::ALL.iter().copied().find(|e| e.message() == message)
    }
}

#[cfg(feature = "grpc")]
impl From<EtcdError> for lockstep_proto::Status {
    fn from(error: EtcdError) -> lockstep_proto::Status {
        lockstep_proto::Status::new(error.code().number().into(), error.message())
    }
}

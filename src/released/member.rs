//! One member as synchronous state machines: consensus, apply, watches and leases. [`boot`] builds them from a disk.
//! See also [`lockstep_core::member`].

/// The apply machine: applies committed entries to the replicated store, and answers the requests in the entries.
pub mod apply {
    pub use lockstep_core::member::apply::{
        Applier, Change, Deferred, Effect, Input, Operations, Portions, Reply, Response, Timing, Unsupported, check,
    };

    /// Checks requests against the raised alarms and the quota, like etcd's quota applier, capped applier and corrupt
    /// applier.
    pub mod alarm {
        #[doc(hidden)]
        pub use crate::released::wrappers::has_room;
        pub use lockstep_core::member::apply::alarm::fits_quota;
    }

    /// `Command`: the request in a log entry.
    pub mod command {
        pub use lockstep_core::member::apply::command::Command;
    }

    /// etcd's `Put` and `DeleteRange` on any `Write` transaction, alone and as part of a txn.
    pub mod kv {
        pub use lockstep_core::member::apply::kv::{KvError, delete_range, needs_previous, put};
    }

    /// Implements etcd's `Range` on any `Read`er: reads keys from the store, then filters, sorts and truncates them.
    pub mod range {
        pub use lockstep_core::member::apply::range::{
            Selection, each_selected, has_revision_filter, is_default_order, is_in_store_order, is_sorted_by_value,
            range, rows_wanted, select, short, with_selected,
        };
    }

    /// The keys that a request may read or change, for what decides before it is proposed.
    pub mod touched {
        pub use lockstep_core::member::apply::touched::Touch;
    }

    /// Implements etcd's `Txn` on any `Write` transaction: evaluates all compares, checks the operations, and only then
    /// writes.
    pub mod txn {
        pub use lockstep_core::member::apply::txn::{
            check_readable, depends_on_rows, is_readonly, is_serializable, txn, txn_readonly, txn_readonly_counted,
        };
    }

    /// The keys of the v2 API in the apply machine: log entries change them, and clients of this member read and watch
    /// them.
    pub mod v2 {
        pub use lockstep_core::member::apply::v2::{News, Question, entries_of, is_of_the_tree, store_of};
    }
}

#[doc(hidden)]
pub mod archive {
    pub use lockstep_core::member::archive::{Archiver, Done, Facts, Job, Lane, Log, LogError, News, Settings, State};

    pub mod catalog {
        pub use lockstep_core::member::archive::catalog::{
            Contents, PAGE, Plan, Refusal, Stretch, Tail, Target, choose, for_each, log_names, snapshots, tail,
            timelines,
        };
    }

    pub mod format {
        pub use lockstep_core::member::archive::format::{
            End, FORMAT, Header, Kind, Segment, Snapshot, TIMELINES, Timeline, Witness, log_folder, log_name,
            parse_log_name, parse_timeline_name, part_name, parts_bound, parts_folder, snapshots_folder,
            timeline_folder, timeline_name,
        };
    }

    pub mod replay {
        pub use lockstep_core::member::archive::replay::{Base, Chain, Machine, apply, encrypted};
    }

    pub mod retention {
        pub use lockstep_core::member::archive::retention::{Expired, delete, expired, remove, visit};
    }
}

/// Users, roles and permissions.
pub mod auth {
    pub use lockstep_core::member::auth::{Auth, Change, Denied, Identity, ROOT, WatchedKeys};

    /// Sorts like Go's `sort.Sort`, which leaves equal items in an order that depends on its steps.
    pub mod go_sort {
        pub use lockstep_core::member::auth::go_sort::sort;
    }
}

/// Boots a member from its disk, with the same steps in production and in the simulator.
pub mod boot {
    #[doc(hidden)]
    pub use lockstep_core::member::boot::check_log_continues as reaches;
    pub use lockstep_core::member::boot::{
        Booted, Config, Error, PREPARED_DIR, RESTORING_DIR, RaftConfig, SNAP_DIR, STORE_PATH, WAL_DIR, boot,
        check_log_continues, restored_at,
    };
}

#[doc(hidden)]
pub mod bump {
    pub use lockstep_core::member::bump::{MOST_AMOUNT, raise_revision};
}

/// Validates client requests on keys before they are proposed or answered: fields, sizes and duplicate keys.
pub mod check {
    pub use lockstep_core::member::check::{
        MAX_TXN_DEPTH, delete_range, nested_txn, proposal_size, put, range, range_stream, txn,
    };
}

/// The driver of a member: four stages that decide in which order things happen, and when they become durable or
/// visible.
pub mod driver {
    pub use lockstep_core::member::driver::{
        ApplyStage, BackendStage, Confirmed, ConsensusStage, Done, HashJob, Job, LogStage, NeverFull, Notice, Output,
        Received, Refused, Snapshots, Space, Stages, ToApply, ToBackend, ToConsensus, ToLog, Turn, WaitingReads,
        commit,
    };

    /// Decides whether a member takes a client's write.
    pub mod admission {
        pub use lockstep_core::member::driver::admission::check;
    }
}

/// Every error that a client can receive, in one table: etcd's exact message and gRPC code.
pub mod error {
    pub use lockstep_core::member::error::{Code, EtcdError};
}

#[doc(hidden)]
pub mod fair {
    pub use lockstep_core::member::fair::{Flow, Gate, Passed, Proposals, SMALL_BYTES, SWEEP_KEYS, Ticket};

    pub mod cost {
        pub use lockstep_core::member::fair::cost::{REQUEST, of_ranges, of_reads, of_write};
    }
}

#[doc(hidden)]
pub mod jobs {
    pub use lockstep_core::member::jobs::{alarm_request, compaction_request};

    pub mod compactor {
        pub use lockstep_core::member::jobs::compactor::{Compactor, REVISION_INTERVAL_MS};
    }

    pub mod corruption {
        pub use lockstep_core::member::jobs::corruption::{
            Answers, CompactionCheck, Comparison, Findings, Hashed, Input, Mismatch, PeriodicCheck, Question, Rule,
            Step, Verdict, alarm, compare, is_comparable,
        };
    }

    pub mod defrag {
        pub use lockstep_core::member::jobs::defrag::{AutoDefrag, INTERVAL_MS};
    }

    pub mod hashes {
        pub use lockstep_core::member::jobs::hashes::CompactionHashes;
    }

    pub mod quota {
        pub use lockstep_core::member::jobs::quota::{Effect, INTERVAL_MS, Quota, Usage, WARN_PERCENT};
    }

    pub mod scrub {
        pub use lockstep_core::member::jobs::scrub::{FIRST_PAUSE_MS, Scrub, Step};
    }

    pub mod v2_expiry {
        pub use lockstep_core::member::jobs::v2_expiry::Expiry;
    }
}

/// Leases: a table that is replicated to every member, and expiry times that only the leader tracks.
pub mod lease {
    pub use lockstep_core::member::lease::{
        Change, Counts, Effect, Keeper, MAX_TTL_S, Renewal, Settings, Table, TimeToLive, min_ttl_s,
    };

    #[doc(hidden)]
    pub mod route {
        pub use lockstep_core::member::lease::route::{Input, Route, Step};
    }

    #[doc(hidden)]
    pub mod serve {
        pub use lockstep_core::member::lease::serve::{Renewals, Unable, time_to_live};
    }
}

/// The members of the cluster, as the store of every member records them.
pub mod membership {
    pub use lockstep_core::member::membership::{ChangeContext, DEFAULT_MAX_LEARNERS, Member, Membership, with_member};

    /// Tracks which log entries the members of a cluster can apply, so that a new release can introduce entries that
    /// the previous release does not know.
    pub mod generation {
        pub use lockstep_core::member::membership::generation::publication;
        pub use lockstep_core::released::Generation;
    }

    /// Keeps a member with an empty data directory out of raft until it is known that the member is new to the cluster.
    pub mod guard {
        pub use lockstep_core::member::membership::guard::{
            ASK_TIMEOUT_MS, Answer, Effect, Finding, ForeignCluster, Guard, Input, Local, judge, took_part,
        };
    }

    /// Computes member ids and cluster ids as etcd does, and the ids of requests.
    pub mod ids {
        #[doc(hidden)]
        pub use lockstep_core::member::membership::ids::first_request_id as first_request;
        pub use lockstep_core::member::membership::ids::{
            LANES, added_member_id, cluster_id, first_request_id, lane_of, lease_id, member_id, request_id,
        };
    }

    /// The checks before a membership change or a leadership transfer goes to consensus.
    pub mod reconfigure {
        pub use lockstep_core::member::membership::reconfigure::{
            Change, Checks, Promotion, Readiness, Refusal, newcomer,
        };
    }

    /// The cluster version, and the rules by which the leader changes it.
    pub mod version {
        pub use lockstep_core::member::membership::version::{Decision, Downgrade, Report, Version};
    }
}

#[doc(hidden)]
pub mod moments {
    pub use lockstep_core::member::moments::{Moment, Moments};
}

/// A random number for each start of a member, which keeps the ids of this process apart from those of all others.
pub mod nonce {
    pub use lockstep_core::member::nonce::Nonce;
}

#[doc(hidden)]
pub mod ops {
    pub use lockstep_core::member::ops::{created_at, first_pair, op, revision_of};
}

#[doc(hidden)]
pub mod queue {
    pub use lockstep_core::member::queue::{
        Contender, Effects, Goal, Input, NOT_LEADER, Place, Request, SESSION_EXPIRED, Won, create_revision, is_queued,
        leave, oldest, prefix_of, proclaim,
    };
}

/// Consensus: the only folder that uses the raft crate.
pub mod raft {
    pub use lockstep_core::member::raft::{
        Config, Consensus, Effect, Fetch, Input, Lag, Persist, Proposal, ReadRequest, Reason, Recovered, Role,
        SnapshotMeta, Stamp, Standing, Status, Yielded,
    };
}

/// Snapshots between members: the leader exports a view of its store as an etcd database, and the follower imports the
/// database as its own store.
pub mod snapshot {
    pub use lockstep_core::member::snapshot::{
        Error, discard, install, is_unfinished, path, put_in_place, receive, receive_with, v2_store, write, write_store,
    };
}

#[doc(hidden)]
pub mod tenants {
    pub use lockstep_core::member::tenants::{Access, Exceeded, Pace, Reserved, Tenant, Tenants, Watch};
}

/// The keys of the v2 API: a tree that is replicated like the v3 store.
pub mod v2 {
    pub use lockstep_core::member::v2::{
        Action, Answer, Code, Content, Counts, Error, Event, FIRST_INDEX, Found, Image, KEYS, Node, Nodes, Notice,
        Rows, State, Tally, Watch, Watching, expiry_request, ttl_s,
    };

    /// Converts the tree from and to that of an etcd, as `crate::interop::v2_store` has it.
    pub mod etcd {
        pub use lockstep_core::member::v2::etcd::{read, write};
    }

    /// Paths of the tree: `/`, or names that each follow a slash.
    pub mod path {
        pub use lockstep_core::member::v2::path::{
            clean, clean_with_slash, hides, is_hidden, is_within, push, split, steps,
        };
    }
}

/// Watching keys: decides which watcher receives which of the changes that the apply machine publishes.
pub mod watch {
    pub use lockstep_core::member::watch::{
        Effect, Events, Input, Options, Response, StreamId, Totals, Watchers, What,
    };
}

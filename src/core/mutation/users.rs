//! Bugs in the checks of users and their rights.

rows! {
    /// Members propose the compactions and alarms of any client, without a check of its user. No fault is needed: a
    /// user without the role `root` compacts.
    CallsUnchecked "calls-unchecked" {
        about: "some calls do not check who sends them",
        source: "etcd CVE-2026-33413",
        checkers: &["rights"],
        trigger: &[],
        knobs: USERS,
    }

    /// Requests in a txn that is itself in a txn are not checked. No fault is needed.
    NestedTxnUnchecked "nested-txn-unchecked" {
        about: "requests in nested txns are not checked",
        source: "etcd CVE-2026-33343",
        checkers: &["rights"],
        trigger: &[],
        knobs: USERS,
    }

    /// A put in a txn needs only the right to write its key, although it returns the previous value. No fault is
    /// needed.
    TxnPutHalfChecked "txn-put-half-checked" {
        about: "a put in a txn returns a value that its user may not read",
        source: "etcd CVE-2026-44283",
        checkers: &["rights"],
        trigger: &[],
        knobs: USERS,
    }

    /// The range end that means "all further keys" is removed before the check, so that only the first key is checked.
    /// No fault is needed.
    WatchEndRewritten "watch-end-rewritten" {
        about: "a right to one key is enough to watch all keys behind it",
        source: "etcd CVE-2026-73499",
        checkers: &["rights"],
        trigger: &[],
        knobs: USERS,
    }

    /// Everybody may list the keys of a lease. No fault is needed.
    LeaseKeysUnchecked "lease-keys-unchecked" {
        about: "the keys of a lease are shown to users who may not read them",
        source: "etcd CVE-2023-32082",
        checkers: &["rights"],
        trigger: &[],
        knobs: USERS,
    }

    /// A member keeps a user's tokens although its snapshot has another password. No fault is needed: the members that
    /// stay out in the liveness phase get snapshots.
    LoginOutlivesSnapshot "login-outlives-snapshot" {
        about: "a token survives a change of the password that arrives in a snapshot",
        source: "tokens are kept in memory, beside the store",
        checkers: &["model"],
        trigger: &[],
        knobs: [("api", 50), ("users", 1), ("log_slack_entries", 0), ("log_catch_up_entries", 0)],
    }
}

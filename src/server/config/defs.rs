//! The table of all flags: those of etcd 3.4 to 3.7, and Lockstep's own. Each row has a flag's name, kind, default,
//! status and help text. The status says whether the flag works in this server.
//!
//! Sections and rows are in the order in which `--help` prints them. The defaults are those of etcd 3.7. To
//! implement a flag, change its row here and read the flag in `mod.rs`. Then run `make docs`.

use super::flags::FlagDef;
use super::flags::Kind::{self, *};
use super::flags::Status::{self, *};

/// A heading of `--help` and the flags under it.
pub struct Section {
    pub title: &'static str,
    pub flags: &'static [FlagDef],
}

/// Finds the definition of a flag by its present name or by a former one.
pub fn find(name: &str) -> Option<FlagDef> {
    all().find(|def| def.name == name)
}

/// The names that a flag had while it was experimental.
pub(crate) fn former_names(name: &str) -> impl Iterator<Item = &'static str> {
    EXPERIMENTAL.iter().filter(move |(_, target)| *target == name).map(|(former, _)| *former)
}

/// The present name of a flag, found by the name that it had while it was experimental.
pub(crate) fn present_name(name: &str) -> Option<&'static str> {
    EXPERIMENTAL.iter().find(|(former, _)| *former == name).map(|(_, now)| *now)
}

/// etcd's deprecation warning for a flag that etcd still accepts. The warning is logged whatever the flag's value
/// is.
pub(crate) fn deprecation(name: &str) -> Option<&'static str> {
    DEPRECATED.iter().find(|(flag, _)| *flag == name).map(|(_, warning)| *warning)
}

/// Whether etcd 3.7 has removed the flag, and the flag does not work in this server. Its environment variable is
/// then reported as unrecognized.
pub(crate) fn is_forgotten(def: &FlagDef) -> bool {
    is_removed(def.name) && def.status != Works
}

/// Whether etcd 3.7 has removed the flag. It ignores the variable and the key of such a flag, whatever their value is.
pub(super) fn is_removed(name: &str) -> bool {
    ["experimental-", "proxy"].iter().any(|start| name.starts_with(start)) || REMOVED.contains(&name)
}

/// Whether etcd lacks the flag.
pub(super) fn is_own(def: &FlagDef) -> bool {
    def.help.starts_with("Lockstep only")
        || ["client-cert-allowed-cn", "force-new-cluster-bump-amount", "initial-corrupt-check"].contains(&def.name)
}

/// The flags that etcd lacks, in the order of the table.
pub fn own() -> impl Iterator<Item = FlagDef> {
    all().filter(is_own)
}

/// Whether etcd has never had the flag, and leaves its variable to the scripts of its users. A misspelled
/// refusal of the conversion must not be ignored.
pub(super) fn may_be_of_a_script(def: &FlagDef) -> bool {
    def.help.starts_with("Lockstep only") && def.name != "adopt-etcd-data"
}

/// Whether the flag's value stays out of the log.
pub(super) fn is_secret(name: &str) -> bool {
    name.ends_with("password") || ["discovery-user", "archive-recipient"].contains(&name)
}

/// Whether etcd 3.7 starts with any value of this key of a configuration file. The lists of revoked certificates are
/// ignored there, too, but to start without them would admit their owners.
pub(super) fn is_unchecked_key(name: &str) -> bool {
    is_removed(name)
        || ["discovery-fallback", "raft-read-timeout", "raft-write-timeout", "v2-deprecation"].contains(&name)
}

/// All flags, sorted by name. etcd reads their environment variables in this order.
pub fn by_name() -> Vec<FlagDef> {
    let mut defs: Vec<FlagDef> = all().collect();
    defs.sort_by_key(|def| def.name);
    defs
}

fn all() -> impl Iterator<Item = FlagDef> {
    let experimental = EXPERIMENTAL.iter().filter_map(|(name, target)| {
        let def = SECTIONS.iter().flat_map(|s| s.flags).find(|def| def.name == *target)?;
        Some(FlagDef { name, ..*def })
    });
    let ignored = IGNORED.iter().map(|name| flag(name, Ignored, "", SafeNoOp, ""));
    SECTIONS.iter().flat_map(|s| s.flags).copied().chain(experimental).chain(ignored)
}

const fn flag(name: &'static str, kind: Kind, default: &'static str, status: Status, help: &'static str) -> FlagDef {
    FlagDef { name, kind, default, status, help }
}

#[rustfmt::skip]
pub const SECTIONS: &[Section] = &[
    Section { title: "Member", flags: &[
        flag("name", Text, "default", Works, "Human-readable name for this member."),
        flag("data-dir", Text, "", Works, "Path to the data directory (default '${name}.etcd')."),
        flag("wal-dir", Text, "", Works, "Path to a separate directory for the write-ahead log. One process at a time can use it. By default, the log is in the data directory."),
        flag("snapshot-count", Uint, "10000", Works, "Log entries to keep although the store already contains them; at most 100,000 and 128 MiB."),
        flag("snapshot-catchup-entries", Uint, "5000", Works, "Further entries to keep for slow followers that respond; at most 100,000, and 256 MiB in total. A follower that needs older ones gets a snapshot."),
        flag("heartbeat-interval", Uint, "100", Works, "Milliseconds between heartbeats of the leader."),
        flag("election-timeout", Uint, "1000", Works, "Milliseconds without a leader after which a member starts an election. At least five heartbeats."),
        flag("initial-election-tick-advance", Bool, "true", Works, "Shorten the wait for the first election after a start, once a quorum is connected."),
        flag("listen-peer-urls", Urls, "http://localhost:2380", Works, "URLs to listen on for the other members, comma-separated."),
        flag("listen-client-urls", Urls, "http://localhost:2379", Works, "URLs to listen on for clients, comma-separated."),
        flag("listen-client-http-urls", Urls, "", Works, "URLs that serve /metrics, /health and the JSON gateway instead of --listen-client-urls. They serve no gRPC."),
        flag("max-snapshots", Uint, "5", SafeNoOp, "Snapshot files to keep (0: all)."),
        flag("max-wals", Uint, "5", SafeNoOp, "Log files to keep (0: all). Here, --snapshot-count limits the log."),
        flag("quota-backend-bytes", Int, "0", Works, "Bytes of live data that raise the NOSPACE alarm (0: 2 GiB; negative: no quota)."),
        flag("quota-auto-heal", Bool, "false", Works, "Lockstep only: compact the oldest history when the quota is nearly used up, and clear the alarm NOSPACE automatically."),
        flag("auto-defrag", Bool, "false", Works, "Lockstep only: return the unused space of the store automatically, one member at a time. On under the name etcd."),
        flag("adopt-etcd-data", Bool, "false", Works, "Lockstep only: convert a data directory of etcd in place, and go on as the same member. On under the name etcd."),
        flag("backend-bbolt-freelist-type", Text, "map", SafeNoOp, "Type of bbolt's freelist; this store does not use bbolt."),
        flag("backend-batch-interval", Duration, "0s", Works, "Maximum time before the store commits a batch (0: 100ms). At least 1ms. Writes are in the log before that."),
        flag("backend-batch-limit", Int, "0", Works, "Maximum number of operations before the store commits a batch (0: 2500; in etcd 10000)."),
        flag("max-txn-ops", Uint, "128", Works, "Maximum number of operations in a transaction."),
        flag("max-txn-compared-keys", Uint, "100000", Works, "Lockstep only: maximum number of keys whose value or lease a transaction compares or keeps (0: no limit)."),
        flag("max-txn-compared-bytes", Uint, "67108864", Works, "Lockstep only: maximum size of the values that a transaction compares or keeps (0: no limit)."),
        flag("max-txn-range-keys", Uint, "8000000", Works, "Lockstep only: maximum number of keys that the ranges of a transaction scan, beyond twice those in the store (0: no limit)."),
        flag("max-request-bytes", Uint, "1572864", Works, "Maximum size of a client request in bytes. At most 64 MiB less 64 KiB."),
        flag("max-concurrent-streams", Uint32, "4294967295", Works, "Maximum number of concurrent streams of a client connection. The default means 20,000."),
        flag("grpc-keepalive-min-time", Duration, "5s", Works, "Minimum interval between the pings of a client. As in etcd, it does not apply to TLS connections on a port that also serves HTTP, or to ports without gRPC."),
        flag("grpc-keepalive-interval", Duration, "2h", Works, "Idle time after which the server pings a client (0: 2h)."),
        flag("grpc-keepalive-timeout", Duration, "20s", Works, "Time to wait for the answer to a ping before closing the connection (0: 20s)."),
        flag("socket-reuse-port", Bool, "false", Works, "Set SO_REUSEPORT on listeners."),
        flag("socket-reuse-address", Bool, "false", Works, "Set SO_REUSEADDR on listeners. Always on, as in Go programs."),
        flag("raft-read-timeout", Duration, "5s", Works, "Time without data after which a connection from another member is closed (at least 5s)."),
        flag("raft-write-timeout", Duration, "5s", Works, "Time after which a connection is closed if the other member accepts no data (at least 5s)."),
        flag("memory-mlock", Bool, "false", Works, "Lock the process in memory, so that the store is never swapped out. The start fails without unlimited locked memory (LimitMEMLOCK=infinity)."),
        flag("enable-grpc-gateway", Bool, "true", Works, "Serve the JSON gateway."),
        flag("feature-gates", Gates, "", Works, "Features to enable or disable, as comma-separated 'Name=true|false' pairs:"),
        flag("config-file", Text, "", Works, "Path to a YAML configuration file, which replaces etcd's flags and environment variables."),
        flag("version", Bool, "false", Works, "Print the version and exit."),
    ] },
    Section { title: "Clustering", flags: &[
        flag("initial-advertise-peer-urls", Urls, "http://localhost:2380", Works, "URLs at which the other members reach this one."),
        flag("initial-cluster", Text, "default=http://localhost:2380", Works, "The members of a new cluster, as 'name=url' pairs."),
        flag("initial-cluster-state", OneOf(&["new", "existing"]), "new", Works, "'new' for a new cluster, 'existing' to join one."),
        flag("initial-cluster-token", Text, "etcd-cluster", Works, "Token that distinguishes clusters bootstrapped with the same URLs."),
        flag("advertise-client-urls", Urls, "http://localhost:2379", Works, "URLs at which clients reach this member. Required with --listen-client-urls."),
        flag("discovery", Text, "", Works, "v2 discovery: URL at which the members of a new cluster register."),
        flag("discovery-token", Text, "", Works, "v3 discovery: the cluster's token. It replaces --initial-cluster-token."),
        flag("discovery-endpoints", List, "", Works, "v3 discovery: endpoints of the discovery cluster."),
        flag("discovery-dial-timeout", Duration, "2s", Works, "v3 discovery: time to connect."),
        flag("discovery-request-timeout", Duration, "5s", Works, "v3 discovery: time for a request."),
        flag("discovery-keepalive-time", Duration, "2s", Works, "v3 discovery: time between pings. Less than 10s counts as 10s."),
        flag("discovery-keepalive-timeout", Duration, "6s", Works, "v3 discovery: time to wait for the answer to a ping."),
        flag("discovery-insecure-transport", Bool, "true", Works, "v3 discovery: use no TLS for endpoints without a scheme, unless a certificate flag is set."),
        flag("discovery-insecure-skip-tls-verify", Bool, "false", Works, "v3 discovery: do not verify the server's certificate."),
        flag("discovery-cert", Text, "", Works, "v3 discovery: client certificate."),
        flag("discovery-key", Text, "", Works, "v3 discovery: client key."),
        flag("discovery-cacert", Text, "", Works, "v3 discovery: certificate authorities to trust."),
        flag("discovery-user", Text, "", Works, "v3 discovery: 'name[:password]'."),
        flag("discovery-password", Text, "", Works, "v3 discovery: password."),
        flag("discovery-fallback", OneOf(&["exit", "proxy"]), "exit", Works, "What to do when the cluster is full: 'exit', or with --discovery also 'proxy', which is then the default."),
        flag("discovery-proxy", Text, "", Works, "v2 discovery: HTTP proxy on the way to the service."),
        flag("discovery-srv", Text, "", Works, "Domain whose SRV records name the members."),
        flag("discovery-srv-name", Text, "", Works, "Suffix of the SRV service name."),
        flag("strict-reconfig-check", Bool, "true", Works, "Refuse membership changes that would lose quorum."),
        flag("pre-vote", Bool, "true", Works, "Hold a pre-vote before an election, so that a member that rejoins does not disrupt the leader. A member with a new data directory always does."),
        flag("early-election", Bool, "true", Works, "Lockstep only: elect a new leader as soon as a majority finds the old one gone, without a random wait. Needs --pre-vote."),
        flag("propose-again", Bool, "true", Works, "Lockstep only: propose a write again once it is certain that a failure has lost it."),
        flag("peer-relay", Bool, "true", Works, "Lockstep only: reach a peer through a third member while the direct link is dead, and relay for others."),
        flag("auto-repair", Bool, "true", Works, "Lockstep only: fetch damaged rows, or a whole store, from a peer, and give them to peers."),
        flag("auto-rejoin", Bool, "false", Works, "Lockstep only: a member with a damaged log or an empty directory has itself replaced, or added; and peers may ask this member for that."),
        flag("rejoin-incarnation", Text, "", Works, "Lockstep only: with --auto-rejoin, a removed member puts its files aside and is added again once this text has changed, such as its pod's UID."),
        flag("replica-peer-urls", Urls, "", Works, "Lockstep only: with --auto-rejoin, an empty member bootstraps no cluster while a replica with data answers at one of these URLs. It waits a minute for a silent one."),
        flag("stop-keeps-quorum", Bool, "false", Works, "Lockstep only: after SIGTERM or SIGINT, the member serves until the others have a quorum without it, or all of them stop. A second signal ends the wait."),
        flag("bootstrap-beside-archive", Bool, "false", Works, "Lockstep only: start an empty cluster although its archive has data, or does not answer. Otherwise members exit, or with --auto-rejoin wait for a restore."),
        flag("max-learners", Int, "1", Works, "Maximum number of learners in the cluster, without its replicas. Set the same value on all members."),
        flag("auto-promote-learners", Bool, "false", Works, "Lockstep only: the leader promotes a running learner once it has 90 % of the leader's log; checked every second."),
        flag("replica", Bool, "false", Works, "Lockstep only: this learner serves all requests, and is never promoted automatically. Add it with `member add --replica`, or by --auto-rejoin. Implies --initial-cluster-state=existing."),
        flag("leader-priority", Uint, "0", Works, "Lockstep only: the leadership moves to a voter with a higher priority, once that voter has kept up for five election timeouts."),
        flag("auto-compaction-retention", Text, "0", Works, "History to keep: a duration (a plain number means hours) or a number of revisions (0: keep all)."),
        flag("auto-compaction-mode", Text, "periodic", Works, "How to read --auto-compaction-retention: 'periodic' (duration) or 'revision'."),
        flag("downgrade-check-time", Duration, "5s", Works, "Time between the leader's checks whether all members run the target version, which ends a downgrade (0: never)."),
        flag("v2-deprecation", SomeOf(&["not-yet", "write-only", "write-only-skip-check", "write-only-drop-data", "gone"]), "write-only", SafeNoOp, "Stage of the removal of the v2 store; Lockstep has none."),
        flag("enable-v2", Bool, "false", Works, "Serve etcd's v2 API."),
        flag("next-cluster-version-compatible", Bool, "false", SafeNoOp, "etcd 3.4: let a 3.5 cluster read this member's data."),
    ] },
    Section { title: "Security", flags: &[
        flag("cert-file", Text, "", Works, "Certificate of the client port, followed by those of intermediate CAs."),
        flag("key-file", Text, "", Works, "Key of the client port."),
        flag("client-cert-file", Text, "", SafeNoOp, "Certificate this server presents when it connects to its own client port; it never does."),
        flag("client-key-file", Text, "", SafeNoOp, "Key for --client-cert-file."),
        flag("client-cert-auth", Bool, "false", Works, "Require client certificates. Needs --trusted-ca-file."),
        flag("client-crl-file", Text, "", Works, "Revoked client certificates, by their serial numbers."),
        flag("client-cert-allowed-cn", List, "", Works, "Common names a client certificate may carry, instead of host names. In etcd, only a key of the configuration file."),
        flag("client-cert-allowed-hostname", List, "", Works, "Host names, IP addresses or URIs, one of which a client certificate must contain."),
        flag("trusted-ca-file", Text, "", Works, "Certificate authorities trusted on the client port. With this file, every client needs a certificate."),
        flag("auto-tls", Bool, "false", Works, "Generate self-signed certificates for the client port. They are kept in the data directory's fixtures/. Every client is accepted, so flags that restrict clients are refused."),
        flag("peer-cert-file", Text, "", Works, "Certificate of the peer port, followed by those of intermediate CAs."),
        flag("peer-key-file", Text, "", Works, "Key of the peer port."),
        flag("peer-client-cert-file", Text, "", Works, "Certificate this server presents to other members. By default, that of --peer-cert-file."),
        flag("peer-client-key-file", Text, "", Works, "Key for --peer-client-cert-file."),
        flag("peer-client-cert-auth", Bool, "false", Works, "Require certificates of other members. Needs --peer-trusted-ca-file."),
        flag("peer-trusted-ca-file", Text, "", Works, "Certificate authorities trusted on the peer port. With this file, every peer needs a certificate."),
        flag("peer-cert-allowed-cn", List, "", Works, "Common names a member's certificate may carry, instead of host names."),
        flag("peer-cert-allowed-hostname", List, "", Works, "Host names, IP addresses or URIs, one of which a member's certificate must contain."),
        flag("peer-auto-tls", Bool, "false", Works, "Generate self-signed certificates for the peer port. Every peer is accepted, so flags that restrict peers are refused."),
        flag("peer-crl-file", Text, "", Works, "Revoked certificates of members."),
        flag("peer-skip-client-san-verification", Bool, "false", Works, "Accept a member's certificate even from an address that it does not name."),
        flag("self-signed-cert-validity", Uint, "1", Works, "Validity of self-signed certificates in years."),
        flag("cipher-suites", List, "", Works, "Cipher suites of TLS 1.2 to offer, by their names in Go."),
        flag("tls-min-version", Text, "TLS1.2", Works, "Minimum TLS version: 'TLS1.2' or 'TLS1.3'."),
        flag("tls-max-version", Text, "", Works, "Maximum TLS version: 'TLS1.2' or 'TLS1.3'. By default, the newest."),
        flag("cors", Origins, "", Works, "Origins of the web pages that may use the HTTP APIs, comma-separated, or * for all. Other pages are refused."),
        flag("host-whitelist", List, "*", Works, "Accepted host names of HTTP requests without TLS, comma-separated. Does not apply to gRPC, or to the metrics and peer ports."),
    ] },
    Section { title: "Auth", flags: &[
        flag("auth-token", Text, "simple", Works, "Kind of the users' tokens: 'simple', or 'jwt' with its options. All members need the same value."),
        flag("root-password-file", Text, "", Works, "Lockstep only: if authentication is off, add the user root with this password and enable it before serving clients. Has no variable under the name etcd."),
        flag("bcrypt-cost", Uint, "10", Works, "bcrypt cost of password hashes (4 to 31). Each step doubles the time of a login."),
        flag("auth-token-ttl", Uint, "300", Works, "Seconds without requests after which a simple token expires (0: 300)."),
    ] },
    Section { title: "Profiling and monitoring", flags: &[
        flag("enable-pprof", Bool, "false", Works, "Serve CPU profiles under /debug/pprof/."),
        flag("metrics", Text, "basic", Works, "'basic', or 'extensive' for histograms of every gRPC method."),
        flag("listen-metrics-urls", Urls, "", Works, "Additional URLs that serve metrics and health."),
        flag("enable-status-page", Bool, "true", Works, "Lockstep only: serve the status page under /status."),
        flag("enable-distributed-tracing", Bool, "false", Works, "Send traces of requests to an OpenTelemetry collector."),
        flag("distributed-tracing-address", Text, "localhost:4317", Works, "host:port of the collector, which takes OTLP over gRPC without TLS."),
        flag("distributed-tracing-service-name", Text, "etcd", Works, "service.name in the traces, the same for all members."),
        flag("distributed-tracing-instance-id", Text, "", Works, "service.instance.id in the traces, different for each member."),
        flag("distributed-tracing-sampling-rate", Int, "0", Works, "Requests of a million to trace, if their clients do not decide (0: none)."),
        flag("warning-apply-duration", Duration, "100ms", Works, "Warn when applying an entry, or a read, takes longer than this."),
        flag("warning-unary-request-duration", Duration, "300ms", Works, "Warn when a request takes longer than this."),
    ] },
    Section { title: "Logging", flags: &[
        flag("logger", Text, "zap", Works, "Logger; the only one is 'zap', etcd's structured logger."),
        flag("log-outputs", List, "default", Works, "'stderr', 'stdout', 'systemd/journal' or files, comma-separated; 'default' is stderr. Files may be file:// URLs."),
        flag("log-level", Text, "info", Works, "debug, info, warn or warning, error, panic or fatal, in any letter case."),
        flag("log-format", Text, "json", Works, "json or console."),
        flag("enable-log-rotation", Bool, "false", Works, "Rotate the log file. --log-outputs must name one file."),
        flag("log-rotation-config-json", Text, "{\"maxsize\": 100, \"maxage\": 0, \"maxbackups\": 0, \"localtime\": false, \"compress\": false}", Works, "Settings of the log rotation: MiB of a file, days and number of old files to keep (0: all), local time in their names, and compression."),
        flag("audit-log", Text, "", Works, "Lockstep only: file that gets a line of JSON for each write, each change of users or members, and each denied request."),
        flag("audit-log-prefixes", List, "", Works, "Lockstep only: audit only the writes of keys with these prefixes."),
        flag("audit-log-exclude-prefixes", List, "", Works, "Lockstep only: do not audit the writes of keys with these prefixes."),
        flag("audit-log-on-failure", Text, "count", Works, "Lockstep only: while the audit log cannot be written, 'count' the lost lines or 'refuse' writes."),
        flag("audit-log-rotation-config-json", Text, "{\"maxsize\": 100, \"maxbackups\": 10}", Works, "Lockstep only: as --log-rotation-config-json, for the audit log."),
        flag("debug", Bool, "false", Removed("use --log-level=debug"), "etcd 3.4's --log-level=debug."),
        flag("log-package-levels", Text, "", Removed("use --log-level"), "etcd 3.4's log levels by package."),
    ] },
    Section { title: "Store and checks", flags: &[
        flag("backup-dir", Text, "", Works, "Lockstep only: directory for scheduled backups, which the leader takes (unset: no backups)."),
        flag("backup-interval", Duration, "24h0m0s", Works, "Lockstep only: time between backups, at least 1s."),
        flag("backup-retention", Duration, "720h0m0s", Works, "Lockstep only: age at which a backup is deleted, once a newer one is verified (0: never)."),
        flag("archive-url", Text, "", Works, "Lockstep only: continuous backup to s3://BUCKET/PREFIX, gs://…, az://… or file:///DIRECTORY."),
        flag("archive-interval", Duration, "500ms", Works, "Lockstep only: least time between two uploads of the log. Writes of this time can be lost with all members. At least 10ms."),
        flag("archive-snapshot-interval", Duration, "6h0m0s", Works, "Lockstep only: time between snapshots in the archive. At least 1s."),
        flag("archive-verify-interval", Duration, "1h0m0s", Works, "Lockstep only: how often the leader reads the newest snapshot and its log back from the archive. At least 1s."),
        flag("archive-retention", Duration, "168h0m0s", Works, "Lockstep only: how far back every moment stays restorable (0: for ever)."),
        flag("archive-recipient", List, "", Works, "Lockstep only: up to 16 public keys of age for which the archive is encrypted. May be repeated."),
        flag("archive-instance-credentials", Bool, "false", Works, "Lockstep only: use the credentials of the cloud instance for the archive."),
        flag("archive-log-bytes", Uint, "1073741824", Works, "Lockstep only: most log that is kept on disk while the archive lags. Beyond it, the archive gets a gap."),
        flag("data-check-interval", Duration, "1h0m0s", Works, "Lockstep only: compare the data with the voters' this often, and after each start and election. An outvoted member stops (0: never compare)."),
        flag("corrupt-check-time", Duration, "0s", Works, "Time between comparisons of all members' data (0: never)."),
        flag("initial-corrupt-check", Bool, "false", Works, "Compare data with the other members before serving clients."),
        flag("experimental-compact-hash-check-enabled", Bool, "false", Works, "The same as --feature-gates=CompactHashCheck=true."),
        flag("compact-hash-check-time", Duration, "1m0s", Works, "With the gate CompactHashCheck: interval at which the leader looks for a new compaction, to compare the members' data."),
        flag("compaction-batch-limit", Int, "1000", Works, "Maximum number of revisions that one step of a compaction removes."),
        flag("compaction-sleep-interval", Duration, "10ms", Works, "Pause between the steps of a compaction. At least 1ms."),
        flag("watch-progress-notify-interval", Duration, "10m0s", Works, "Time between progress notifications of an idle watch."),
        flag("watch-progress-early-interval", Duration, "0s", Works, "Lockstep only: for a minute after a progress request, notify the stream's watches with progress_notify of new revisions at once, at most this often (below 1ms: never). 5ms speeds up consistent reads in Kubernetes."),
        flag("bootstrap-defrag-threshold-megabytes", Uint, "0", Works, "Defragment at startup if that frees at least this much (0: never). The member serves clients meanwhile."),
        flag("experimental-enable-lease-checkpoint", Bool, "false", SafeNoOp, "Replicate the remaining TTL of leases to the followers; always on."),
        flag("experimental-enable-lease-checkpoint-persist", Bool, "false", SafeNoOp, "Persist the remaining TTL of leases; always on."),
        flag("experimental-stop-grpc-service-on-defrag", Bool, "false", Works, "The same as --feature-gates=StopGRPCServiceOnDefrag=true."),
        flag("experimental-txn-mode-write-with-shared-buffer", Bool, "true", SafeNoOp, "An optimisation of etcd's store."),
    ] },
    Section { title: "v2 proxy", flags: &[
        flag("proxy", OneOf(&["off", "readonly", "on"]), "off", Works, "'on', or 'readonly' for GET requests only: run a proxy for the v2 API instead of a member."),
        flag("proxy-failure-wait", Uint, "5000", Works, "Milliseconds for which a failed member is avoided, unless all members have failed."),
        flag("proxy-refresh-interval", Uint, "30000", Works, "Milliseconds between two updates of the list of members. At least 1000."),
        flag("proxy-dial-timeout", Uint, "1000", Works, "Milliseconds for a connection to a member (0: no limit)."),
        flag("proxy-write-timeout", Uint, "5000", Works, "Milliseconds in which a member must accept data (0: no limit)."),
        flag("proxy-read-timeout", Uint, "0", Works, "Milliseconds in which a member must send data (0: no limit). An idle watch moves to another member at each timeout."),
        flag("experimental-enable-v2v3", Text, "", Works, "With --enable-v2: keep the keys of the v2 API in the v3 store, under this prefix."),
    ] },
    Section { title: "Unsafe", flags: &[
        flag("force-new-cluster", Bool, "false", Works, "Start a new single-member cluster from this member's data. It is refused beside a sound cluster, and ignored if it is left over."),
        flag("force-new-cluster-bump-amount", Uint, "0", Works, "With --force-new-cluster: raise the revision by at least this number, and mark older ones as compacted."),
        flag("unsafe-no-fsync", Bool, "false", Works, "Never fsync: a crash loses data."),
    ] },
];

/// The names that some flags had in etcd 3.4 to 3.6, and their present names.
#[rustfmt::skip]
const EXPERIMENTAL: &[(&str, &str)] = &[
    ("experimental-backend-bbolt-freelist-type", "backend-bbolt-freelist-type"),
    ("experimental-bootstrap-defrag-threshold-megabytes", "bootstrap-defrag-threshold-megabytes"),
    ("experimental-compact-hash-check-time", "compact-hash-check-time"),
    ("experimental-compaction-batch-limit", "compaction-batch-limit"),
    ("experimental-compaction-sleep-interval", "compaction-sleep-interval"),
    ("experimental-corrupt-check-time", "corrupt-check-time"),
    ("experimental-distributed-tracing-address", "distributed-tracing-address"),
    ("experimental-distributed-tracing-instance-id", "distributed-tracing-instance-id"),
    ("experimental-distributed-tracing-sampling-rate", "distributed-tracing-sampling-rate"),
    ("experimental-distributed-tracing-service-name", "distributed-tracing-service-name"),
    ("experimental-downgrade-check-time", "downgrade-check-time"),
    ("experimental-enable-distributed-tracing", "enable-distributed-tracing"),
    ("experimental-initial-corrupt-check", "initial-corrupt-check"),
    ("experimental-max-learners", "max-learners"),
    ("experimental-memory-mlock", "memory-mlock"),
    ("experimental-peer-skip-client-san-verification", "peer-skip-client-san-verification"),
    ("experimental-snapshot-catch-up-entries", "snapshot-catchup-entries"),
    ("experimental-snapshot-catchup-entries", "snapshot-catchup-entries"),
    ("experimental-warning-apply-duration", "warning-apply-duration"),
    ("experimental-warning-unary-request-duration", "warning-unary-request-duration"),
    ("experimental-watch-progress-notify-interval", "watch-progress-notify-interval"),
    ("log-output", "log-outputs"),
];

/// etcd's warnings for flags that it is about to remove.
const DEPRECATED: &[(&str, &str)] = &[
    ("max-snapshots", "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8."),
    (
        "v2-deprecation",
        "--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is enforced, ignoring \
         user input.",
    ),
];

/// Flags of etcd 3.4 to 3.6 that 3.7 has removed. etcd 3.7 has also removed the flags of the v2 proxy and the
/// experimental flags. These are not listed here, because [`is_removed`] recognises them by their names.
const REMOVED: &[&str] = &[
    "debug",
    "discovery",
    "discovery-proxy",
    "enable-v2",
    "initial-corrupt-check",
    "log-output",
    "log-package-levels",
    "next-cluster-version-compatible",
];

/// Flags of etcd 0.x and 2.x that every etcd still accepts, and two flags of Go's test runner.
const IGNORED: &[&str] = &[
    "cluster-active-size",
    "cluster-remove-delay",
    "cluster-sync-interval",
    "config",
    "force",
    "max-result-buffer",
    "max-retry-attempts",
    "peer-heartbeat-interval",
    "peer-election-timeout",
    "retry-interval",
    "snapshot",
    "test.coverprofile",
    "test.outputdir",
    "v",
    "vv",
];

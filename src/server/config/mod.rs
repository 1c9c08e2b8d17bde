//! The server's configuration: reads flags and `ETCD_*` variables, or a configuration file, into a checked
//! [`Config`], with etcd's error texts.
//!
//! Nothing here listens on a socket, creates a directory or prints. But [`load`] reads the configuration file and the
//! key files of `--auth-token`. It also looks up the host's own address if the member listens on `0.0.0.0` and its
//! advertised URLs are the defaults. [`Config::bootstrap`] and [`Config::join`] resolve host names.

mod archive;
mod audit;
pub mod cluster;
pub mod defs;
pub mod discovery;
pub mod file;
pub mod flags;
pub mod gates;
pub mod help;
mod listeners;
pub(crate) mod own;
mod protection;
pub mod proxy;
mod rotation;
pub mod tls;
mod validate;
pub mod value;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub(crate) use flags::FlagSet;
pub use flags::{Note, Stop};
pub use gates::Gates;
use lockstep_core::member::driver::BATCH_WAIT_MS;
use lockstep_core::member::fair::work::Limits as TxnLimits;
use lockstep_core::mvcc::Size;
use lockstep_core::wal::MAX_DATA_BYTES;
use lockstep_host::golang::parse_duration;
pub use lockstep_host::net::initial_cluster::Bootstrap;
use lockstep_host::net::url;
pub use lockstep_host::net::url::{Scheme, Url};
use lockstep_host::text::is_called;

use self::discovery::Discovery;
use self::proxy::ProxyFlags;
use self::tls::TlsFlags;
use crate::auth::{passwords, tokens};
use crate::jobs::backups::Schedule;
use crate::jobs::compactor::Retention;
use crate::peer::{RemoteCluster, Timeouts};
use crate::telemetry::log::LogConfig;
use crate::telemetry::slow::Limits;
use crate::telemetry::traces;

const DEFAULT_NAME: &str = "default";
const DEFAULT_INITIAL_CLUSTER: &str = "default=http://localhost:2380";

/// The largest request size that etcd recommends. A larger request delays all others for too long.
pub(crate) const RECOMMENDED_REQUEST_BYTES: u64 = 10 * 1024 * 1024;

const DEFAULT_AUTH_TOKEN_TTL: Duration = Duration::from_secs(300);

const DEFAULT_PROGRESS_INTERVAL_MS: u64 = 10 * 60 * 1000;
const MIN_PROGRESS_INTERVAL_MS: u64 = 100;

/// A configuration whose flags are valid, as far as this can be checked without files, sockets and name resolution.
/// `initial_cluster` has not been checked yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    pub name: String,
    pub data_dir: PathBuf,
    /// `None` if `--wal-dir` is not set. [`Config::wal_path`] then returns the default directory.
    pub wal_dir: Option<PathBuf>,
    pub listen_client_urls: Vec<Url>,
    pub advertise_client_urls: Vec<Url>,
    pub listen_peer_urls: Vec<Url>,
    pub initial_advertise_peer_urls: Vec<Url>,
    /// The text of `--initial-cluster`. It is not parsed yet, because a member that already has a log ignores this
    /// flag. [`Config::bootstrap`] parses it for a new member.
    pub initial_cluster: String,
    pub initial_cluster_token: String,
    /// Where a new member finds the others, if `initial_cluster` does not name them.
    pub discovery: Option<Discovery>,
    /// The proxy for the v2 API that this server is, or may become.
    pub proxy: ProxyFlags,
    /// Whether this member joins a running cluster: `--initial-cluster-state=existing`.
    pub joins: bool,
    pub strict_reconfig_check: bool,
    pub max_learners: u64,
    pub auto_promote_learners: bool,
    pub(crate) replica: bool,
    pub(crate) leader_priority: u64,
    pub(crate) early_election: bool,
    pub(crate) propose_again: bool,
    pub(crate) peer_relay: bool,
    pub(crate) auto_repair: bool,
    pub(crate) auto_rejoin: bool,
    pub(crate) rejoin_incarnation: String,
    pub(crate) replica_peer_urls: Vec<String>,
    pub(crate) stop_keeps_quorum: bool,
    pub(crate) bootstrap_beside_archive: bool,
    /// `--force-new-cluster-bump-amount`
    pub(crate) bump_amount: u64,
    pub force_new_cluster: bool,
    /// `cluster recover` has set `force_new_cluster`, for this process only.
    pub(crate) is_forced_once: bool,
    /// `cluster recover` has started this process, whose flags may have a left-over `--force-new-cluster`.
    pub(crate) is_recovery: bool,
    pub heartbeat_ms: u64,
    pub election_ms: u64,
    pub snapshot_count: u64,
    pub snapshot_catchup_entries: u64,
    pub max_request_bytes: u64,
    pub max_txn_ops: u64,
    pub(crate) txn_limits: TxnLimits,
    pub max_concurrent_streams: u32,
    /// 0 means gRPC's default.
    pub grpc_keepalive_min_time_ms: u64,
    /// If this field or the next one is 0, gRPC's defaults apply to both.
    pub grpc_keepalive_interval_ms: u64,
    pub grpc_keepalive_timeout_ms: u64,
    pub watch_progress_interval_ms: u64,
    pub(crate) early_progress: Option<Duration>,
    pub socket_reuse_port: bool,
    pub enable_grpc_gateway: bool,
    pub enable_v2: bool,
    /// The prefix of the keys of the v2 API in the v3 store, if they are there.
    pub v2v3_prefix: Option<String>,
    pub enable_pprof: bool,
    pub enable_status_page: bool,
    /// Whether `--metrics` is `extensive`.
    pub extensive_metrics: bool,
    /// The values of `--distributed-tracing-*`. `None` without `--enable-distributed-tracing`.
    pub traces: Option<traces::Settings>,
    pub listen_metrics_urls: Vec<Url>,
    pub listen_client_http_urls: Vec<Url>,
    pub client_tls: TlsFlags,
    pub peer_tls: TlsFlags,
    /// In years.
    pub self_signed_cert_validity: u32,
    pub auth_token: tokens::Settings,
    pub auth_token_ttl: Duration,
    pub bcrypt_cost: u32,
    pub(crate) root_password_file: Option<PathBuf>,
    /// Allowed CORS origins.
    pub cors: BTreeSet<String>,
    /// The host names that HTTP requests may have in their `Host` header.
    pub host_whitelist: BTreeSet<String>,
    pub pre_vote: bool,
    /// The flag's value: 0 means the default quota, and a negative value means no quota.
    pub quota_backend_bytes: i64,
    pub quota_auto_heal: bool,
    pub(crate) auto_defrag: bool,
    pub(crate) adopt_etcd_data: bool,
    pub auto_compaction: Option<Retention>,
    pub feature_gates: Gates,
    /// How much the store does at a time, and the pauses in between.
    pub work: Work,
    /// `--bootstrap-defrag-threshold-megabytes`, in bytes. 0 means never.
    pub bootstrap_defrag_bytes: u64,
    pub memory_mlock: bool,
    pub initial_election_tick_advance: bool,
    /// Timeouts of the connections between members.
    pub peer_timeouts: Timeouts,
    /// The durations above which a request is logged.
    pub slow: Limits,
    /// The interval at which the leader compares the members' data after a compaction. `None` without the gate
    /// `CompactHashCheck`.
    pub compact_hash_check: Option<Duration>,
    /// Whether gRPC's health service reports `NOT_SERVING` during a defragmentation.
    pub stops_on_defrag: bool,
    pub initial_corrupt_check: bool,
    /// The time between two periodic corruption checks. 0 disables them.
    pub corrupt_check_ms: u64,
    /// 0 disables the comparison, also after starts and elections.
    pub(crate) data_check_interval: Duration,
    /// How often the leader checks whether a downgrade is over; `None`: never.
    pub downgrade_check: Option<Duration>,
    /// The values of `--backup-dir`, `--backup-interval` and `--backup-retention`. `None` if `--backup-dir` is not
    /// set.
    pub backups: Option<Schedule>,
    pub(crate) archive: Option<crate::jobs::archive::Setup>,
    /// The variables that give another member the same archive.
    pub(crate) archive_settings: Vec<(String, String)>,
    /// Warnings about settings that probably do not do what the operator wants.
    pub(crate) archive_doubts: Vec<String>,
    pub(crate) audit: Option<crate::telemetry::audit::Setup>,
    pub unsafe_no_fsync: bool,
    pub log: LogConfig,
}

/// `--backend-batch-interval`, `--backend-batch-limit`, `--compaction-sleep-interval` and `--compaction-batch-limit`.
/// A value of 0 or less means the default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Work {
    pub batch_interval: Duration,
    pub batch_operations: usize,
    pub compaction_pause: Duration,
    pub compaction_revisions: usize,
}

/// A configuration, and the messages to log about how it was read.
#[derive(Clone, Debug)]
pub struct Loaded {
    pub config: Config,
    pub notes: Vec<Note>,
}

/// The reason why there is no configuration, and the messages to log before the process exits.
#[derive(Clone, Debug)]
pub struct Failed {
    pub stop: Stop,
    pub notes: Vec<Note>,
}

/// Reads a command line (without the program's name) and an environment.
pub fn load(args: &[String], env: &[(String, String)]) -> Result<Loaded, Box<Failed>> {
    load_as("lockstepd", args, env)
}

/// Like [`load`]. Under etcd's name, the server does by default what managers of etcd rely on.
pub(crate) fn load_as(program: &str, args: &[String], env: &[(String, String)]) -> Result<Loaded, Box<Failed>> {
    let mut notes = Vec::new();
    match read(is_called(program, "etcd"), args, env, &mut notes) {
        Ok(config) => Ok(Loaded { config, notes }),
        Err(stop) => Err(Box::new(Failed { stop, notes })),
    }
}

fn read(is_etcd: bool, args: &[String], env: &[(String, String)], notes: &mut Vec<Note>) -> Result<Config, Stop> {
    let mut flags = FlagSet::parse(args)?;
    flags.is_etcd = is_etcd;
    if flags.bool("version") {
        return Err(Stop::Version);
    }
    let variable = env.iter().find(|(key, _)| key == "ETCD_CONFIG_FILE").map_or("", |(_, value)| value.as_str());
    let path = [flags.text("config-file"), variable].into_iter().find(|path| !path.is_empty());
    let mut config = match path {
        Some(path) => read_file(path, &flags, env, notes)?,
        None => {
            flags.read_env(env, notes)?;
            notes.extend(flags.drop_leftovers("", refusal));
            notes.extend(own::without_effect(&flags, ""));
            check(&flags, notes)?
        }
    };
    config.archive_doubts.extend(archive::ignored(&config, env, notes));
    Ok(config)
}

/// Why these flags are refused, if they are.
fn refusal(flags: &FlagSet) -> Result<(), String> {
    match check(flags, &mut Vec::new()) {
        Err(Stop::Refused(error)) => Err(error),
        _ => Ok(()),
    }
}

/// Reads a configuration file. As in etcd, it replaces etcd's flags and variables. So invalid variables and
/// contradictory flags do not matter, and are not reported.
fn read_file(path: &str, line: &FlagSet, env: &[(String, String)], notes: &mut Vec<Note>) -> Result<Config, Stop> {
    let mut flags = file::read(path, notes).map_err(Stop::Refused)?;
    flags.is_etcd = line.is_etcd;
    notes.extend(flags.drop_leftovers(path, refusal));
    if flags.is_empty() {
        notes.push(Note::EmptyFile(path.to_string()));
    }
    own::add_to_file(&mut flags, line, env, notes).map_err(Stop::Refused)?;
    notes.extend(own::without_effect(&flags, path));
    match check(&flags, notes) {
        Ok(config) => {
            notes.push(Note::ConfigFile(path.to_string()));
            protection::check_file(path, &flags, line, env).map_err(Stop::Refused)?;
            if flags.text("data-dir").is_empty() {
                check_ignored_data_dir(path, &config, line, env).map_err(Stop::Refused)?;
            }
            Ok(config)
        }
        Err(Stop::Refused(error)) => {
            let persists = |flags: &FlagSet| refusal(flags).is_err_and(|other| other == error);
            Err(Stop::Refused(match flags.culprit(persists) {
                Some(place) => format!("{path}:{}: {}: {error}", place.line, place.key),
                None => error,
            }))
        }
        Err(stop) => Err(stop),
    }
}

/// A member must not start empty in the default directory, while a setting that the file overrides names its data.
fn check_ignored_data_dir(path: &str, config: &Config, line: &FlagSet, env: &[(String, String)]) -> Result<(), String> {
    let has_member = |dir: &Path| !dir.as_os_str().is_empty() && dir.join("member").is_dir();
    let variable = env.iter().filter(|(name, _)| name == "ETCD_DATA_DIR").map(|(name, dir)| (&name[..], &dir[..]));
    let mut ignored = [("--data-dir", line.text("data-dir"))].into_iter().chain(variable);
    match ignored.find(|(_, dir)| has_member(Path::new(dir))).filter(|_| !has_member(&config.data_dir)) {
        Some((setting, dir)) => Err(format!(
            "{setting} names a member's data in {dir}, but is ignored beside {path}, so this member would start empty \
             in {}: set data-dir in that file",
            config.data_dir.display()
        )),
        None => Ok(()),
    }
}

/// Checks flags and converts them to a [`Config`].
fn check(flags: &FlagSet, notes: &mut Vec<Note>) -> Result<Config, Stop> {
    notes.extend(flags.check_supported()?);
    let mut config = typed(flags).map_err(Stop::Refused)?;
    validate::check(flags, &config).map_err(Stop::Refused)?;
    config.auto_compaction = auto_compaction(flags).map_err(Stop::Refused)?;
    if config.name == DEFAULT_NAME {
        notes.push(Note::DefaultName(config.name.clone()));
    }
    notes.extend(cluster::fill_defaults(&mut config));
    if config.data_dir.as_os_str().is_empty() {
        let dir = format!("{}.etcd", config.name);
        config.data_dir = PathBuf::from(&dir);
        notes.push(Note::DataDirDefault(dir));
    }
    validate::backup_dir(&config).map_err(Stop::Refused)?;
    config.audit = audit::setup(flags).map_err(Stop::Refused)?;
    config.archive = archive::setup(flags, &config.data_dir, &mut config.archive_doubts).map_err(Stop::Refused)?;
    config.archive_settings = config.archive.as_ref().map(|setup| archive::variables(flags, setup)).unwrap_or_default();
    let timeouts =
        [("raft-read-timeout", config.peer_timeouts.read), ("raft-write-timeout", config.peer_timeouts.write)];
    for (flag, to) in timeouts {
        if flags.duration(flag) < to {
            notes.push(Note::Raised { flag, to });
        }
    }
    if config.max_request_bytes > RECOMMENDED_REQUEST_BYTES {
        notes.push(Note::LargeRequests(config.max_request_bytes));
    }
    if config.max_request_bytes > MAX_DATA_BYTES as u64 {
        notes.push(Note::RequestsBeyondLog(config.max_request_bytes));
        config.max_request_bytes = MAX_DATA_BYTES as u64;
    }
    if flags.u64("bcrypt-cost") != u64::from(config.bcrypt_cost) {
        notes.push(Note::BcryptCost(flags.u64("bcrypt-cost")));
    }
    config.auth_token = tokens::Settings::read(flags.text("auth-token")).map_err(|refusal| {
        notes.push(Note::AuthToken(refusal.reason));
        Stop::Refused(refusal.error)
    })?;
    Ok(config)
}

/// Converts the flags to a [`Config`]. Every value has already passed the check of its flag's type, so only the
/// logging flags can still cause an error.
fn typed(flags: &FlagSet) -> Result<Config, String> {
    let path = |name: &str| PathBuf::from(flags.text(name));
    let list = |name: &str| -> Result<Vec<Url>, String> {
        match url::parse_list(flags.text(name))? {
            // As in etcd, an empty list of URLs means the default.
            empty if empty.is_empty() => url::parse_list(defs::find(name).map_or("", |def| def.default)),
            list => Ok(list),
        }
    };
    let number_or = |name: &str, default: usize| match value::parse_i64(flags.text(name)) {
        Ok(number @ 1..) => usize::try_from(number).unwrap_or(usize::MAX),
        _ => default,
    };
    let feature_gates = gates::parse(flags.text("feature-gates"))?;
    // As in etcd, a configuration file may set the URLs to listen on without the advertised ones.
    let sets_client_urls = flags.is_set("listen-client-urls") && flags.place("listen-client-urls").is_none();
    let proxy = ProxyFlags::read(flags);
    Ok(Config {
        log: validate::logging(flags)?,
        name: flags.text("name").to_string(),
        data_dir: path("data-dir"),
        wal_dir: Some(path("wal-dir")).filter(|p| !p.as_os_str().is_empty()),
        listen_client_urls: list("listen-client-urls")?,
        advertise_client_urls: if !sets_client_urls || flags.is_set("advertise-client-urls") {
            list("advertise-client-urls")?
        } else if proxy.may_start() {
            proxy::advertised(list("listen-client-urls")?, list("advertise-client-urls")?)
        } else {
            Vec::new()
        },
        listen_peer_urls: list("listen-peer-urls")?,
        initial_advertise_peer_urls: list("initial-advertise-peer-urls")?,
        initial_cluster: flags.text("initial-cluster").to_string(),
        initial_cluster_token: flags.text("initial-cluster-token").to_string(),
        discovery: Discovery::read(flags),
        proxy,
        joins: flags.text("initial-cluster-state") == "existing" || flags.bool("replica"),
        replica: flags.bool("replica"),
        strict_reconfig_check: flags.bool("strict-reconfig-check"),
        max_learners: flags.u64("max-learners"),
        auto_promote_learners: flags.bool("auto-promote-learners"),
        leader_priority: flags.u64("leader-priority"),
        early_election: flags.bool("early-election"),
        propose_again: flags.bool("propose-again"),
        peer_relay: flags.bool("peer-relay"),
        auto_repair: flags.bool("auto-repair"),
        auto_rejoin: flags.bool("auto-rejoin"),
        rejoin_incarnation: flags.text("rejoin-incarnation").to_owned(),
        replica_peer_urls: url::strings(&url::parse_list(flags.text("replica-peer-urls"))?),
        stop_keeps_quorum: flags.bool("stop-keeps-quorum"),
        bootstrap_beside_archive: flags.bool("bootstrap-beside-archive"),
        bump_amount: flags.u64("force-new-cluster-bump-amount"),
        force_new_cluster: flags.bool("force-new-cluster"),
        is_forced_once: false,
        is_recovery: false,
        heartbeat_ms: flags.u64("heartbeat-interval"),
        election_ms: flags.u64("election-timeout"),
        snapshot_count: flags.u64("snapshot-count"),
        snapshot_catchup_entries: flags.u64("snapshot-catchup-entries"),
        max_request_bytes: flags.u64("max-request-bytes"),
        max_txn_ops: flags.u64("max-txn-ops"),
        txn_limits: TxnLimits {
            compared: Size { keys: flags.u64("max-txn-compared-keys"), bytes: flags.u64("max-txn-compared-bytes") },
            range_keys: flags.u64("max-txn-range-keys"),
        },
        // As in gRPC, 0 means no limit.
        max_concurrent_streams: match u32::try_from(flags.u64("max-concurrent-streams")) {
            Ok(0) | Err(_) => u32::MAX,
            Ok(most) => most,
        },
        grpc_keepalive_min_time_ms: flags.duration_ms("grpc-keepalive-min-time"),
        grpc_keepalive_interval_ms: flags.duration_ms("grpc-keepalive-interval"),
        grpc_keepalive_timeout_ms: flags.duration_ms("grpc-keepalive-timeout"),
        watch_progress_interval_ms: watch_progress_interval_ms(flags),
        early_progress: Some(flags.duration_ms("watch-progress-early-interval"))
            .filter(|ms| *ms > 0)
            .map(Duration::from_millis),
        socket_reuse_port: flags.bool("socket-reuse-port"),
        enable_grpc_gateway: flags.bool("enable-grpc-gateway"),
        enable_v2: flags.bool("enable-v2"),
        v2v3_prefix: Some(flags.text("experimental-enable-v2v3")).filter(|p| !p.is_empty()).map(str::to_owned),
        enable_pprof: flags.bool("enable-pprof"),
        enable_status_page: flags.bool("enable-status-page"),
        extensive_metrics: flags.text("metrics") == "extensive",
        traces: flags.bool("enable-distributed-tracing").then(|| traces::Settings {
            address: flags.text("distributed-tracing-address").to_string(),
            service_name: flags.text("distributed-tracing-service-name").to_string(),
            instance_id: flags.text("distributed-tracing-instance-id").to_string(),
            sampling_rate: flags.u64("distributed-tracing-sampling-rate"),
        }),
        listen_metrics_urls: url::parse_list(flags.text("listen-metrics-urls"))?,
        listen_client_http_urls: url::parse_list(flags.text("listen-client-http-urls"))?,
        client_tls: TlsFlags::of_clients(flags),
        peer_tls: TlsFlags::of_peers(flags),
        self_signed_cert_validity: match flags.u64("self-signed-cert-validity") {
            // As in etcd, 0 means the default only in a configuration file.
            0 if flags.place("self-signed-cert-validity").is_some() => 1,
            years => u32::try_from(years).unwrap_or(u32::MAX),
        },
        // `check` sets this field last, because it reads the key files.
        auth_token: tokens::Settings::Simple,
        auth_token_ttl: match flags.u64("auth-token-ttl") {
            0 => DEFAULT_AUTH_TOKEN_TTL,
            seconds => Duration::from_secs(seconds),
        },
        bcrypt_cost: match u32::try_from(flags.u64("bcrypt-cost")) {
            Ok(cost) if passwords::COSTS.contains(&cost) => cost,
            _ => passwords::DEFAULT_COST,
        },
        cors: match flags.text("cors") {
            "" => BTreeSet::new(),
            origins => value::origins(origins)?,
        },
        host_whitelist: flags.list("host-whitelist").into_iter().collect(),
        pre_vote: flags.bool("pre-vote"),
        quota_backend_bytes: value::parse_i64(flags.text("quota-backend-bytes")).unwrap_or_default(),
        auto_defrag: flags.bool_or_etcd("auto-defrag"),
        adopt_etcd_data: flags.bool_or_etcd("adopt-etcd-data"),
        root_password_file: Some(path("root-password-file")).filter(|file| !file.as_os_str().is_empty()),
        quota_auto_heal: flags.bool("quota-auto-heal"),
        // `read` sets this field later: like etcd, it parses the retention only after `validate::check`.
        auto_compaction: None,
        initial_corrupt_check: flags.bool("initial-corrupt-check") || feature_gates.is_on("InitialCorruptCheck"),
        work: Work {
            batch_interval: or_default(flags.duration("backend-batch-interval"), Duration::from_millis(BATCH_WAIT_MS)),
            // etcd has 10,000. A smaller batch takes less memory, and its commit delays the log for less time.
            batch_operations: number_or("backend-batch-limit", 2_500),
            compaction_pause: or_default(flags.duration("compaction-sleep-interval"), Duration::from_millis(10)),
            compaction_revisions: number_or("compaction-batch-limit", 1_000),
        },
        bootstrap_defrag_bytes: flags.u64("bootstrap-defrag-threshold-megabytes").saturating_mul(1 << 20),
        memory_mlock: flags.bool("memory-mlock"),
        initial_election_tick_advance: flags.bool("initial-election-tick-advance"),
        peer_timeouts: Timeouts {
            read: flags.duration("raft-read-timeout").max(Timeouts::default().read),
            write: flags.duration("raft-write-timeout").max(Timeouts::default().write),
        },
        slow: Limits {
            apply: flags.duration("warning-apply-duration"),
            unary: flags.duration("warning-unary-request-duration"),
        },
        compact_hash_check: (feature_gates.is_on("CompactHashCheck")
            || flags.bool("experimental-compact-hash-check-enabled"))
        .then(|| flags.duration("compact-hash-check-time")),
        stops_on_defrag: feature_gates.is_on("StopGRPCServiceOnDefrag")
            || flags.bool("experimental-stop-grpc-service-on-defrag"),
        feature_gates,
        data_check_interval: flags.duration("data-check-interval"),
        corrupt_check_ms: flags.duration_ms("corrupt-check-time"),
        downgrade_check: Some(flags.duration("downgrade-check-time")).filter(|interval| !interval.is_zero()),
        backups: Some(path("backup-dir")).filter(|dir| !dir.as_os_str().is_empty()).map(|dir| Schedule {
            dir,
            interval: Duration::from_millis(flags.duration_ms("backup-interval")),
            retention: Duration::from_millis(flags.duration_ms("backup-retention")),
        }),
        archive: None,
        archive_settings: Vec::new(),
        archive_doubts: Vec::new(),
        audit: None,
        unsafe_no_fsync: flags.bool("unsafe-no-fsync"),
    })
}

/// As in etcd, 0 means the default. A pause below a millisecond would only keep the processor busy.
fn or_default(pause: Duration, default: Duration) -> Duration {
    if pause.is_zero() { default } else { pause.max(Duration::from_millis(1)) }
}

/// Reads `--watch-progress-notify-interval`. As in etcd, 0 or less means the default, and the minimum is 100 ms.
fn watch_progress_interval_ms(flags: &FlagSet) -> u64 {
    match flags.duration_ms("watch-progress-notify-interval") {
        0 => DEFAULT_PROGRESS_INTERVAL_MS,
        interval => interval.max(MIN_PROGRESS_INTERVAL_MS),
    }
}

/// Reads `--auto-compaction-retention` by etcd's rules. A plain number means hours in periodic mode, and revisions
/// in revision mode. In revision mode, a duration such as `1h` is converted to nanoseconds, and their number is
/// taken as the number of revisions.
fn auto_compaction(flags: &FlagSet) -> Result<Option<Retention>, String> {
    const HOUR_NS: i64 = 3_600_000_000_000;
    let text = flags.text("auto-compaction-retention");
    let is_periodic = flags.text("auto-compaction-mode") == "periodic";
    let amount = match text.parse::<i64>() {
        Ok(number) if number >= 0 && is_periodic => number.saturating_mul(HOUR_NS),
        Ok(number) if number >= 0 => number,
        _ if text.is_empty() => 0,
        _ => parse_duration(text).map_err(|e| format!("error parsing CompactionRetention: {e}"))?,
    };
    // etcd takes the nanoseconds of a duration for a number of revisions.
    if !is_periodic && amount > 0 && text.parse::<i64>().is_err() {
        return Err(format!(
            "--auto-compaction-mode=revision would never compact with --auto-compaction-retention={text}: give a \
             number of revisions, or use the mode periodic"
        ));
    }
    Ok(match u64::try_from(amount) {
        Ok(0) | Err(_) => None,
        Ok(ns) if is_periodic => Some(Retention::Periodic(Duration::from_nanos(ns))),
        Ok(_) => Some(Retention::Revisions(amount)),
    })
}

impl Config {
    pub fn access(&self) -> crate::http::access::Access {
        let urls = self.advertise_client_urls.iter().chain(&self.initial_advertise_peer_urls);
        let own_hosts = urls.map(|url| url.host_port().0.to_owned()).collect();
        crate::http::access::Access { origins: self.cors.clone(), hosts: self.host_whitelist.clone(), own_hosts }
    }

    /// `<data-dir>/member`.
    pub fn member_dir(&self) -> PathBuf {
        self.data_dir.join("member")
    }

    /// The directory of the log: `--wal-dir`, or `<data-dir>/member/wal`.
    pub fn wal_path(&self) -> PathBuf {
        self.wal_dir.clone().unwrap_or_else(|| self.member_dir().join("wal"))
    }

    /// `<data-dir>/member/snap`.
    pub(crate) fn snap_dir(&self) -> PathBuf {
        self.member_dir().join("snap")
    }

    /// `<data-dir>/member/snap/db`.
    pub fn db_path(&self) -> PathBuf {
        self.snap_dir().join("db")
    }

    /// Returns the members that `--initial-cluster` names, with their ids. Call it only for a member that has no
    /// log yet. As in etcd, `--initial-cluster` must name this member, must not contain a URL twice, and must list
    /// the URLs of `--initial-advertise-peer-urls` for this member.
    ///
    /// If those URLs are not the same texts, their host names are resolved, and the addresses are compared. This
    /// may block for up to 30 seconds.
    pub fn bootstrap(&self) -> Result<Bootstrap, String> {
        cluster::bootstrap(self)
    }

    /// The peer URLs of the other members in `--initial-cluster`. A joining member asks these URLs for the members
    /// of the running cluster.
    pub(crate) fn peers_to_ask(&self) -> Result<Vec<String>, String> {
        cluster::peers_to_ask(self)
    }

    /// Returns the id that the running cluster has assigned to this member. Fails if the cluster's members do not
    /// match `--initial-cluster`.
    ///
    /// Blocks while it resolves host names, like [`Config::bootstrap`].
    pub fn join(&self, existing: &RemoteCluster) -> Result<u64, String> {
        cluster::join(self, existing)
    }
}

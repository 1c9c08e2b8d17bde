//! Checks whether the parsed flags have allowed values and fit together, in etcd's order and with etcd's errors.

use lockstep_core::member::bump::MOST_AMOUNT;
use lockstep_host::golang::parse_duration;
use lockstep_host::net::url;

use super::flags::FlagSet;
use super::{Config, discovery, gates, protection, rotation, tls, value};
use crate::telemetry::log::{LogConfig, LogOutput};
use crate::telemetry::traces::MAX_SAMPLING_RATE;

const MAX_ELECTION_MS: u64 = 50_000;

/// Checks the logging flags. As in etcd, this happens before the other flags are checked.
pub(super) fn logging(flags: &FlagSet) -> Result<LogConfig, String> {
    match flags.text("logger") {
        "zap" => {}
        "capnslog" => return Err("--logger=capnslog is removed in v3.5".to_string()),
        other => return Err(format!("unknown logger option {other:?}")),
    }
    let names = flags.list("log-outputs");
    if names.len() > 1 && names.iter().any(|n| n == "default") {
        return Err("multi logoutput for \"default\" is not supported yet".to_string());
    }
    if names.len() > 1 && names.iter().any(|n| n == "systemd/journal") {
        return Err(format!(
            "running with systemd/journal but other '--log-outputs' values ({names:?}) are configured; name one of them"
        ));
    }
    let outputs = names.into_iter().map(|name| match name.as_str() {
        // `default` means stderr, even under systemd, because systemd sends stderr to the journal.
        "default" | "stderr" => LogOutput::Stderr,
        "stdout" => LogOutput::Stdout,
        "systemd/journal" => LogOutput::Journal,
        // zap takes the URL of a file, too.
        _ => {
            let url =
                name.strip_prefix("file://localhost").or(name.strip_prefix("file://")).or(name.strip_prefix("file:"));
            LogOutput::File(url.filter(|path| path.starts_with('/')).unwrap_or(&name).to_owned())
        }
    });
    let outputs: Vec<LogOutput> = outputs.collect();
    let rotation = match flags.bool("enable-log-rotation") {
        true => Some(rotation::parse(flags.text("log-rotation-config-json"), &outputs)?),
        false => None,
    };
    Ok(LogConfig {
        outputs,
        rotation,
        level: flags.text("log-level").parse()?,
        format: flags.text("log-format").parse()?,
    })
}

/// Checks all flags except those for logging, as far as this is possible without files, sockets and name
/// resolution.
pub(super) fn check(flags: &FlagSet, config: &Config) -> Result<(), String> {
    discovery::check_fallback(flags)?;
    url::check_bind(&config.listen_peer_urls)?;
    url::check_bind(&config.listen_client_urls)?;
    url::check_bind(&config.listen_client_http_urls)?;
    url::check_bind(&config.listen_metrics_urls)?;
    let sockets = "in the format \"host:port\", \"unix:/path/to/socket\" or \"unixs:/path/to/socket\"";
    let advertised = [
        ("initial-advertise-peer-urls", &config.initial_advertise_peer_urls, "\"host:port\""),
        ("advertise-client-urls", &config.advertise_client_urls, sockets),
    ];
    for (flag, list, form) in advertised {
        url::check_host(list)
            .map_err(|e| format!("--{flag} {:?} must be {form} ({e})", url::strings(list).join(",")))?;
    }
    discovery::check(flags)?;
    let (heartbeat, election) = (config.heartbeat_ms, config.election_ms);
    if heartbeat == 0 {
        return Err(format!("--heartbeat-interval must be >0 (set to {heartbeat}ms)"));
    }
    if election == 0 {
        return Err(format!("--election-timeout must be >0 (set to {election}ms)"));
    }
    if heartbeat.saturating_mul(5) > election {
        return Err(format!(
            "--election-timeout[{election}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat}ms]"
        ));
    }
    if election > MAX_ELECTION_MS {
        return Err(format!(
            "--election-timeout[{election}ms] is too long, and should be set less than {MAX_ELECTION_MS}ms"
        ));
    }
    if config.advertise_client_urls.is_empty() {
        return Err("--advertise-client-urls is required when --listen-client-urls is set explicitly".to_string());
    }
    backups(flags)?;
    if config.bump_amount > 0 && !config.force_new_cluster {
        return Err("--force-new-cluster-bump-amount needs --force-new-cluster".to_owned());
    }
    if config.bump_amount > MOST_AMOUNT {
        return Err(format!("--force-new-cluster-bump-amount must be at most {MOST_AMOUNT}"));
    }
    match flags.text("auto-compaction-mode") {
        "periodic" | "revision" => {}
        "" => return Err("undefined auto-compaction-mode".to_string()),
        other => return Err(format!("unknown auto-compaction-mode {other:?}")),
    }
    if config.traces.is_some() {
        sampling_rate(flags)?;
    }
    gates::check(&config.feature_gates)?;
    let checks = flags.text("compact-hash-check-time");
    if parse_duration(checks).is_ok_and(|ns| ns <= 0) {
        return Err(format!(
            "--compact-hash-check-time must be >0 (set to {})",
            if checks == "0" { "0s" } else { checks }
        ));
    }
    if value::parse_i64(flags.text("max-learners")).is_ok_and(|most| most < 0) {
        return Err("membership: too many learner members in cluster".to_string());
    }
    tls::check(config)?;
    protection::check(flags, config)
}

fn sampling_rate(flags: &FlagSet) -> Result<(), String> {
    let error = match value::parse_i64(flags.text("distributed-tracing-sampling-rate")) {
        Ok(..0) => "positive".to_string(),
        Ok(rate) if rate.unsigned_abs() > MAX_SAMPLING_RATE => format!("less than {MAX_SAMPLING_RATE}"),
        _ => return Ok(()),
    };
    Err(format!("distributed tracing configurition is not valid: (tracing sampling rate must be {error})"))
}

/// Refuses a backup directory inside the data directory. The backups would be lost together with the data
/// directory, and would lie among the member's own files.
pub(super) fn backup_dir(config: &Config) -> Result<(), String> {
    match &config.backups {
        Some(schedule) if schedule.dir.starts_with(&config.data_dir) => Err(format!(
            "--backup-dir {} lies within the data directory and would be lost with it; choose a directory \
             outside of {}, preferably on another disk",
            schedule.dir.display(),
            config.data_dir.display()
        )),
        _ => Ok(()),
    }
}

fn backups(flags: &FlagSet) -> Result<(), String> {
    const LEAST_INTERVAL_NS: i64 = 1_000_000_000;
    for name in ["backup-interval", "backup-retention"] {
        if flags.text("backup-dir").is_empty() && flags.is_set(name) {
            return Err(format!("--{name} needs --backup-dir, the directory for backups"));
        }
    }
    let ns = |name| parse_duration(flags.text(name)).unwrap_or_default();
    if ns("backup-interval") < LEAST_INTERVAL_NS {
        let given = flags.text("backup-interval");
        return Err(format!(
            "--backup-interval must be at least 1s (set to {given}); omit --backup-dir to disable backups"
        ));
    }
    if ns("backup-retention") < 0 {
        let given = flags.text("backup-retention");
        return Err(format!("--backup-retention must not be negative (set to {given}); 0 keeps all backups"));
    }
    Ok(())
}

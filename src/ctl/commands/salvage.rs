//! `salvage`: makes a new data directory from a damaged one, and names what is lost.

use std::fmt::Display;
use std::path::Path;

use bytes::Bytes;
use lockstep_core::member::bump::MOST_AMOUNT;
use lockstep_core::member::salvage::{Decisions, LEASE_TTL_S};
use lockstep_core::ports::bucket::Bucket;
use lockstep_host::golang::{base64, quote};
use serde_json::{Value, json};

use super::archive;
use super::snapshot::{self, failed, path_of};
use super::top::plain;
use crate::flags::{Flag, Kind, flag};
use crate::offline::interrupt::Deferred;
use crate::offline::salvage::{Report, Request, salvage};
use crate::printer::Format;
use crate::progress::Stages;
use crate::tree::Command;
use crate::{Action, Context, Failure, code, emit, leaf, say_error};

pub(crate) const COMMAND: Command = Command {
    flags: FLAGS,
    long: "Combines what is readable of the store and the log with a backup and the archive, and names what is lost or
doubtful. The damaged directory is only read. The result is a new cluster with a raised revision, by default of this
member alone. If the other members have a quorum, use `member replace` instead: it loses nothing.
",
    ..leaf(
        "salvage",
        "--data-dir {dir} --output {dir} [options]",
        "Makes a new data directory from a damaged one",
        Action::Run(run),
    )
};

const FLAGS: &[Flag] = &[
    flag("data-dir", Kind::Text, "", "the damaged data directory, which is only read"),
    flag("wal-dir", Kind::Text, "", "the directory of its log (within the data directory by default)"),
    flag("output", Kind::Text, "", "the data directory to make"),
    flag("output-wal-dir", Kind::Text, "", "the directory of the log to make (within --output by default)"),
    flag("backup", Kind::Text, "", "a snapshot of the same cluster"),
    flag("archive-url", Kind::Text, "", "the archive of the same cluster"),
    archive::IDENTITY,
    archive::INSTANCE,
    archive::TIMELINE,
    flag("name", Kind::Text, "", "this member's name (that of the damaged member by default)"),
    flag("initial-advertise-peer-urls", Kind::Text, "", "this member's peer URLs (the damaged member's by default)"),
    flag("initial-cluster", Kind::Text, "", "the members of the new cluster (this member alone by default)"),
    snapshot::TOKEN,
    flag("bump-revision", Kind::Count, "0", "raise the revision by at least this number"),
    flag("allow-auth-off", Kind::Bool, "false", "accept a result without authentication, although it may have been on"),
];

/// The exit code after a loss, as for the warnings of `doctor`.
const INCOMPLETE: u8 = 10;

fn run(context: &mut Context) -> Result<(), Failure> {
    context.printer.choose(&context.flags.text("write-out"), false)?;
    let (flags, format) = (&context.flags, context.printer.format);
    let refused = |text: &str| Failure::new(code::BAD_ARGS, text);
    if !matches!(format, Format::Simple | Format::Json) {
        return Err(refused("salvage supports only --write-out=simple and --write-out=json"));
    }
    if !flags.args.is_empty() {
        return Err(refused("salvage takes no arguments: use --data-dir and --output"));
    }
    let path = |name: &str| Some(flags.bytes(name)).filter(|path| !path.is_empty()).map(path_of);
    let text = |name: &str| Some(flags.text(name)).filter(|text| !text.is_empty());
    let data_dir = path("data-dir").ok_or_else(|| refused("salvage requires --data-dir"))?;
    let output = path("output").ok_or_else(|| refused("salvage requires --output"))?;
    let bump_revision = flags.changed("bump-revision").then(|| flags.int("bump-revision"));
    if bump_revision.is_some_and(|amount| !(1..=MOST_AMOUNT as i64).contains(&amount)) {
        return Err(refused(&format!("--bump-revision must be from 1 to {MOST_AMOUNT}")));
    }
    let bucket = text("archive-url").map(|url| archive::open(flags, url.as_bytes())).transpose()?;
    let request = Request {
        data_dir,
        wal_dir: path("wal-dir"),
        output,
        output_wal_dir: path("output-wal-dir"),
        backup: path("backup"),
        archive: bucket.as_ref().map(|bucket| bucket as &dyn Bucket),
        timeline: archive::timeline(flags),
        name: text("name"),
        initial_cluster: text("initial-cluster"),
        initial_cluster_token: flags.text("initial-cluster-token"),
        initial_advertise_peer_urls: text("initial-advertise-peer-urls"),
        bump_revision,
        allow_auth_off: flags.bool("allow-auth-off"),
    };
    let _signals = Deferred::begin();
    let mut stages = Stages::default();
    let salvaged = salvage(&request, &mut |doing: &str, done: u64, of: u64| stages.share(doing, done, of));
    drop(stages);
    let report = salvaged.map_err(failed)?;
    for note in &report.notes {
        say_error(note);
    }
    let shown = match format {
        Format::Json => to_json(&report).to_string(),
        _ => lines(&report, &request.output).join("\n"),
    };
    emit(format!("{shown}\n").as_bytes());
    snapshot::show_summary(&report.summary);
    if report.is_complete() { Ok(()) } else { Err(Failure::silent(INCOMPLETE)) }
}

fn lines(report: &Report, output: &Path) -> Vec<String> {
    let (revision, sources) = (report.revision, report.sources.join(", "));
    let mut lines = vec![format!("Salvaged revision {revision} to {}, from: {sources}.", output.display())];
    if report.corrected_bits > 0 {
        lines.push(format!("Flipped bits that were corrected: {}.", report.corrected_bits));
    }
    for (key, revision) in &report.lost_keys {
        lines.push(format!("Lost: key {}, written at revision {revision}. It is left out.", quote(key)));
    }
    for (key, revision) in &report.lost_values {
        lines.push(format!("Lost: the value of {} at revision {revision}, which was replaced later.", quote(key)));
    }
    for (first, last) in &report.lost_revisions {
        lines.push(format!("Lost: rows of revisions {}. Their keys are unknown.", span(first, last.as_ref())));
    }
    for (first, last) in &report.lost_entries {
        let verb = if last.is_some() { "Lost" } else { "Lost, if there were any" };
        lines.push(format!("{verb}: entries {} of the log.", span(first, last.as_ref())));
    }
    for table in &report.damaged_tables {
        lines.push(format!("Lost: a part of the table {table}. Its entries may be missing or outdated."));
    }
    if let Some(revision) = report.doubtful_up_to {
        lines.push(format!(
            "Doubtful: each key last written at revision {revision} or before may be outdated, or may have been \
             deleted. To list them: get '' --prefix --keys-only --max-mod-rev={revision}"
        ));
    }
    if let Some((first, last)) = report.doubtful_entries {
        lines.push(format!("Doubtful: entries {first} to {last} were applied, but may have had another result."));
    }
    for (key, end) in &report.doubtful_keys {
        lines.push(match &end[..] {
            [] => format!("Doubtful: key {}.", quote(key)),
            [0] => format!("Doubtful: the keys from {} on.", quote(key)),
            end => format!("Doubtful: the keys from {} to before {}.", quote(key), quote(end)),
        });
    }
    lines.extend(decided(report).iter().map(|what| format!("Decided: {what}.")));
    lines.push(match (report.is_complete(), report.is_auth_enabled) {
        (true, _) => "No key is lost or doubtful.".to_owned(),
        (false, true) => "Authentication is on in the new directory.".to_owned(),
        (false, false) => "Authentication is off in the new directory.".to_owned(),
    });
    lines.push(format!("The revision is now {}, and all older ones are compacted.", report.summary.revision));
    lines.push(format!(
        "The new cluster {:x} has the members {}.",
        report.summary.cluster_id,
        plain(&initial_cluster(report))
    ));
    lines
}

fn decided(report: &Report) -> Vec<String> {
    let Decisions { leases, roles, tenants, is_root_lost, is_root_granted } = &report.decisions;
    let facts = [
        (
            report.is_searched,
            "the store has lost its header or its list of tables. The newest commit that a search has found is used",
        ),
        (*is_root_lost, "the user root is lost, so authentication is off. Start the member with --root-password-file"),
        (report.has_unverified_rows, "rows of lost revisions are used without a checksum, and may be damaged"),
        (*is_root_granted, "the user root has the role root again. Its password may be an older one"),
        (report.removed_alarms > 0, "the alarms of the former members are removed"),
    ];
    let mut lines = Vec::from_iter(facts.into_iter().filter(|(holds, _)| *holds).map(|(_, text)| text.to_owned()));
    lines.extend(report.unproven_copy.map(|name| {
        format!("the {name} is used, although it may be of another history. If so, keys are missing, too")
    }));
    for (id, key) in leases.iter().flat_map(|(id, keys)| keys.iter().map(move |key| (id, quote(key)))) {
        lines.push(format!("key {key} has lost its lease {id:016x}, which is granted again for {LEASE_TTL_S} s"));
    }
    lines.extend(roles.iter().map(|role| format!("role {role:?} is lost, and is added again without permissions")));
    lines.extend(tenants.iter().map(|name| format!("tenant {name:?} is left out, because it overlaps a newer one")));
    lines
}

/// Keys are in base64, as in all other JSON of this program.
fn to_json(report: &Report) -> Value {
    let rows = |rows: &[(Bytes, i64)]| -> Vec<Value> {
        rows.iter().map(|(key, revision)| json!({ "key": base64(key), "revision": revision })).collect()
    };
    let revisions = report.lost_revisions.iter().map(|(first, last)| json!({ "first": first, "last": last }));
    let entries = report.lost_entries.iter().map(|(first, last)| json!({ "first": first, "last": last }));
    let keys = report.doubtful_keys.iter().map(|(key, end)| json!({ "key": base64(key), "range_end": base64(end) }));
    let doubtful_entries = report.doubtful_entries.map(|(first, last)| json!({ "first": first, "last": last }));
    let lost = json!({
        "keys": rows(&report.lost_keys),
        "replaced_values": rows(&report.lost_values),
        "revisions": Vec::from_iter(revisions),
        "entries": Vec::from_iter(entries),
        "tables": report.damaged_tables,
    });
    let doubtful = json!({
        "up_to_revision": report.doubtful_up_to,
        "entries": doubtful_entries,
        "keys": Vec::from_iter(keys),
    });
    let Decisions { leases, roles, tenants, is_root_lost, is_root_granted } = &report.decisions;
    let leases = leases.iter().map(|(id, keys)| {
        let keys = Vec::from_iter(keys.iter().map(|key| base64(key)));
        json!({ "id": format!("{id:016x}"), "ttl": LEASE_TTL_S, "keys": keys })
    });
    let decided = json!({
        "searched_store": report.is_searched,
        "unverified_rows": report.has_unverified_rows,
        "unproven_copy": report.unproven_copy,
        "granted_leases": Vec::from_iter(leases),
        "root_lost": is_root_lost,
        "root_role_granted": is_root_granted,
        "empty_roles": roles,
        "removed_tenants": tenants,
        "removed_alarms": report.removed_alarms,
    });
    json!({
        "complete": report.is_complete(),
        "sources": report.sources,
        "corrected_bits": report.corrected_bits,
        "revision": report.revision,
        "new_revision": report.summary.revision,
        "cluster_id": format!("{:x}", report.summary.cluster_id),
        "initial_cluster": initial_cluster(report),
        "auth_enabled": report.is_auth_enabled,
        "lost": lost,
        "doubtful": doubtful,
        "decided": decided,
    })
}

fn span<T: Display>(first: &T, last: Option<&T>) -> String {
    last.map_or_else(|| format!("from {first} on"), |last| format!("{first} to {last}"))
}

fn initial_cluster(report: &Report) -> String {
    let pairs = report.members.iter().flat_map(|m| m.peer_urls.iter().map(move |url| format!("{}={url}", m.name)));
    Vec::from_iter(pairs).join(",")
}

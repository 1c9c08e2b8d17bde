//! `backups list | verify | now`: the scheduled backups of servers with `--backup-dir`.
//!
//! `verify`, and `list` with a folder, read files and need no server. `now`, and `list` without a folder, send
//! plain HTTP requests to the client port, because backups are not part of etcd's API.

use std::time::Duration;

use lockstep_core::member::repair::with_doctor;
use lockstep_host::golang::human_bytes;
use serde_json::{Value, json};

use super::snapshot::{failed, path_of};
use crate::client::{Client, Settings, block_on};
use crate::offline::backups;
use crate::{Context, Failure, code, say_error};

pub(crate) static LIST_LONG: &str =
    "Without a folder, lists the backups in the --backup-dir of every server at the endpoints.
";
pub(crate) static VERIFY_LONG: &str =
    "Reads each file completely: its digest, its pages, and its rows as a restore would.
For a folder, verifies all backups in it. Fails if a backup is damaged, and names it.
";
pub(crate) static NOW_LONG: &str =
    "The leader takes the backup, so --endpoints has to include the leader. There is no time
limit unless --command-timeout is given.
";

const HEAD: [&str; 4] = ["name", "taken", "revision", "size"];
const VERIFIED_HEAD: [&str; 5] = ["name", "revision", "total keys", "total size", "verdict"];

pub(crate) fn list(context: &mut Context) -> Result<(), Failure> {
    let found = match context.flags.args.clone().as_slice() {
        [] => {
            let settings = Client::open(context)?.settings;
            let limit = Some(timeout(context, "command-timeout"));
            let mut all = Vec::new();
            for endpoint in &settings.endpoints {
                let (status, answer) = send(&settings, endpoint, "GET", limit)?;
                let found = if status == 200 { answer.as_array().cloned() } else { None };
                all.extend(found.ok_or_else(|| refusal(endpoint, &answer))?);
            }
            // Members that share a folder list the same backups. Each backup is shown once.
            all.sort_by_key(|one| (one["taken"].to_string(), one["name"].to_string()));
            all.dedup();
            all
        }
        [dir] => {
            choose(context)?;
            let found = backups::of(&path_of(dir)).map_err(failed)?;
            let shown = |(backup, bytes): &(backups::Backup, u64)| {
                let (name, taken, revision) = (backup.to_string(), backup.taken(), backup.revision);
                json!({ "name": name, "taken": taken, "revision": revision, "bytes": bytes })
            };
            found.iter().map(shown).collect()
        }
        _ => return Err(Failure::new(code::BAD_ARGS, "backups list expects one folder, or none")),
    };
    let rows = found.iter().map(row).collect();
    context.printer.listing(&HEAD, rows, &Value::Array(found))
}

pub(crate) fn verify(context: &mut Context) -> Result<(), Failure> {
    choose(context)?;
    if context.flags.args.is_empty() {
        return Err(Failure::new(code::BAD_ARGS, "backups verify expects files or folders"));
    }
    let mut paths = Vec::new();
    for path in context.flags.args.iter().map(|path| path_of(path)) {
        if !path.is_dir() {
            paths.push(path);
            continue;
        }
        let found = backups::of(&path).map_err(failed)?;
        if found.is_empty() {
            return Err(failed(format!("there are no backups in {}", path.display())));
        }
        paths.extend(found.iter().map(|(backup, _)| path.join(backup.to_string())));
    }
    let (mut rows, mut shown, mut bad) = (Vec::new(), Vec::new(), Vec::new());
    for path in &paths {
        let name = path.display().to_string();
        match backups::verify(path) {
            Ok(status) => {
                let size = human_bytes(status.total_bytes);
                rows.push(vec![
                    name.clone(),
                    status.revision.to_string(),
                    status.total_keys.to_string(),
                    size,
                    "ok".into(),
                ]);
                shown.push(json!({
                    "name": name, "revision": status.revision, "totalKey": status.total_keys,
                    "totalSize": status.total_bytes, "ok": true,
                }));
            }
            Err(error) => {
                say_error(&error.to_string());
                let empty = String::new;
                rows.push(vec![name.clone(), empty(), empty(), empty(), "damaged".into()]);
                shown.push(json!({ "name": name, "ok": false, "error": error.to_string() }));
                bad.push(name);
            }
        }
    }
    context.printer.listing(&VERIFIED_HEAD, rows, &Value::Array(shown))?;
    match bad.is_empty() {
        true => Ok(()),
        false => Err(failed(with_doctor(format!("damaged: {} of {}: {}", bad.len(), paths.len(), bad.join(", "))))),
    }
}

pub(crate) fn now(context: &mut Context) -> Result<(), Failure> {
    if !context.flags.args.is_empty() {
        return Err(Failure::new(code::BAD_ARGS, "backups now accepts no arguments"));
    }
    let settings = Client::open(context)?.settings;
    let limit = context.flags.changed("command-timeout").then(|| timeout(context, "command-timeout"));
    let mut last = None;
    for endpoint in &settings.endpoints {
        let (status, taken) = match send(&settings, endpoint, "POST", limit) {
            Ok(answer) => answer,
            Err(unreachable) => {
                last = Some(unreachable);
                continue;
            }
        };
        match status {
            200 => return context.printer.listing(&HEAD, vec![row(&taken)], &taken),
            // This member is not the leader, but another endpoint may be.
            421 => last = Some(refusal(endpoint, &taken)),
            _ => return Err(refusal(endpoint, &taken)),
        }
    }
    Err(last.unwrap_or_else(|| failed("there are no endpoints")))
}

/// Chooses the output format, for commands that contact no server.
fn choose(context: &mut Context) -> Result<(), Failure> {
    context.printer.choose(&context.flags.text("write-out"), context.flags.bool("hex"))
}

fn row(one: &Value) -> Vec<String> {
    let text = |name: &str| one[name].as_str().unwrap_or_default().to_owned();
    let (revision, bytes) = (one["revision"].as_i64().unwrap_or_default(), one["bytes"].as_u64().unwrap_or_default());
    vec![text("name"), text("taken"), revision.to_string(), human_bytes(bytes)]
}

fn refusal(endpoint: &str, answer: &Value) -> Failure {
    let text = answer["error"].as_str().unwrap_or("this is not a Lockstep server, or it has no scheduled backups");
    failed(format!("{endpoint}: {text}"))
}

fn timeout(context: &Context, flag: &str) -> Duration {
    Duration::from_nanos(u64::try_from(context.flags.duration(flag)).unwrap_or(0).max(1))
}

/// Sends one HTTP request. Returns the status and the body, which is `Null` if it is unknown.
fn send(settings: &Settings, endpoint: &str, method: &str, limit: Option<Duration>) -> Result<(u16, Value), Failure> {
    let request = settings.page(endpoint, method, "/lockstep/backups");
    let answer = block_on(async {
        match limit {
            Some(limit) => tokio::time::timeout(limit, request).await.unwrap_or_else(|_| Err("i/o timeout".to_owned())),
            None => request.await,
        }
    });
    let unreachable = |why: String| Failure::new(code::BAD_CONNECTION, format!("{endpoint}: {why}"));
    let (status, body) = answer.map_err(unreachable)?;
    // A user without the right to the page gets a text.
    let text = || if status == 403 { json!({ "error": body.trim_end() }) } else { Value::Null };
    Ok((status, serde_json::from_str(&body).unwrap_or_else(|_| text())))
}

//! The output of `import --check`: a table of the members, what is wrong, and the next step.

use std::fmt::Write;

use lockstep_host::golang::human_bytes;
use serde_json::{Value, json};

use super::hashes::Compared;
use super::survey::{Cluster, Member, Users};
use super::verdict::{Leader, Next, Verdict, version};
use crate::printer::{Format, Printer};
use crate::{Failure, emit};

const HEAD: [&str; 6] = ["member", "program", "role", "db size", "hash", "endpoint"];

/// `access` are the flags for certificates and users that the commands of the next step need, too.
pub(super) fn print(
    printer: &Printer,
    access: &str,
    cluster: &Cluster,
    compared: Option<&Compared>,
    verdict: &Verdict,
) -> Result<(), Failure> {
    let rows: Vec<Vec<String>> = cluster.members.iter().map(|member| row(member, compared)).collect();
    let mut text = String::new();
    match printer.format {
        Format::Simple if rows.is_empty() => {}
        Format::Simple => text = aligned(&rows),
        _ => printer.listing(&HEAD, rows, &json(cluster, compared, verdict))?,
    }
    if printer.format != Format::Json {
        text.push_str(&sentences(cluster, compared, verdict, access));
        emit(text.as_bytes());
    }
    Ok(())
}

fn row(member: &Member, compared: Option<&Compared>) -> Vec<String> {
    let none = || "-".to_owned();
    let hash = compared.and_then(|compared| compared.hash(member.id)).map_or_else(none, |hash| hash.to_string());
    let state = member.state();
    vec![
        member.shown(),
        state.map_or_else(none, |state| match &state.lockstep {
            Some(version) => format!("lockstepd {version}"),
            None => format!("etcd {}", state.status.version),
        }),
        role(member).to_owned(),
        state.map_or_else(none, |state| human_bytes(state.status.db_size.max(0) as u64)),
        hash,
        state.map_or_else(none, |state| state.endpoint.clone()),
    ]
}

fn role(member: &Member) -> &'static str {
    match () {
        () if member.name.is_empty() => "unstarted",
        () if member.state.is_err() => "no answer",
        () if member.is_learner => "learner",
        () if member.leads() => "leader",
        () => "follower",
    }
}

/// The rows below their titles, with two blanks between the columns.
fn aligned(rows: &[Vec<String>]) -> String {
    let head = HEAD.map(str::to_uppercase).to_vec();
    let lines = || std::iter::once(&head).chain(rows);
    let width = |column: usize| lines().map(|line| line[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..HEAD.len()).map(width).collect();
    let mut text = String::new();
    for line in lines() {
        let cells = line.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}"));
        text.push_str(cells.collect::<Vec<_>>().join("  ").trim_end());
        text.push('\n');
    }
    text
}

fn sentences(cluster: &Cluster, compared: Option<&Compared>, verdict: &Verdict, access: &str) -> String {
    let mut text = String::new();
    if !cluster.members.is_empty() {
        let ours = cluster.members.iter().filter(|member| member.is_lockstep()).count();
        let data = match compared {
            Some(Compared::At(revision, hashes)) if hashes.iter().all(|(_, hash)| *hash == hashes[0].1) => {
                format!("same data at revision {revision}")
            }
            Some(Compared::At(revision, _)) => format!("DIFFERENT DATA at revision {revision}"),
            _ => "data not compared".to_owned(),
        };
        let (all, version) = (cluster.members.len(), version(cluster).unwrap_or("unknown"));
        writeln!(text, "{ours} of {all} members run Lockstep, {data}, cluster version {version}").expect("a string");
    }
    for finding in &verdict.findings {
        writeln!(text, "{}: {}", finding.level.name(), finding.text).expect("a string");
    }
    text + "next: " + &next(&verdict.next, access) + "\n"
}

fn next(next: &Next, access: &str) -> String {
    // Commands refuse `--endpoints` beside its variable.
    let at = |endpoint: &str| match std::env::var_os("ETCDCTL_ENDPOINTS") {
        Some(_) => format!("ETCDCTL_ENDPOINTS={endpoint} lockstepctl{access}"),
        None => format!("lockstepctl --endpoints={endpoint}{access}"),
    };
    match next {
        Next::Repair => "solve the errors, then run this check again".to_owned(),
        Next::Exchange { member, leads: None, prepare } => {
            let prepare = prepare.as_ref().map_or_else(String::new, |endpoint| {
                let command = format!("{} import --prepare --data-dir DIR", at(endpoint));
                format!("on its machine, run `{command}`, then ")
            });
            // An etcd shows neither its variables nor its configuration file.
            let steps = "run `pki check` on its settings, stop etcd, import its directory, start lockstepd with them";
            format!("exchange {member}: {prepare}{steps}")
        }
        Next::Exchange { member, leads: Some(Leader { endpoint, successor }), .. } => {
            let command = format!("{} move-leader {successor:x}", at(endpoint));
            format!("exchange {member}, which leads: first run `{command}`")
        }
        Next::GoBack { release } => format!(
            "once the cluster version is {release}, stop a lockstepd, export its directory, start etcd {release} on it"
        ),
        Next::End { endpoint } => {
            format!("all members run Lockstep: `{} downgrade cancel` ends the migration", at(endpoint))
        }
        Next::Nothing => "nothing, all members run Lockstep".to_owned(),
    }
}

/// IDs are in hexadecimal, as other commands take them.
fn json(cluster: &Cluster, compared: Option<&Compared>, verdict: &Verdict) -> Value {
    let member = |member: &Member| {
        let state = member.state();
        json!({
            "id": format!("{:x}", member.id),
            "name": member.name,
            "role": role(member),
            "endpoint": state.map(|state| &state.endpoint),
            "program": state.map(|state| if state.lockstep.is_some() { "lockstepd" } else { "etcd" }),
            "version": state.map(|state| state.lockstep.as_ref().unwrap_or(&state.status.version)),
            "dbSize": state.map(|state| state.status.db_size),
            "hash": compared.and_then(|compared| compared.hash(member.id)),
        })
    };
    let revision = compared.and_then(|compared| match compared {
        Compared::At(revision, _) => Some(revision),
        Compared::Failed(_) => None,
    });
    let findings = verdict.findings.iter();
    let findings = findings.map(|finding| json!({ "level": finding.level.name(), "text": finding.text }));
    let next = match &verdict.next {
        Next::Repair => json!({ "step": "repair" }),
        Next::Exchange { member, leads, prepare } => json!({
            "step": "exchange",
            "member": member,
            "moveLeaderTo": leads.as_ref().map(|leads| format!("{:x}", leads.successor)),
            "prepareAt": prepare,
        }),
        Next::GoBack { release } => json!({ "step": "goBack", "release": release }),
        Next::End { .. } => json!({ "step": "end" }),
        Next::Nothing => json!({ "step": "nothing" }),
    };
    json!({
        "ready": verdict.is_ready(),
        "clusterVersion": version(cluster),
        "authentication": match &cluster.users {
            Users::Enabled | Users::Denied(_) => Some(true),
            Users::Disabled => Some(false),
            Users::Unknown => None,
        },
        "revision": revision,
        "members": cluster.members.iter().map(member).collect::<Value>(),
        "findings": findings.collect::<Value>(),
        "next": next,
    })
}

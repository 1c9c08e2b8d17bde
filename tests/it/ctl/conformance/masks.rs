//! Masks parts of the output of commands that differ in every run, such as times, ids and sizes.

use std::collections::BTreeMap;

use super::{Said, Servers};

impl Said {
    /// Replaces a text, such as an address.
    pub fn replace(mut self, what: &str, with: &str) -> Said {
        for text in [&mut self.stdout, &mut self.stderr] {
            *text = replace(text, what, with);
        }
        self
    }

    /// Masks values that differ in every run.
    pub fn mask(mut self, address: &str, nobody: &str, servers: Servers) -> Said {
        if let Some(rest) = without_term(&self.stdout).filter(|_| servers == Servers::Different) {
            self.stdout = rest;
        }
        for text in [&mut self.stdout, &mut self.stderr] {
            // The replacements have the original length, so that lengths in binary output and widths of tables stay
            // the same.
            *text = replace(text, address, "127.0.0.1:@E@E@");
            *text = replace(text, nobody, "127.0.0.1:@X@X@");
            let Ok(plain) = String::from_utf8(text.clone()) else { continue };
            let mut usage = false;
            let mut table = Vec::new();
            let mut masked = String::new();
            // With ETCDCTL_DEBUG, etcdctl prints its variables. Go's gRPC prints many lines between them.
            let is_debugging = plain.contains("ETCDCTL_DEBUG=true\n");
            for line in plain.split_inclusive('\n') {
                if line.starts_with("Usage:") && !masked.contains("Error:") && !masked.contains("help topic") {
                    // Removes the lines above "Usage:", where the two clients may describe a command in other words.
                    masked.clear();
                }
                usage = (usage || is_start_of_usage(line)) && !line.starts_with("Error:");
                if usage {
                    if !masked.ends_with("<usage>\n") {
                        masked.push_str("<usage>\n");
                    }
                } else if (!is_debugging || line.starts_with("ETCDCTL_"))
                    && !OURS.iter().any(|ours| line.contains(ours))
                {
                    masked.push_str(&mask_line(line, &mut table, servers));
                }
            }
            *text = masked.into_bytes();
        }
        self
    }
}

/// Parts of lines that only one of the two clients prints: messages of Go's gRPC, errors of `stty`, which etcdctl
/// runs, a warning about a variable that newer etcdctls do not know, and two lines of our `make-mirror`.
const OURS: &[&str] =
    &["INFO: ", "WARNING: ", "stty: ", "\"ETCDCTL_API=", "mirrored up to revision ", "only the destination has"];

fn replace(text: &[u8], what: &str, with: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len());
    let mut rest = text;
    while !rest.is_empty() {
        if let Some(after) = rest.strip_prefix(what.as_bytes()) {
            out.extend_from_slice(with.as_bytes());
            rest = after;
        } else {
            out.push(rest[0]);
            rest = &rest[1..];
        }
    }
    out
}

fn mask_line(line: &str, table: &mut Vec<usize>, servers: Servers) -> String {
    if line.starts_with("{\"level\":") {
        return mask_log(line);
    }
    // The format of etcdctl 3.4's log: `2026-11-22 08:31:59.291938 W | pkg/flags: …`.
    if line.get(10..11) == Some(" ") && line.get(26..29).is_some_and(|level| level == " W " || level == " C ") {
        return format!("<time>{}", &line[26..]);
    }
    let different = servers == Servers::Different;
    let cells_end: &[char] =
        if line.starts_with(['│', '├', '└', '┌']) { &['│', '┬', '┼', '┴'] } else { &['|', '+'] };
    if line.starts_with(['|', '+', '│', '├', '└', '┌']) {
        // Masks the first horizontal rule of a table: only the row after it, with the titles, shows which columns
        // vary.
        let cells: Vec<&str> = line.trim_end().split(cells_end).collect();
        let vary: &[&str] =
            &["ID", "TOOK", "STORAGE VERSION", "DB SIZE", "IN USE", "PERCENTAGE NOT IN USE", "RAFT INDEX"];
        // The width of ERRORS depends on the server's build: Go's text for a message differs between builds.
        let also: &[&str] = if different { &["RAFT TERM", "VERSION", "QUOTA", "ERRORS"] } else { &[] };
        let is_head = line.starts_with(['|', '│']);
        if table.is_empty() && !is_head {
            return "<rule>\n".into();
        }
        let named = |(at, cell): (usize, &&str)| {
            let title = cell.trim();
            (vary.contains(&title) || also.contains(&title) || title == "RAFT APPLIED INDEX").then_some(at)
        };
        if table.is_empty() {
            *table = cells.iter().enumerate().filter_map(named).chain([usize::MAX]).collect();
        }
        // A row has an empty cell before its first separator. A rule begins with a corner and has no such cell.
        let shift = usize::from(line.starts_with(['├', '└']));
        let cell =
            |(at, cell): (usize, &&str)| if table.contains(&(at + shift)) { "*".to_string() } else { cell.to_string() };
        return cells.iter().enumerate().map(cell).collect::<Vec<_>>().join("│") + "\n";
    }
    let mut line = line.to_string();
    // Hides that etcdctl prints an empty list as `null`, and, depending on its build, two spaces before `alarm:`.
    if line == "null\n" {
        line = "[]\n".into();
    }
    line = line.replace("\"Events\":null", "\"Events\":[]").replace("  alarm:", " alarm:");
    if let Some(at) = line.find(". took ") {
        let end = at + 7 + line[at + 7..].find([' ', '\n']).unwrap();
        line.replace_range(at + 7..end, "*");
    }
    if let Some(at) = line.find("LeaseRevokeResponse (") {
        line = format!("{}LeaseRevokeResponse\n", &line[..at]);
    }
    // The indices of the masked columns of `endpoint status`. Older etcdctls print 10 columns instead of 16.
    let fields: Vec<&str> = line.trim_end_matches('\n').split(", ").collect();
    let vary: &[usize] = match (fields.len(), different) {
        (16, true) => &[2, 3, 4, 5, 6, 7, 10, 11, 12],
        (16, false) => &[3, 4, 5, 6, 11, 12],
        (10, _) => &[2, 3, 6, 7, 8],
        _ => &[],
    };
    if !vary.is_empty() && fields[0].contains("@E") {
        let fields = fields.iter().enumerate().map(|(at, field)| if vary.contains(&at) { "*" } else { field });
        line = fields.collect::<Vec<_>>().join(", ") + "\n";
    }
    // The random ID of an added member is padded to 16 columns.
    if let Some(id) = line.strip_prefix("Member ").and_then(|rest| rest.get(..16))
        && u64::from_str_radix(id.trim_start(), 16).is_ok()
    {
        line = line.replacen(id, &id.replace(' ', "0"), 1);
    }
    line = mask_ids(&line);
    let until_end = ["took = ", "\"Took\" : ", "\"DBSize\" : ", "\"DBSizeInUse\" : ", "\"StorageVersion\" : "];
    let index_end = ["\"RaftIndex\" : ", "\"RaftAppliedIndex\" : "];
    let until_comma = ["\"took\":\"", "\"dbSize\":", "\"dbSizeInUse\":", "\"raftIndex\":", "\"raftAppliedIndex\":"];
    let until_comma = until_comma.into_iter().chain(["\"storageVersion\":\""]);
    // Masks the remaining TTL of a lease in the format `fields`. `mask_ids` masks it in the other formats.
    if line.starts_with("\"TTL\" : ") && !line.ends_with("-1\n") {
        line = "\"TTL\" : *\n".into();
    }
    let versions = ["etcdctl version: ", "API version: "];
    let others_end: &[&str] =
        if different { &["\"RaftTerm\" : ", "\"Version\" : \"", "\"DBSizeQuota\" : "] } else { &[] };
    let others_comma: &[&str] =
        if different { &["\"raft_term\":", "\"raftTerm\":", "\"version\":\"", "\"dbSizeQuota\":"] } else { &[] };
    for marker in until_end.iter().chain(&index_end).chain(&versions).chain(others_end) {
        if let Some(at) = line.find(marker) {
            line = format!("{}*\n", &line[..at + marker.len()]);
        }
    }
    for marker in until_comma.chain(others_comma.iter().copied()) {
        let mut from = 0;
        while let Some(at) = line[from..].find(marker).map(|at| from + at + marker.len()) {
            let end = at + line[at..].find([',', '}', '"']).unwrap();
            line.replace_range(at..end, "*");
            from = at;
        }
    }
    line
}

/// Masks lease ids, keys of locks and elections, and remaining TTLs, which differ in every run.
fn mask_ids(line: &str) -> String {
    let mut out = String::new();
    let mut rest = line;
    while let Some(first) = rest.chars().next() {
        let run = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '=').unwrap_or(rest.len());
        let (word, after) = if run == 0 { rest.split_at(first.len_utf8()) } else { rest.split_at(run) };
        let is_hex = (12..17).contains(&word.len()) && word.bytes().all(|b| b.is_ascii_hexdigit());
        let is_decimal = (15..21).contains(&word.len()) && word.bytes().all(|b| b.is_ascii_digit());
        let is_key = word.len() >= 20 && out.ends_with("key\":\"");
        let is_ttl = ["remaining(", "\"ttl\":"].iter().any(|marker| out.ends_with(marker)) && word != "1";
        out.push_str(if is_hex || is_decimal || is_key || is_ttl { "*" } else { word });
        rest = after;
    }
    out
}

/// Masks a log line's time, stack trace, object address and local port.
pub fn mask_log(line: &str) -> String {
    let Ok(mut log) = serde_json::from_str::<BTreeMap<String, serde_json::Value>>(line) else { return line.into() };
    let iso = log.get("ts").is_some_and(|ts| ts.as_str().is_some_and(|ts| [24, 27].contains(&ts.len())));
    let epoch = log.get("ts").is_some_and(|ts| ts.as_f64().is_some_and(|ts| ts > 1.7e9));
    log.insert(
        "ts".into(),
        if iso {
            "iso"
        } else if epoch {
            "epoch"
        } else {
            "bad"
        }
        .into(),
    );
    log.remove("stacktrace");
    // An etcdctl that was built from Go modules has the module's version in the paths of its source files.
    if let Some(caller) = log.get("caller").and_then(|caller| caller.as_str()) {
        let caller = caller.replace("@v3.7.5", "");
        log.insert("caller".into(), caller.into());
    }
    if let Some(peer) = log.get("peer").and_then(|peer| peer.as_str()) {
        let (before, after) = peer.split_once("LocalAddr: ").unwrap_or((peer, ""));
        let after = after.split_once(',').map_or("", |(_, after)| after);
        let peer = format!("{before}LocalAddr: *,{after}");
        log.insert("peer".into(), peer.into());
    }
    if let Some(target) = log.get("target").and_then(|target| target.as_str()) {
        let target = target.strip_prefix("etcd-endpoints://0x").and_then(|rest| rest.split_once('/'));
        let target = target.map_or("bad", |(_, endpoint)| endpoint).to_string();
        log.insert("target".into(), target.into());
    }
    serde_json::to_string(&log).unwrap() + "\n"
}

/// Removes the raft term from the header of a protobuf response. Returns `None` if the header has no term.
fn without_term(bytes: &[u8]) -> Option<Vec<u8>> {
    let [10, length, rest @ ..] = bytes else { return None };
    let header = rest.get(..usize::from(*length))?;
    let term = header.iter().rposition(|&b| b == 0x20)?;
    Some([&header[..term], &rest[usize::from(*length)..]].concat())
}

/// Whether a description of a command begins in this line.
pub fn is_start_of_usage(line: &str) -> bool {
    line.starts_with("NAME:") || line.starts_with("Usage:")
}

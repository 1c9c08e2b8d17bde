//! The parts of the help that stand beside the command tree: tasks, details, examples and exit codes.

use std::collections::BTreeMap;

use crate::code;

/// An exit code and its meaning.
type Code = (u8, &'static str);

/// The headings of `--help`, each with its top-level commands in the order in which they are shown.
const TASKS: &[(&str, &[&str])] = &[
    ("Read and write keys", &["get", "put", "del", "txn", "watch"]),
    ("Coordinate clients", &["lease", "lock", "elect"]),
    ("Check a cluster", &["doctor", "top", "endpoint", "alarm", "check"]),
    ("Change members", &["member", "move-leader", "downgrade"]),
    ("Manage space and tenants", &["du", "compaction", "defrag", "tenant"]),
    ("Back up and restore", &["snapshot", "backups", "archive", "cluster"]),
    ("Undo a mistake", &["history", "diff", "undo"]),
    ("Inspect or repair a stopped member", &["verify", "hashkv", "log", "salvage"]),
    ("Control access", &["auth", "user", "role"]),
    ("Manage certificates", &["pki"]),
    ("Migrate data", &["import", "export", "migrate", "make-mirror"]),
    ("Use this program", &["help", "options", "completion", "version"]),
];

const COMMON: [Code; 3] = [
    (code::OK, "success"),
    (code::ERROR, "any other error, also a flag that does not parse"),
    (code::BAD_ARGS, "missing or invalid arguments"),
];
const UNCONFIRMED: Code = (code::ERROR, "refused, not confirmed, or another error");
const LOGIN: Code = (code::BAD_CONNECTION, "the login failed");
const FORMAT: Code = (code::BAD_FEATURE, "unsupported --write-out");

/// The commands that etcdctl and etcdutl lack: name, arguments of examples, and codes that extend or reword [`COMMON`].
const OWN: &[(&str, &[&str], &[Code])] = &[
    (
        "archive drill",
        &["file:///var/backups/archive"],
        &[
            (0, "the restored state equals the cluster's"),
            (1, "they differ, the archive lags or is another cluster's, there is no quorum, or another error"),
            FORMAT,
        ],
    ),
    ("archive list", &["file:///var/backups/archive"], &[FORMAT]),
    ("archive prune", &["file:///var/backups/archive --retention 24h --dry-run"], &[UNCONFIRMED]),
    (
        "archive restore",
        &["file:///var/backups/archive --to-time '10m ago' --data-dir restored.etcd"],
        &[(0, "restored, or with --if-needed, no restore is needed"), FORMAT],
    ),
    ("archive status", &["file:///var/backups/archive"], &[FORMAT]),
    (
        "archive verify",
        &["file:///var/backups/archive --newest"],
        &[(1, "an object is missing or damaged, the newest writes cannot be restored, or another error"), FORMAT],
    ),
    (
        "backups list",
        &["", "/var/backups/lockstep"],
        &[(2, "an endpoint does not answer, or the login failed"), FORMAT],
    ),
    (
        "backups now",
        &[""],
        &[(2, "the last endpoint does not answer and no other took a backup, or the login failed"), FORMAT],
    ),
    (
        "backups verify",
        &["/var/backups/lockstep"],
        &[(1, "a backup is damaged, a folder has none, or another error"), FORMAT],
    ),
    ("cluster recover", &["--dry-run"], &[UNCONFIRMED, (2, "no member of Lockstep answers"), FORMAT]),
    (
        "cluster restore",
        &["last.db --output new --initial-cluster a=http://a:2380,b=http://b:2380,c=http://c:2380"],
        &[],
    ),
    ("diff", &["--prefix /app/ --from '10m ago'"], &[(0, "success, whether or not keys differ"), LOGIN, FORMAT]),
    (
        "doctor",
        &["", "--data-dir default.etcd"],
        &[
            (0, "no problems: no findings, or only those of severity info"),
            (1, "nothing could be examined: no member answers, the directory cannot be read, or another error"),
            FORMAT,
            (10, "the worst finding is a warning: something needs attention"),
            (11, "a finding is critical: requests fail, data is damaged, or the member cannot start"),
        ],
    ),
    ("du", &["/registry/ --depth 2", "--source backup.db"], &[LOGIN, FORMAT]),
    ("export", &["--data-dir /var/lib/lockstep/data --to-etcd /var/lib/etcd/exported"], &[]),
    (
        "history",
        &["/app/size", "--prefix /app/ --from '10m ago' --to '5m ago' --source s3://backups/etcd"],
        &[LOGIN, FORMAT],
    ),
    (
        "import",
        &["--check", "--from-etcd /var/lib/etcd/default --data-dir /var/lib/lockstep/data"],
        &[
            (0, "success; with --check, the next step is safe"),
            (1, "--check has found an obstacle, or another error"),
            (2, "no endpoint answers --check, or the login failed"),
            FORMAT,
        ],
    ),
    ("log dump", &["--data-dir default.etcd --entry-type IRRPut,IRRTxn"], &[FORMAT]),
    (
        "member replace",
        &["m3 --peer-urls http://10.0.0.4:2380"],
        &[UNCONFIRMED, LOGIN, FORMAT, (5, "the new member is not ready after --wait; it stays a learner")],
    ),
    ("member retain", &["http://a:2380 http://b:2380 http://c:2380 --dry-run"], &[UNCONFIRMED, LOGIN, FORMAT]),
    ("pki ca", &["--dir pki"], &[]),
    (
        "pki check",
        &["pki"],
        &[(0, "no findings, or only warnings"), (1, "something will not work, or another error"), FORMAT],
    ),
    ("pki issue", &["client --name alice"], &[]),
    ("pki renew", &["pki/alice.pem"], &[]),
    ("pki revoke", &["pki/alice.pem"], &[]),
    ("pki show", &["pki"], &[FORMAT]),
    (
        "salvage",
        &["--data-dir damaged.etcd --output default.etcd --backup backup.db"],
        &[
            (0, "the directory was made, and nothing is lost"),
            (1, "an error; no directory was made"),
            (4, "unknown --write-out"),
            (10, "the directory was made, but something is lost or doubtful"),
        ],
    ),
    ("tenant add", &["shop --prefix /shop/ --users shop-api --max-bytes 2GiB --write-rate 500"], &[LOGIN, FORMAT]),
    ("tenant delete", &["shop"], &[LOGIN, FORMAT]),
    ("tenant get", &["shop"], &[LOGIN, FORMAT]),
    ("tenant list", &["-w table"], &[LOGIN, FORMAT]),
    ("tenant set", &["shop --max-keys 100k"], &[LOGIN, FORMAT]),
    (
        "top",
        &["--cluster", "--callers --once"],
        &[
            (0, "a member has told its status, healthy or not, or the live view was ended"),
            (2, "no member has told its status"),
            FORMAT,
        ],
    ),
    (
        "undo",
        &[
            "--prefix /app/ --to-time '10m ago' --dry-run",
            "/app/size --source backup.db",
            "--kubernetes-namespace shop",
        ],
        &[
            (0, "success, or nothing to undo"),
            (1, "some keys of the plan were left alone or deleted again, it was not confirmed, or another error"),
            LOGIN,
            FORMAT,
        ],
    ),
    ("verify", &["--data-dir default.etcd"], &[(1, "the directory is damaged or in use, or another error")]),
];

/// Rules, limits and formats that follow the description of these commands, in this order.
const DETAILS: &[(&[&str], &str)] = &[
    (&["archive drill"], include_str!("guide/archive-drill.txt")),
    (&["archive list"], include_str!("guide/archive-list.txt")),
    (&["archive prune"], include_str!("guide/archive-prune.txt")),
    (&["archive restore"], include_str!("guide/archive-restore.txt")),
    (&["archive status"], include_str!("guide/buckets.txt")),
    (&["archive verify"], include_str!("guide/archive-verify.txt")),
    (&["backups list"], include_str!("guide/backups-list.txt")),
    (&["backups now"], include_str!("guide/backups-now.txt")),
    (&["backups verify"], include_str!("guide/backups-verify.txt")),
    (&["cluster recover"], include_str!("guide/cluster-recover.txt")),
    (&["compaction"], include_str!("guide/compaction.txt")),
    (&["defrag"], include_str!("guide/defrag.txt")),
    (&["doctor"], include_str!("guide/doctor.txt")),
    (&["export"], include_str!("guide/export.txt")),
    (&["endpoint hashkv"], include_str!("guide/hashkv.txt")),
    (&["import"], include_str!("guide/import.txt")),
    (&["make-mirror"], include_str!("guide/make-mirror.txt")),
    (&["member promote"], include_str!("guide/member-promote.txt")),
    (&["migrate"], include_str!("guide/migrate.txt")),
    (&["salvage"], include_str!("guide/salvage.txt")),
    (&["snapshot restore"], include_str!("guide/snapshot-restore.txt")),
    (&["snapshot save"], include_str!("guide/snapshot-save.txt")),
    (&["snapshot status"], include_str!("guide/snapshot-status.txt")),
    (&["tenant add"], include_str!("guide/tenant.txt")),
    (&["top"], include_str!("guide/top.txt")),
    (&["undo"], include_str!("guide/undo.txt")),
    (&["member replace", "member retain"], include_str!("guide/removal.txt")),
    (&["diff", "history"], include_str!("guide/see-undo.txt")),
    (&["archive restore", "undo"], include_str!("guide/times.txt")),
];

/// A command's own description, followed by its [`DETAILS`].
pub(crate) fn description(command: &str, own: &str) -> String {
    let details = DETAILS.iter().filter(|(names, _)| names.contains(&command)).map(|(_, text)| text.trim_end());
    Vec::from_iter([own.trim_end()].into_iter().chain(details).filter(|text| !text.is_empty())).join("\n\n")
}

/// Lists commands, given by name and summary, under their tasks. Only the line of a command begins with a tab.
pub(crate) fn by_task(mut commands: Vec<(String, &str)>) -> String {
    let width = commands.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    let row = |(name, short): (String, &str)| format!("\t{name:width$}  {short}\n");
    let mut sections = Vec::new();
    for (task, words) in TASKS {
        let mut rows = String::new();
        for word in *words {
            rows.extend(commands.extract_if(.., |(name, _)| name.split(' ').next() == Some(word)).map(row));
        }
        sections.push((*task, rows));
    }
    // A program that uses the library can have a tree of its own.
    sections.push(("Other", commands.into_iter().map(row).collect()));
    sections.retain(|(_, rows)| !rows.is_empty());
    Vec::from_iter(sections.iter().map(|(task, rows)| format!("  {task}:\n{rows}"))).join("\n")
}

/// Two sections of a command's help. Empty for the commands of etcdctl and etcdutl.
pub(crate) fn examples_and_codes(command: &str, program: &str) -> String {
    let Some((_, examples, codes)) = OWN.iter().find(|(name, ..)| *name == command) else { return String::new() };
    let mut text = String::from("EXAMPLES:\n");
    for arguments in *examples {
        text += format!("\t$ {program} {command} {arguments}").trim_end();
        text.push('\n');
    }
    text += "\nEXIT CODES:\n";
    let mut meanings = BTreeMap::from(COMMON);
    meanings.extend(codes.iter().copied());
    text.extend(meanings.iter().map(|(code, meaning)| format!("\t{code:<3}  {meaning}\n")));
    text + "\n"
}

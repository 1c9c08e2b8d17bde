//! `du`: the keys and the history below a prefix, as a tree of its largest folders, or by key or namespace.

use std::collections::BTreeMap;

use lockstep_core::mvcc::folders::{self, Folder, MAX_KEY_BYTES};
use lockstep_host::golang::{human_bytes, printable};
use lockstep_proto::locksteppb::{SizesRequest, SizesResponse};
use serde_json::{Value, json};

use super::archive::{IDENTITY, INSTANCE, TIMELINE};
use super::snapshot::{ANY_DIGEST, failed};
use super::undo::reader::{Reader, SOURCE};
use crate::flags::{Flags, Kind, flag};
use crate::printer::Format;
use crate::tree::Command;
use crate::{Action, Context, Failure, code, emit, leaf, say_error};

pub(crate) const COMMAND: Command = Command {
    flags: &[
        flag("by", Kind::Text, "folder", "what a row sums up (folder; key; namespace, of Kubernetes)"),
        flag("depth", Kind::Count32, "3", "levels of folders below the prefix"),
        flag("limit", Kind::Count32, "40", "most rows to show; the smallest folders are summed up"),
        flag("sort-by", Kind::Text, "bytes", "what makes a row large (bytes, which is the total; keys)"),
        SOURCE,
        flag("snapshot", Kind::Text, "", "the same as --source"),
        ANY_DIGEST,
        IDENTITY,
        INSTANCE,
        TIMELINE,
    ],
    long: "A folder is a prefix that ends with a slash. Its size is that of the present keys and values. Its history
is the former values and deletions, which a compaction removes. The total adds 40 bytes a row, and is about what the
folder takes of the quota. The three largest keys and Kubernetes namespaces follow the tree; other formats than simple
have them only with --by. With authentication, the user must be allowed to read the whole prefix.
",
    ..leaf("du", "[prefix] [options]", "Shows which prefixes take the space", Action::Run(run))
};

const HEAD: [&str; 5] = ["total", "size", "keys", "history", "revisions"];
/// So many keys and namespaces follow the tree.
const SUMMARY_ROWS: u32 = 3;
const OLD_MEMBER: &str =
    "the release of this member counts no single keys or namespaces. `du --source` does, in a snapshot of it";

/// What a row sums up.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unit {
    Folder,
    Key,
    Namespace,
}

fn run(context: &mut Context) -> Result<(), Failure> {
    let (unit, mut request) = request(&context.flags).map_err(|text| Failure::new(code::BAD_ARGS, text))?;
    let reader = Reader::open(context, "snapshot")?;
    let is_simple = context.printer.format == Format::Simple;
    if unit == Unit::Folder && is_simple {
        (request.key_limit, request.namespace_limit, request.is_brief) = (SUMMARY_ROWS, SUMMARY_ROWS, true);
    }
    let SizesResponse { folders: mut found, keys, namespaces } = match reader {
        Reader::Cluster(client) => client.sizes(request.clone())?,
        Reader::Stored(stored) => stored.read(0, |view| Ok(folders::sizes(view, &request)))?,
    };
    // Each key is in a folder and in a row by namespace, so only a member that ignores the request returns neither.
    let is_old_member = !found.is_empty() && keys.is_empty() && namespaces.is_empty();
    match unit {
        Unit::Folder => {}
        _ if is_old_member => return Err(failed(OLD_MEMBER.to_owned())),
        Unit::Key => found = keys.clone(),
        Unit::Namespace => found = namespaces.clone(),
    }
    if found.iter().any(|folder| folder.total_bytes == 0) {
        say_error("Warning: the release of this member counts no history. `du --source` does, in a snapshot of it.");
        found.iter_mut().for_each(|folder| folder.total_bytes = folder.bytes);
    } else if is_old_member && is_simple {
        say_error(&format!("Warning: {OLD_MEMBER}."));
    }
    if found.is_empty() && unit == Unit::Folder {
        found.push(Folder { prefix: request.prefix, ..Folder::default() });
    }
    if !is_simple {
        let row = |folder: &Folder| [&cells(figures(folder))[..], &[unit.name(&folder.prefix)]].concat();
        let head = [&HEAD[..], &[unit.title()]].concat();
        let json: Value = found.iter().map(|row| unit.json(row)).collect();
        return context.printer.listing(&head, found.iter().map(row).collect(), &json);
    }
    let mut text = if unit == Unit::Folder { Tree::new(&found).text() } else { unit.list(&found, "") };
    if unit == Unit::Folder && !keys.is_empty() {
        text += &format!("\n{}", Unit::Key.list(&keys, "LARGEST "));
    }
    if unit == Unit::Folder && namespaces.iter().any(|row| !split_scope(&row.prefix).1.is_empty()) {
        text += &format!("\n{}", Unit::Namespace.list(&namespaces, "LARGEST "));
    }
    emit(text.as_bytes());
    Ok(())
}

fn request(flags: &Flags) -> Result<(Unit, SizesRequest), &'static str> {
    let prefix = match flags.args.as_slice() {
        [] => Vec::new(),
        [prefix] => prefix.clone(),
        _ => return Err("du accepts one prefix; a file is named with --source"),
    };
    let by_keys = match &*flags.text("sort-by").to_lowercase() {
        "bytes" => false,
        "keys" => true,
        _ => return Err("--sort-by must be bytes or keys"),
    };
    let limit = flags.int("limit") as u32;
    let root = SizesRequest { prefix, limit, by_keys, ..SizesRequest::default() };
    folders::check(&root)?;
    match &*flags.text("by").to_lowercase() {
        "folder" => Ok((Unit::Folder, SizesRequest { depth: flags.int("depth") as u32, ..root })),
        "key" | "namespace" if flags.changed("depth") => Err("--depth requires --by folder"),
        "key" if by_keys => Err("--by key can only sort by bytes"),
        "key" => Ok((Unit::Key, SizesRequest { key_limit: limit, ..root })),
        "namespace" => Ok((Unit::Namespace, SizesRequest { namespace_limit: limit, ..root })),
        _ => Err("--by must be folder, key or namespace"),
    }
}

impl Unit {
    fn title(self) -> &'static str {
        match self {
            Unit::Folder => "prefix",
            Unit::Key => "key",
            Unit::Namespace => "namespace",
        }
    }

    fn name(self, prefix: &[u8]) -> String {
        match (self, split_scope(prefix)) {
            (Unit::Folder, _) => printable(prefix),
            (Unit::Key, _) => key_name(prefix),
            (Unit::Namespace, (b"", _)) => "(other keys)".to_owned(),
            (Unit::Namespace, (registry, namespace)) => {
                let name = if namespace.is_empty() { "(cluster-scoped)".to_owned() } else { printable(namespace) };
                if registry == b"/registry/" { name } else { format!("{name}  in {}", printable(registry)) }
            }
        }
    }

    fn list(self, rows: &[Folder], before_title: &str) -> String {
        let head = line(HEAD.map(str::to_uppercase), &format!("{before_title}{}", self.title().to_uppercase()));
        rows.iter().fold(head, |text, row| text + &line(cells(figures(row)), &self.name(&row.prefix)))
    }

    fn json(self, Folder { prefix, keys, bytes, history_revisions, history_bytes, total_bytes }: &Folder) -> Value {
        let (registry, namespace) = split_scope(prefix);
        let or_null = |name: &[u8]| (!name.is_empty()).then(|| printable(name));
        let mut row = match self {
            Unit::Folder => json!({ "prefix": printable(prefix), "resource": folders::resource(prefix) }),
            Unit::Key => json!({ "key": key_name(prefix) }),
            Unit::Namespace => json!({ "registry": or_null(registry), "namespace": or_null(namespace) }),
        };
        let names = ["keys", "bytes", "history_revisions", "history_bytes", "total_bytes"];
        for (name, figure) in names.into_iter().zip([keys, bytes, history_revisions, history_bytes, total_bytes]) {
            row[name] = json!(figure);
        }
        row
    }
}

/// The name of one of the largest keys, of which a member sends only the beginning.
pub(super) fn key_name(key: &[u8]) -> String {
    if key.len() > MAX_KEY_BYTES { printable(&key[..MAX_KEY_BYTES]) + "…" } else { printable(key) }
}

/// The registry and the namespace of a row by namespace.
fn split_scope(prefix: &[u8]) -> (&[u8], &[u8]) {
    prefix.split_at(folders::registry(prefix).map_or(0, <[u8]>::len))
}

/// In the order of [`HEAD`].
fn figures(folder: &Folder) -> [u64; 5] {
    [folder.total_bytes, folder.bytes, folder.keys, folder.history_bytes, folder.history_revisions]
}

fn cells([total, size, keys, history, revisions]: [u64; 5]) -> [String; 5] {
    [human_bytes(total), human_bytes(size), keys.to_string(), human_bytes(history), revisions.to_string()]
}

fn line([total, size, keys, history, revisions]: [String; 5], name: &str) -> String {
    format!("{total:>8} {size:>8} {keys:>10} {history:>8} {revisions:>10}  {name}\n")
}

struct Tree<'a> {
    /// The first one is the root.
    folders: &'a [Folder],
    /// The positions of those in each folder.
    inner: Vec<Vec<usize>>,
}

impl Tree<'_> {
    /// A folder must come before those in it.
    fn new(folders: &[Folder]) -> Tree<'_> {
        let (mut inner, mut known) = (vec![Vec::new(); folders.len()], BTreeMap::<&[u8], usize>::new());
        for (at, Folder { prefix, .. }) in folders.iter().enumerate() {
            if let Some(outer) = (0..prefix.len()).rev().find_map(|length| known.get(&prefix[..length])) {
                inner[*outer].push(at);
            }
            known.insert(prefix, at);
        }
        Tree { folders, inner }
    }

    fn text(&self) -> String {
        let mut out = line(HEAD.map(str::to_uppercase), "PREFIX");
        self.draw(&mut out, 0, 0, ["", ""]);
        out
    }

    /// Leaves out the first `known` bytes of the name. The margins are for this folder, and for those in it.
    fn draw(&self, out: &mut String, at: usize, known: usize, [margin, below]: [&str; 2]) {
        let size = |at: &usize| figures(&self.folders[*at]);
        let (prefix, inner) = (&self.folders[at].prefix, &self.inner[at]);
        let name = if prefix.is_empty() { "(all keys)".to_owned() } else { printable(&prefix[known..]) };
        let resource = folders::resource(prefix).filter(|resource| !name.ends_with(&format!("{resource}/")));
        let resource = resource.map(|name| format!("  ({name})")).unwrap_or_default();
        *out += &line(cells(size(&at)), &format!("{margin}{name}{resource}"));
        let less = |rest: [u64; 5], part: [u64; 5]| std::array::from_fn(|nth| rest[nth].saturating_sub(part[nth]));
        let rest = inner.iter().map(size).fold(size(&at), less);
        for next in inner {
            let marks =
                if Some(next) == inner.last() && rest[0] == 0 { ["└─ ", "   "] } else { ["├─ ", "│  "] };
            let [own, further] = marks.map(|mark| format!("{below}{mark}"));
            self.draw(out, *next, prefix.len(), [&own, &further]);
        }
        if !inner.is_empty() && rest[0] > 0 {
            *out += &line(cells(rest), &format!("{below}└─ (others)"));
        }
    }
}

//! `du`: the keys and the history below a prefix, as a tree of its largest folders.

use std::collections::BTreeMap;

use lockstep_core::mvcc::folders::{self, By, Folder, Largest};
use lockstep_host::golang::{human_bytes, printable};
use lockstep_proto::locksteppb::SizesRequest;
use serde_json::json;

use super::archive::{IDENTITY, INSTANCE, TIMELINE};
use super::snapshot::ANY_DIGEST;
use super::undo::reader::{Reader, SOURCE};
use crate::flags::{Kind, flag};
use crate::printer::Format;
use crate::tree::Command;
use crate::{Action, Context, Failure, code, emit, leaf, say_error};

pub(crate) const COMMAND: Command = Command {
    flags: &[
        flag("depth", Kind::Count32, "3", "levels of folders below the prefix"),
        flag("limit", Kind::Count32, "40", "most folders to show; the smallest are summed up"),
        flag("sort-by", Kind::Text, "bytes", "what makes a folder large (bytes, which is the total; keys)"),
        SOURCE,
        flag("snapshot", Kind::Text, "", "the same as --source"),
        ANY_DIGEST,
        IDENTITY,
        INSTANCE,
        TIMELINE,
    ],
    long: "A folder is a prefix that ends with a slash. Its size is that of the present keys and values. Its history
is the former values and deletions, which a compaction removes. The total adds 40 bytes a row, and is about what the
folder takes of the quota. With authentication, the user must be allowed to read the whole prefix.
",
    ..leaf("du", "[prefix] [options]", "Shows which prefixes take the space", Action::Run(run))
};

const HEAD: [&str; 5] = ["total", "size", "keys", "history", "revisions"];

fn run(context: &mut Context) -> Result<(), Failure> {
    let (flags, refused) = (&context.flags, |text| Failure::new(code::BAD_ARGS, text));
    let prefix = match flags.args.as_slice() {
        [] => Vec::new(),
        [prefix] => prefix.clone(),
        _ => return Err(refused("du accepts one prefix; a file is named with --source")),
    };
    let by = match &*flags.text("sort-by").to_lowercase() {
        "bytes" => By::Bytes,
        "keys" => By::Keys,
        _ => return Err(refused("--sort-by must be bytes or keys")),
    };
    let (depth, limit) = (flags.int("depth") as u32, flags.int("limit") as u32);
    folders::check(&prefix, limit as usize).map_err(refused)?;
    let mut found = match Reader::open(context, "snapshot")? {
        Reader::Cluster(client) => {
            client.sizes(SizesRequest { prefix: prefix.clone(), depth, limit, by_keys: by == By::Keys })?.folders
        }
        Reader::Stored(stored) => {
            let largest = Largest::new(by, limit as usize);
            stored.read(0, |view| Ok(folders::tree(view, &prefix, depth as usize, largest)))?
        }
    };
    if found.iter().any(|folder| folder.total_bytes == 0) {
        say_error("Warning: the release of this member counts no history. `du --source` does, in a snapshot of it.");
        found.iter_mut().for_each(|folder| folder.total_bytes = folder.bytes);
    }
    if found.is_empty() {
        found.push(Folder { prefix, ..Folder::default() });
    }
    if context.printer.format == Format::Simple {
        emit(Tree::new(&found).text().as_bytes());
        return Ok(());
    }
    let row = |folder: &Folder| [&cells(figures(folder))[..], &[printable(&folder.prefix)]].concat();
    let json = |Folder { prefix, keys, bytes, history_revisions, history_bytes, total_bytes }: &Folder| {
        json!({
            "prefix": printable(prefix), "resource": folders::resource(prefix), "keys": keys, "bytes": bytes,
            "history_revisions": history_revisions, "history_bytes": history_bytes, "total_bytes": total_bytes,
        })
    };
    let head = [&HEAD[..], &["prefix"]].concat();
    context.printer.listing(&head, found.iter().map(row).collect(), &found.iter().map(json).collect())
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

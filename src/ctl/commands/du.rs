//! `du`: the keys and bytes below a prefix, as a tree of its largest folders.

use std::collections::BTreeMap;
use std::path::Path;

use lockstep_core::mvcc::Size;
use lockstep_core::mvcc::folders::{self, By, Folder, Largest};
use lockstep_host::golang::{human_bytes, printable};
use lockstep_proto::locksteppb::SizesRequest;
use serde_json::json;

use super::snapshot::{ANY_DIGEST, check_digest, failed, path_of};
use crate::client::Client;
use crate::flags::{Kind, flag};
use crate::offline::file::{self, Snapshot};
use crate::printer::Format;
use crate::progress::Stages;
use crate::tree::Command;
use crate::{Action, Context, Failure, code, emit, leaf};

pub(crate) const COMMAND: Command = Command {
    flags: &[
        flag("depth", Kind::Count32, "3", "levels of folders below the prefix"),
        flag("limit", Kind::Count32, "40", "most folders to show; the smallest are summed up"),
        flag("sort-by", Kind::Text, "bytes", "what makes a folder large (bytes, keys)"),
        flag("snapshot", Kind::Text, "", "read this snapshot file, of Lockstep or etcd, instead of a cluster"),
        ANY_DIGEST,
    ],
    long: "A folder is a prefix that ends with a slash. Bytes are those of the present keys and values, without
history and before compression. With authentication, the user must be allowed to read the whole prefix.
",
    ..leaf("du", "[prefix] [options]", "Shows which prefixes take the space", Action::Run(run))
};

fn run(context: &mut Context) -> Result<(), Failure> {
    let (flags, refused) = (&context.flags, |text| Failure::new(code::BAD_ARGS, text));
    let prefix = match flags.args.as_slice() {
        [] => Vec::new(),
        [prefix] => prefix.clone(),
        _ => return Err(refused("du accepts one prefix; a file is named with --snapshot")),
    };
    let by = match &*flags.text("sort-by").to_lowercase() {
        "bytes" => By::Bytes,
        "keys" => By::Keys,
        _ => return Err(refused("--sort-by must be bytes or keys")),
    };
    let (depth, limit) = (flags.int("depth") as u32, flags.int("limit") as u32);
    folders::check(&prefix, limit as usize).map_err(refused)?;
    let mut found = if flags.changed("snapshot") {
        context.printer.choose(&flags.text("write-out"), false)?;
        let (path, mut largest) = (path_of(flags.bytes("snapshot")), Largest::new(by, limit as usize));
        let sizes = sizes_in(&path, &prefix).map_err(|why| failed(format!("--snapshot {}: {why}", path.display())))?;
        check_digest(flags, &path)?;
        sizes
            .into_iter()
            .for_each(|(key, bytes)| largest.add_below(&prefix, depth as usize, &key, Size { keys: 1, bytes }));
        largest.finish()
    } else {
        Client::open(context)?
            .sizes(SizesRequest { prefix: prefix.clone(), depth, limit, by_keys: by == By::Keys })?
            .folders
    };
    if found.is_empty() {
        found.push(Folder { prefix, ..Folder::default() });
    }
    if context.printer.format == Format::Simple {
        emit(Tree::new(&found).text().as_bytes());
        return Ok(());
    }
    let row = |folder: &Folder| vec![human_bytes(folder.bytes), folder.keys.to_string(), printable(&folder.prefix)];
    let json = |Folder { prefix, keys, bytes }: &Folder| {
        let resource = folders::resource(prefix);
        json!({ "prefix": printable(prefix), "resource": resource, "keys": keys, "bytes": bytes })
    };
    context.printer.listing(
        &["size", "keys", "prefix"],
        found.iter().map(row).collect(),
        &found.iter().map(json).collect(),
    )
}

/// The keys with this prefix that exist in a snapshot, each with its length and that of its value.
fn sizes_in(path: &Path, prefix: &[u8]) -> Result<BTreeMap<Box<[u8]>, u64>, file::Error> {
    let snapshot = Snapshot::open(path, "open")?;
    let (etcd, mut sizes, mut progress, mut read) = (snapshot.etcd()?, BTreeMap::new(), Stages::default(), 0);
    for row in etcd.key_rows()? {
        let row = row?;
        let header = row.header();
        match header.value_bytes(row.value.len()).filter(|_| !row.is_deletion && header.key.starts_with(prefix)) {
            Some(bytes) => sizes.insert(header.key.into(), (header.key.len() + bytes) as u64),
            None => sizes.remove(header.key),
        };
        read += row.value.len() as u64;
        progress.share("reading the snapshot", read, snapshot.bytes());
    }
    Ok(sizes)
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
        let mut out = format!("{:>8} {:>10}  PREFIX\n", "SIZE", "KEYS");
        self.draw(&mut out, 0, 0, ["", ""]);
        out
    }

    /// Leaves out the first `known` bytes of the name. The margins are for this folder, and for those in it.
    fn draw(&self, out: &mut String, at: usize, known: usize, [margin, below]: [&str; 2]) {
        let line = |size: Size, name: String| format!("{:>8} {:>10}  {name}\n", human_bytes(size.bytes), size.keys);
        let size = |at: &usize| Size { keys: self.folders[*at].keys, bytes: self.folders[*at].bytes };
        let (prefix, inner) = (&self.folders[at].prefix, &self.inner[at]);
        let name = if prefix.is_empty() { "(all keys)".to_owned() } else { printable(&prefix[known..]) };
        let resource = folders::resource(prefix).filter(|resource| !name.ends_with(&format!("{resource}/")));
        *out += &line(
            size(&at),
            format!("{margin}{name}{}", resource.map(|name| format!("  ({name})")).unwrap_or_default()),
        );
        let rest = size(&at) - inner.iter().map(size).sum();
        for next in inner {
            let marks =
                if Some(next) == inner.last() && rest.keys == 0 { ["└─ ", "   "] } else { ["├─ ", "│  "] };
            let [own, further] = marks.map(|mark| format!("{below}{mark}"));
            self.draw(out, *next, prefix.len(), [&own, &further]);
        }
        if !inner.is_empty() && rest.keys > 0 {
            *out += &line(rest, format!("{below}└─ (others)"));
        }
    }
}

//! `get`: reads a key, a range or a prefix. Flags choose the revision, and sort, limit or count the results.

use std::io::IsTerminal;

use bytes::Bytes;
use lockstep_core::member::apply::range::range;
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::{RangeOptions, Read};
use lockstep_host::golang::quote;
use lockstep_proto::etcdserverpb::RangeRequest;
use lockstep_proto::etcdserverpb::range_request::{SortOrder, SortTarget};

use super::archive::{IDENTITY, INSTANCE, TIMELINE};
use super::decode;
use super::snapshot::{ANY_DIGEST, failed};
use super::undo::reader::{Reader, SOURCE};
use super::widen;
use crate::flags::{Flag, Flags, Kind, flag};
use crate::printer::{Format, Printer};
use crate::{Context, Failure, code};

const PAGE_KEYS: usize = 500;

pub static FLAGS: &[Flag] = &[
    flag("consistency", Kind::Text, "l", "linearizable (l) or serializable (s) read"),
    flag("order", Kind::Text, "", "order of the results: ASCEND or DESCEND (ASCEND by default)"),
    flag("sort-by", Kind::Text, "", "what to sort by: CREATE, KEY, MODIFY, VALUE or VERSION"),
    flag("limit", Kind::Int, "0", "maximum number of results"),
    flag("prefix", Kind::Bool, "false", "get every key that begins with the given one"),
    flag("from-key", Kind::Bool, "false", "get every key from the given one on, in byte order"),
    flag("rev", Kind::Int, "0", "the revision to read at"),
    flag("keys-only", Kind::Bool, "false", "get the keys without their values"),
    flag("count-only", Kind::Bool, "false", "get the count only"),
    flag("print-value-only", Kind::Bool, "false", "print values only, with the \"simple\" output format"),
    flag("min-create-rev", Kind::Int, "0", "leave out keys created before this revision"),
    flag("max-create-rev", Kind::Int, "0", "leave out keys created after this revision"),
    flag("min-mod-rev", Kind::Int, "0", "leave out keys modified before this revision"),
    flag("max-mod-rev", Kind::Int, "0", "leave out keys modified after this revision"),
    flag("stream", Kind::Bool, "false", "receive the result in chunks"),
    decode::FLAG,
    SOURCE,
    ANY_DIGEST,
    IDENTITY,
    INSTANCE,
    TIMELINE,
];

pub fn run(context: &mut Context) -> Result<(), Failure> {
    let request = request(&context.flags)?;
    if context.flags.bool(decode::FLAG.name) {
        return decode::run(context, request);
    }
    match Reader::open(context, SOURCE.name)? {
        Reader::Cluster(client) => {
            let streams = context.flags.bool("stream");
            let response = if streams { client.range_stream(request)? } else { client.range(request)? };
            choose_output(context)?.range(&response)
        }
        Reader::Stored(stored) => {
            let printer = choose_output(context)?;
            stored.read(request.revision, |view| print_stored(printer, view, request))
        }
    }
}

fn choose_output(context: &mut Context) -> Result<&Printer, Failure> {
    let printer = &mut context.printer;
    if context.flags.bool("count-only") && printer.format != Format::Fields {
        return Err(Failure::new(code::BAD_ARGS, "--count-only is only for `--write-out=fields`"));
    }
    if context.flags.bool("print-value-only") {
        if printer.format != Format::Simple {
            return Err(Failure::new(code::BAD_ARGS, "print-value-only is only for `--write-out=simple`"));
        }
        printer.value_only = true;
    }
    Ok(printer)
}

/// Whole lists in the order of keys are printed in pages. On a terminal, texts with control characters are quoted.
fn print_stored(printer: &Printer, view: &View, request: RangeRequest) -> Result<(), Failure> {
    let is_read_by_a_person = printer.format == Format::Simple && !printer.hex && std::io::stdout().is_terminal();
    let read = |request: &RangeRequest| {
        let mut response = range(view, request).map_err(failed)?;
        let texts = response.kvs.iter_mut().flat_map(|kv| [&mut kv.key, &mut kv.value]).filter(|_| is_read_by_a_person);
        for text in texts {
            if !str::from_utf8(text).is_ok_and(|it| it.chars().all(|c| !c.is_control() || c == '\n' || c == '\t')) {
                *text = quote(text).into();
            }
        }
        Ok(response)
    };
    if !is_whole_list(&request) || !matches!(printer.format, Format::Simple | Format::Json) {
        return printer.range(&read(&request)?);
    }
    printer.pages(stored_pages(view, &request).map(|page| read(&page?)))
}

/// Whether a request is for all keys of a range, in their order. Such a list can be read in pages.
pub(super) fn is_whole_list(request: &RangeRequest) -> bool {
    let is_in_order = request.sort_target() == SortTarget::Key && request.sort_order() != SortOrder::Descend;
    is_in_order && !request.range_end.is_empty() && request.limit == 0 && !request.count_only
}

/// The requests for the pages of a whole list.
pub(super) fn stored_pages(view: &View, request: &RangeRequest) -> impl Iterator<Item = Result<RangeRequest, Failure>> {
    let mut next = Some(request.key.clone());
    std::iter::from_fn(move || {
        let (key, options) =
            (next.take()?, RangeOptions { rev: request.revision, limit: PAGE_KEYS, ..Default::default() });
        Some(view.heads(&key, &request.range_end, options).map_err(failed).map(|heads| {
            next = heads.kvs.get(PAGE_KEYS - 1).map(|last| Bytes::from([&last.key[..], b"\0"].concat()));
            RangeRequest { key, range_end: next.clone().unwrap_or(request.range_end.clone()), ..request.clone() }
        }))
    })
}

/// Builds the request from flags and arguments.
pub fn request(flags: &Flags) -> Result<RangeRequest, Failure> {
    let Some(key) = flags.args.first() else {
        let text = "get command needs one argument as key and an optional argument as range_end";
        return Err(Failure::new(code::BAD_ARGS, text));
    };
    let (prefix, from_key) = (flags.bool("prefix"), flags.bool("from-key"));
    let both = |a: &str, b: &str| {
        let text = format!("`--{a}` and `--{b}` cannot be set at the same time, choose one");
        Err(Failure::new(code::BAD_ARGS, text))
    };
    if prefix && from_key {
        return both("prefix", "from-key");
    }
    if flags.bool("keys-only") && flags.bool("count-only") {
        return both("keys-only", "count-only");
    }
    let serializable = match flags.bytes("consistency") {
        b"s" => true,
        b"l" => false,
        other => {
            let text = format!("unknown consistency flag {}", quote(other));
            return Err(Failure::new(code::BAD_FEATURE, text));
        }
    };
    let end = flags.args.get(1).map(Vec::as_slice);
    if end.is_some() && (prefix || from_key) {
        let text = "too many arguments, only accept one argument when `--prefix` or `--from-key` is set";
        return Err(Failure::new(code::BAD_ARGS, text));
    }
    let order = match flags.text("order").to_uppercase().as_str() {
        "" => SortOrder::None,
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        _ => return Err(Failure::new(code::BAD_FEATURE, format!("bad sort order {}", flags.text("order")))),
    };
    let target = match flags.text("sort-by").to_uppercase().as_str() {
        "" | "KEY" => SortTarget::Key,
        "CREATE" => SortTarget::Create,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        _ => return Err(Failure::new(code::BAD_FEATURE, format!("bad sort target {}", flags.text("sort-by")))),
    };
    // A range is in ascending order of its keys anyway. So, as in Go's client, the request does not ask for this order.
    let order = if target == SortTarget::Key && order == SortOrder::Ascend { SortOrder::None } else { order };
    for (what, least, most) in [("Create", "min-create-rev", "max-create-rev"), ("Mod", "min-mod-rev", "max-mod-rev")] {
        let (least, most) = (flags.int(least), flags.int(most));
        if most > 0 && least > most {
            let text = format!("getMin{what}Rev(={least}) > getMax{what}Rev(={most})");
            return Err(Failure::new(code::BAD_FEATURE, text));
        }
    }
    let (key, range_end) = widen(key, end, prefix, from_key);
    Ok(RangeRequest {
        key,
        range_end,
        limit: flags.int("limit"),
        revision: flags.int("rev").max(0),
        sort_order: order.into(),
        sort_target: target.into(),
        serializable,
        keys_only: flags.bool("keys-only"),
        count_only: flags.bool("count-only"),
        min_mod_revision: flags.int("min-mod-rev").max(0),
        max_mod_revision: flags.int("max-mod-rev").max(0),
        min_create_revision: flags.int("min-create-rev").max(0),
        max_create_revision: flags.int("max-create-rev").max(0),
    })
}

//! The commands, one file each.
//!
//! A command checks its flags and arguments, builds a request, sends it through `client` and passes the answer to
//! `printer`.

pub mod alarm;
pub(crate) mod archive;
pub mod auth;
pub(crate) mod backups;
pub mod check;
pub mod cluster;
pub mod compaction;
pub(crate) mod completion;
mod confirm;
mod decode;
pub mod defrag;
pub mod del;
mod difference;
pub(crate) mod doctor;
pub(crate) mod downgrade;
pub(crate) mod du;
pub mod elect;
pub mod endpoint;
pub mod export;
mod freshness;
pub mod get;
pub mod import;
mod import_check;
mod import_prepare;
mod in_place;
pub mod lease;
pub mod lock;
pub mod log;
pub mod make_mirror;
pub mod member;
pub(crate) mod migrate;
pub mod move_leader;
pub mod offline;
pub mod options;
pub mod pki;
mod pki_member;
pub mod put;
pub(crate) mod recover;
pub(crate) mod replace;
pub(crate) mod replicas;
pub mod role;
pub(crate) mod salvage;
pub mod snapshot;
pub(crate) mod tenant;
pub(crate) mod top;
pub mod txn;
mod txn_text;
pub(crate) mod undo;
pub mod user;
pub mod version;
pub mod watch;

use bytes::Bytes;
use lockstep_core::mvcc::read::prefix_end;

use crate::{Context, Failure, code};

/// The key and range end of a request, according to the flags `--prefix` and `--from-key`.
fn widen(key: &[u8], end: Option<&[u8]>, prefix: bool, from_key: bool) -> (Bytes, Bytes) {
    let to_the_end = Bytes::from_static(b"\0");
    match (prefix || from_key, key.is_empty()) {
        (false, _) => (Bytes::copy_from_slice(key), Bytes::copy_from_slice(end.unwrap_or_default())),
        (true, true) => (to_the_end.clone(), to_the_end),
        (true, false) if from_key => (Bytes::copy_from_slice(key), to_the_end),
        (true, false) => (Bytes::copy_from_slice(key), prefix_end(key)),
    }
}

/// The arguments of a command that takes exactly `N` names. `refusal` is the error for any other number.
fn texts<const N: usize>(context: &Context, refusal: &str) -> Result<[String; N], Failure> {
    let args = <&[Vec<u8>; N]>::try_from(context.flags.args.as_slice());
    let args = args.map_err(|_| Failure::new(code::BAD_ARGS, refusal))?;
    let mut texts = [const { String::new() }; N];
    for (text_of, arg) in texts.iter_mut().zip(args) {
        *text_of = text(arg)?;
    }
    Ok(texts)
}

/// The name or password in an argument. Protobuf allows only UTF-8 there, so this is the error of Go's client for other
/// bytes.
fn text(bytes: &[u8]) -> Result<String, Failure> {
    String::from_utf8(bytes.to_vec()).map_err(|_| {
        let why = "grpc: error while marshaling: string field contains invalid UTF-8";
        Failure::new(code::ERROR, format!("rpc error: code = Internal desc = {why}"))
    })
}

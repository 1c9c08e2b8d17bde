//! Calls of the v3 API with all their fields. [`crate::check`] judges their answers by a model of the log.
//!
//! ```text
//! call get a to d rev 7 limit 2 sort mod descend keys-only min-mod 3 serializable
//! call put a 1.4 lease 7 prev
//! call delete a to \0 prev
//! call txn if mod a = 7 and value b to d != 1.4 then put a "" keep-value and get a else txn then delete b end end
//! call compact 7 physical
//! call alarm raise 77 as root
//! call tenant add shop prefix shop/ max-keys 3
//! call login ann 5
//! call get a chunked token 5 within 20ms
//! ```
//!
//! Each call has these optional words, which must keep their order. `""` is an empty key or value, and `\0` the byte 0.
//!
//! * `get a`: `to f`, `rev 7`, `limit 2`, `sort mod` (or `key`, `version`, `create`, `value`), `ascend` or `descend`,
//!   `keys-only`, `count-only`, `min-mod 3`, `max-mod 9`, `min-create 3`, `max-create 9`, `serializable`.
//! * `put k v`: `lease 7`, `prev`, `keep-value`, `keep-lease`.
//! * `delete a`: `to f`, `prev`.
//! * `txn … end`: `if` with compares, `then` and `else` with gets, puts, deletes and txns; `and` joins them. A compare
//!   is `version`, `create`, `mod`, `value` or `lease`, a key or range, one of `=` `!=` `<` `>`, and an operand.
//! * `compact 7`: `physical`.
//! * `alarm raise 77`, `alarm disarm 77`, `alarm list`: none; the alarm is `NOSPACE` of member 77.
//! * `tenant add shop`, `tenant set shop`, `tenant delete shop`: `prefix a/ and b/`, `user ann and bob`, `max-keys 3`,
//!   `max-bytes 500`, `read-rate 5`, `write-rate 2`, `weight 3`.
//! * `add-user ann`, `delete-user ann`, `delete-role r0`, and the other changes of users: none; such a user has the
//!   password `secret`.
//! * `passwd ann`, `login ann 5`: `password other`. The token of this login is named 5.
//!
//! Any call can end with these words, in this order:
//!
//! * `chunked`: the request takes the way of a long one, and the client reads the answer slowly. A client with an even
//!   number calls `RangeStream` for a `get` that neither sorts nor filters.
//! * `token 5`, `as root`, `anonymous`: a token, the name in a certificate, or neither. The default is a certificate of
//!   the client's user.
//! * `within 20ms`: the client gives up after this time.
//!
//! The checkers of plain operations do not track a range that a call deletes. Do not let such a range overlap the keys
//! of plain operations.

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use lockstep_core::member::apply::Response;
use lockstep_proto::etcdserverpb::alarm_request::AlarmAction;
use lockstep_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use lockstep_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use lockstep_proto::etcdserverpb::request_op::Request;
use lockstep_proto::etcdserverpb::response_op::Response as Part;
use lockstep_proto::etcdserverpb::{self as pb, InternalRaftRequest};
use lockstep_proto::locksteppb::{Tenant, TenantChange, tenant_change};
use lockstep_proto::mvccpb::KeyValue;

use super::UserOp;
use super::lock::word;
use crate::words::Words;

/// The deepest nesting of txns in a line.
const MOST_LEVELS: usize = 16;
/// The trace shows so many bytes of a value.
const SHOWN_BYTES: usize = 28;

/// One call. It is printed and compared as the words from which it was parsed.
#[derive(Clone, Debug)]
pub struct ApiOp {
    words: Arc<str>,
    request: Arc<InternalRaftRequest>,
    pub(crate) proof: Proof,
    /// Whether the request takes the way of a long one, and the client reads the answer slowly.
    pub(crate) is_chunked: bool,
    /// When the client gives up, if it does so before its member.
    pub(crate) within_us: Option<u64>,
}

/// How a client says who it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Proof {
    Nothing,
    /// A certificate with this name, or else with that of the client's own user.
    Certificate(Option<String>),
    Token(String),
}

/// The complete response to a call.
#[derive(Clone, Debug, PartialEq)]
pub struct ApiAnswer(pub Arc<Response>);

impl ApiOp {
    pub fn request(&self) -> &InternalRaftRequest {
        &self.request
    }

    /// Parses all words after `call`.
    pub(crate) fn parse(line: &str) -> Result<ApiOp, String> {
        let words = &mut Words::new(line);
        let request = Arc::new(request(words)?);
        let is_chunked = words.take("chunked");
        let proof = if words.take("anonymous") {
            Proof::Nothing
        } else if words.take("token") {
            Proof::Token(word(words, "a token")?)
        } else {
            Proof::Certificate(words.take("as").then(|| word(words, "a user")).transpose()?)
        };
        let within_us = words.take("within").then(|| words.time_us("within")).transpose()?;
        words.end()?;
        Ok(ApiOp { words: line.into(), request, proof, is_chunked, within_us })
    }
}

fn request(words: &mut Words) -> Result<InternalRaftRequest, String> {
    let mut request = InternalRaftRequest::default();
    match words.word("what is called")? {
        "get" => request.range = Some(range(words)?),
        "put" => request.put = Some(put(words)?),
        "delete" => request.delete_range = Some(delete(words)?),
        "txn" => request.txn = Some(txn(words, MOST_LEVELS)?),
        "compact" => {
            let revision = integer(words, "a revision")?;
            request.compaction = Some(pb::CompactionRequest { revision, physical: words.take("physical") });
        }
        "alarm" => {
            use AlarmAction::{Activate, Deactivate, Get};
            let action = one_of(words, &[("raise", Activate), ("disarm", Deactivate), ("list", Get)])?;
            let member_id = if action == Get { 0 } else { words.number("a member")? };
            let alarm = pb::AlarmType::Nospace.into();
            request.alarm = Some(pb::AlarmRequest { action: action.into(), member_id, alarm });
        }
        "tenant" => request.tenant_change = Some(Box::new(tenant(words)?)),
        "login" => {
            let login = request.authenticate.insert(Default::default());
            (login.name, login.simple_token) = (word(words, "a user")?, word(words, "a token")?);
            login.password = password(words)?;
        }
        "add-user" => request.auth_user_add.get_or_insert_default().name = word(words, "a user")?,
        "passwd" => {
            let change = request.auth_user_change_password.get_or_insert_default();
            (change.name, change.password) = (word(words, "a user")?, password(words)?);
        }
        "delete-user" => request.auth_user_delete.get_or_insert_default().name = word(words, "a user")?,
        "delete-role" => request.auth_role_delete.get_or_insert_default().role = word(words, "a role")?,
        verb => {
            let known = "get, put, delete, txn, compact, alarm, tenant, login, and changes of users";
            let change = UserOp::parse(verb, words)?;
            request = change.ok_or_else(|| format!("\"{verb:.60}\" is no call; there are {known}"))?.request();
        }
    }
    Ok(request)
}

fn password(words: &mut Words) -> Result<String, String> {
    if words.take("password") { word(words, "a password") } else { Ok(String::new()) }
}

fn range(words: &mut Words) -> Result<pb::RangeRequest, String> {
    use SortTarget::{Create, Key, Mod, Value, Version};
    let (key, range_end) = keys(words)?;
    let (revision, limit) = (field(words, "rev")?, field(words, "limit")?);
    let targets = [("key", Key), ("version", Version), ("create", Create), ("mod", Mod), ("value", Value)];
    let target = if words.take("sort") { one_of(words, &targets)? } else { Key };
    let order = one_of(words, &[("ascend", SortOrder::Ascend), ("descend", SortOrder::Descend)]);
    Ok(pb::RangeRequest {
        key,
        range_end,
        revision,
        limit,
        sort_target: target.into(),
        sort_order: order.unwrap_or(SortOrder::None).into(),
        keys_only: words.take("keys-only"),
        count_only: words.take("count-only"),
        min_mod_revision: field(words, "min-mod")?,
        max_mod_revision: field(words, "max-mod")?,
        min_create_revision: field(words, "min-create")?,
        max_create_revision: field(words, "max-create")?,
        serializable: words.take("serializable"),
    })
}

fn put(words: &mut Words) -> Result<pb::PutRequest, String> {
    Ok(pb::PutRequest {
        key: bytes(words, "a key")?,
        value: bytes(words, "a value")?,
        lease: field(words, "lease")?,
        prev_kv: words.take("prev"),
        ignore_value: words.take("keep-value"),
        ignore_lease: words.take("keep-lease"),
    })
}

fn delete(words: &mut Words) -> Result<pb::DeleteRangeRequest, String> {
    let (key, range_end) = keys(words)?;
    Ok(pb::DeleteRangeRequest { key, range_end, prev_kv: words.take("prev") })
}

fn txn(words: &mut Words, levels: usize) -> Result<pb::TxnRequest, String> {
    let levels = levels.checked_sub(1).ok_or_else(|| format!("txns have at most {MOST_LEVELS} levels here"))?;
    let operation = |words: &mut Words| {
        let request = match words.word("get, put, delete or txn")? {
            "get" => Request::RequestRange(range(words)?),
            "put" => Request::RequestPut(put(words)?),
            "delete" => Request::RequestDeleteRange(delete(words)?),
            "txn" => Request::RequestTxn(txn(words, levels)?),
            other => return Err(format!("a txn has get, put, delete and txn, but no \"{other:.60}\"")),
        };
        Ok(pb::RequestOp { request: Some(request) })
    };
    let compare = list(words, "if", compare)?;
    let (success, failure) = (list(words, "then", operation)?, list(words, "else", operation)?);
    words.expect("end").map(|()| pb::TxnRequest { compare, success, failure })
}

fn compare(words: &mut Words) -> Result<pb::Compare, String> {
    use CompareResult::{Equal, Greater, Less, NotEqual};
    use CompareTarget::{Create, Lease, Mod, Value, Version};
    let targets = [("version", Version), ("create", Create), ("mod", Mod), ("value", Value), ("lease", Lease)];
    let (target, (key, range_end)) = (one_of(words, &targets)?, keys(words)?);
    let result = one_of(words, &[("=", Equal), ("!=", NotEqual), ("<", Less), (">", Greater)])?;
    let operand = match target {
        Version => TargetUnion::Version(integer(words, "a version")?),
        Create => TargetUnion::CreateRevision(integer(words, "a revision")?),
        Mod => TargetUnion::ModRevision(integer(words, "a revision")?),
        Value => TargetUnion::Value(bytes(words, "a value")?),
        Lease => TargetUnion::Lease(integer(words, "a lease")?),
    };
    Ok(pb::Compare { result: result.into(), target: target.into(), key, range_end, target_union: Some(operand) })
}

fn tenant(words: &mut Words) -> Result<TenantChange, String> {
    use tenant_change::Action::{Add, Delete, Set};
    let action = one_of(words, &[("add", Add), ("set", Set), ("delete", Delete)])?;
    let (name, prefixes) = (word(words, "a tenant")?, list(words, "prefix", |words| word(words, "a prefix"))?);
    let mut fields = Vec::from_iter((!prefixes.is_empty()).then(|| "prefixes".to_owned()));
    let prefixes = prefixes.into_iter().map(String::into_bytes).collect();
    let mut tenant =
        Tenant { name, prefixes, users: list(words, "user", |words| word(words, "a user"))?, ..Tenant::default() };
    fields.extend((!tenant.users.is_empty()).then(|| "users".to_owned()));
    let Tenant { max_keys, max_bytes, read_rate, write_rate, weight, .. } = &mut tenant;
    let limits = [max_keys, max_bytes, read_rate, write_rate, weight];
    for (name, limit) in ["max-keys", "max-bytes", "read-rate", "write-rate", "weight"].into_iter().zip(limits) {
        if words.take(name) {
            *limit = words.number(name)?;
            fields.push(name.replace('-', "_"));
        }
    }
    Ok(TenantChange { action: action.into(), tenant: Some(tenant), fields })
}

/// `HEAD ITEM and ITEM …`, or nothing.
fn list<T>(words: &mut Words, head: &str, item: impl Fn(&mut Words) -> Result<T, String>) -> Result<Vec<T>, String> {
    let mut items = Vec::new();
    while words.take(if items.is_empty() { head } else { "and" }) {
        items.push(item(words)?);
    }
    Ok(items)
}

fn one_of<T: Copy>(words: &mut Words, names: &[(&str, T)]) -> Result<T, String> {
    let found = names.iter().find(|(name, _)| words.take(name)).map(|(_, meaning)| *meaning);
    found.ok_or_else(|| format!("one of {} expected", Vec::from_iter(names.iter().map(|(name, _)| *name)).join(", ")))
}

fn keys(words: &mut Words) -> Result<(Bytes, Bytes), String> {
    Ok((bytes(words, "a key")?, if words.take("to") { bytes(words, "the end of the range")? } else { Bytes::new() }))
}

fn bytes(words: &mut Words, what: &str) -> Result<Bytes, String> {
    Ok(match words.word(what)? {
        "\"\"" => Bytes::new(),
        word => word.replace("\\0", "\0").into(),
    })
}

/// `NAME NUMBER`, or nothing for 0.
fn field(words: &mut Words, name: &str) -> Result<i64, String> {
    if words.take(name) { integer(words, name) } else { Ok(0) }
}

fn integer(words: &mut Words, what: &str) -> Result<i64, String> {
    let word = words.word(what)?;
    word.parse().map_err(|_| format!("{what}: \"{word:.60}\" is not a number"))
}

impl ApiAnswer {
    /// The revision in the header; 0 for a response that does not concern keys.
    pub(crate) fn revision(&self) -> i64 {
        let header = match &*self.0 {
            Response::Range(range) => range.header,
            Response::Put(put) => put.header,
            Response::DeleteRange(delete) => delete.header,
            Response::Txn(txn) => txn.header,
            Response::Compaction(compaction) => compaction.header,
            _ => None,
        };
        header.unwrap_or_default().revision
    }

    /// The keys that a get has found, or the gets at the first level of a txn.
    pub(crate) fn found(&self) -> Vec<&KeyValue> {
        match &*self.0 {
            Response::Range(range) => range.kvs.iter().collect(),
            Response::Txn(txn) => Vec::from_iter(txn.responses.iter().flat_map(|part| match &part.response {
                Some(Part::ResponseRange(range)) => &range.kvs[..],
                _ => &[],
            })),
            _ => Vec::new(),
        }
    }
}

impl fmt::Display for ApiAnswer {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.0 {
            Response::Range(range) => write!(out, "count:{}{}", range.count, if range.more { " more" } else { "" })?,
            Response::DeleteRange(delete) => write!(out, "deleted:{}", delete.deleted)?,
            Response::Txn(txn) if !txn.succeeded => write!(out, "failed")?,
            Response::TenantChanged(Err(why)) => write!(out, "failed: {why}")?,
            _ => write!(out, "done")?,
        }
        self.found().into_iter().try_for_each(|kv| {
            let value = &kv.value[..kv.value.len().min(SHOWN_BYTES)];
            write!(out, " {}={}@{}", kv.key.escape_ascii(), value.escape_ascii(), kv.mod_revision)
        })
    }
}

impl Eq for ApiAnswer {}

impl fmt::Display for ApiOp {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "call {}", self.words)
    }
}

impl PartialEq for ApiOp {
    fn eq(&self, other: &ApiOp) -> bool {
        self.words == other.words
    }
}

impl Eq for ApiOp {}

impl PartialOrd for ApiOp {
    fn partial_cmp(&self, other: &ApiOp) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for ApiOp {
    fn cmp(&self, other: &ApiOp) -> Ordering {
        self.words.cmp(&other.words)
    }
}

//! The commands about keys and directories.

use std::collections::BTreeMap;
use std::io::Read;

use lockstep_core::member::v2::path::clean_with_slash;

use super::client::{Client, Limit, Retry};
use super::http::{Body, Request};
use super::node::{Node, Response};
use super::{Call, Exit, code};
use crate::emit;

pub(super) fn set(call: &Call) -> Result<(), Exit> {
    let mut client = Client::open(call)?;
    let (mut request, form) = write_of(call)?;
    compare(call, &mut request, "swap-with-value", "swap-with-index");
    send(call, &mut client, request, form, Retry::All)?.print(&call.output());
    Ok(())
}

pub(super) fn mk(call: &Call) -> Result<(), Exit> {
    let mut client = Client::open(call)?;
    let (mut request, form) = write_of(call)?;
    let retry = if call.flags.is("in-order") {
        request.method = "POST";
        Retry::All
    } else {
        request.query.insert("prevExist", b"false".to_vec());
        Retry::Once
    };
    send(call, &mut client, request, form, retry)?.print(&call.output());
    Ok(())
}

pub(super) fn update(call: &Call) -> Result<(), Exit> {
    let mut client = Client::open(call)?;
    let (mut request, form) = write_of(call)?;
    request.query.insert("prevExist", b"true".to_vec());
    send(call, &mut client, request, form, Retry::All)?.print(&call.output());
    Ok(())
}

pub(super) fn mkdir(call: &Call) -> Result<(), Exit> {
    write_directory(call, Some("false"), Retry::Once)
}

pub(super) fn setdir(call: &Call) -> Result<(), Exit> {
    write_directory(call, None, Retry::All)
}

pub(super) fn updatedir(call: &Call) -> Result<(), Exit> {
    write_directory(call, Some("true"), Retry::All)
}

pub(super) fn rm(call: &Call) -> Result<(), Exit> {
    let mut client = Client::open(call)?;
    let mut request = Request::new("DELETE", path(key(call)?));
    compare(call, &mut request, "with-value", "with-index");
    for name in ["dir", "recursive"] {
        if call.flags.is(name) {
            request.query.insert(name, b"true".to_vec());
        }
    }
    delete(call, &mut client, request)
}

pub(super) fn rmdir(call: &Call) -> Result<(), Exit> {
    let mut client = Client::open(call)?;
    let mut request = Request::new("DELETE", path(key(call)?));
    request.query.insert("dir", b"true".to_vec());
    delete(call, &mut client, request)
}

pub(super) fn get(call: &Call) -> Result<(), Exit> {
    let mut client = Client::open(call)?;
    let response = read(call, &mut client, key(call)?, false)?;
    if response.node.dir {
        return Err(Exit::plain(format!("{}: is a directory", response.node.key)));
    }
    response.print(&call.output());
    Ok(())
}

pub(super) fn ls(call: &Call) -> Result<(), Exit> {
    let mut client = Client::open(call)?;
    let key = call.args.first().map_or(&b"/"[..], Vec::as_slice);
    let response = read(call, &mut client, key, call.flags.is("recursive"))?;
    if call.output() != "simple" {
        response.print(&call.output());
        return Ok(());
    }
    let mut text = String::new();
    if !response.node.dir {
        text.push_str(&format!("{}\n", response.node.key));
    }
    let slash = if call.flags.is("p") { "/" } else { "" };
    response.node.nodes.iter().flatten().for_each(|node| list(node, slash, &mut text));
    emit(text.as_bytes());
    Ok(())
}

fn list(node: &Node, slash: &str, text: &mut String) {
    text.push_str(&format!("{}{}\n", node.key, if node.dir { slash } else { "" }));
    node.nodes.iter().flatten().for_each(|node| list(node, slash, text));
}

/// The key in the first argument.
pub(super) fn key(call: &Call) -> Result<&[u8], Exit> {
    call.args.first().map(Vec::as_slice).ok_or_else(|| Exit::error(code::ERROR, "key required"))
}

/// The path of a key in the API, without duplicate slashes and without `.` and `..`. A slash at the end stays.
pub(super) fn path(key: &[u8]) -> Vec<u8> {
    let slash: &[u8] = if key.is_empty() || key.starts_with(b"/") { b"" } else { b"/" };
    clean_with_slash(&[b"/v2/keys", slash, key].concat())
}

type Form = BTreeMap<&'static str, Vec<u8>>;

/// A request that writes the value in the second argument or, if there is none, that in standard input.
fn write_of(call: &Call) -> Result<(Request, Form), Exit> {
    let request = Request::new("PUT", path(key(call)?));
    let value = match call.args.get(1) {
        Some(value) => value.clone(),
        None => {
            let mut value = Vec::new();
            let read = std::io::stdin().lock().read_to_end(&mut value);
            if read.is_err() || value.is_empty() {
                return Err(Exit::error(code::ERROR, "value required"));
            }
            value
        }
    };
    Ok((request, Form::from([("value", value)])))
}

fn write_directory(call: &Call, exists: Option<&str>, retry: Retry) -> Result<(), Exit> {
    let mut client = Client::open(call)?;
    let mut request = Request::new("PUT", path(key(call)?));
    request.query.insert("dir", b"true".to_vec());
    if let Some(exists) = exists {
        request.query.insert("prevExist", exists.into());
    }
    let response = send(call, &mut client, request, Form::new(), retry)?;
    if call.output() != "simple" {
        response.print(&call.output());
    }
    Ok(())
}

/// Adds the conditions of a write. An empty value and the index 0 mean that there is none.
fn compare(call: &Call, request: &mut Request, value: &str, index: &str) {
    let (value, index) = (call.flags.bytes(value), call.flags.number(index));
    if !value.is_empty() {
        request.query.insert("prevValue", value.to_vec());
    }
    if index != 0 {
        // As in etcdctl, a negative index is sent as a large one, which no key has.
        request.query.insert("prevIndex", (index as u64).to_string().into());
    }
}

fn send(
    call: &Call,
    client: &mut Client,
    mut request: Request,
    mut form: Form,
    retry: Retry,
) -> Result<Response, Exit> {
    let ttl = call.flags.number("ttl");
    if ttl > 0 {
        form.insert("ttl", ttl.to_string().into());
    }
    request.body = Some(Body::Form(form));
    exchange(client, &request, retry)
}

fn delete(call: &Call, client: &mut Client, request: Request) -> Result<(), Exit> {
    let response = exchange(client, &request, Retry::Once)?;
    if !response.node.dir || call.output() != "simple" {
        response.print(&call.output());
    }
    Ok(())
}

fn read(call: &Call, client: &mut Client, key: &[u8], is_recursive: bool) -> Result<Response, Exit> {
    let mut request = Request::new("GET", path(key));
    let options = [("recursive", is_recursive), ("sorted", call.flags.is("sort")), ("quorum", call.flags.is("quorum"))];
    request.query.extend(options.map(|(name, is)| (name, is.to_string().into())));
    exchange(client, &request, Retry::All)
}

fn exchange(client: &mut Client, request: &Request, retry: Retry) -> Result<Response, Exit> {
    let response = client.send(request, retry, Limit::Total).and_then(|response| Response::read(&response));
    match response {
        Ok(Some(response)) => Ok(response),
        Ok(None) => Err(Exit::error(code::SERVER_ERROR, "client: response body is empty")),
        Err(error) => Err(Exit::request(code::SERVER_ERROR, &error)),
    }
}

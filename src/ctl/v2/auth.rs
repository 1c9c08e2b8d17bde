//! The commands about authentication, users and roles.

use lockstep_core::member::v2::path::clean_with_slash;
use lockstep_host::golang::json_string;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::client::{Client, Limit, Retry, expect, or_default, parse};
use super::http::{Request, Response};
use super::{Call, Exit};
use crate::{emit, login};

#[derive(Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(default)]
struct Role {
    role: String,
    #[serde(deserialize_with = "or_default")]
    permissions: Permissions,
}

#[derive(Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(default)]
struct Permissions {
    #[serde(deserialize_with = "or_default")]
    kv: Paths,
}

/// The keys that may be read, and those that may be written.
#[derive(Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(default)]
struct Paths {
    #[serde(deserialize_with = "or_default")]
    read: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    write: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct User {
    user: String,
    #[serde(deserialize_with = "or_default")]
    roles: Vec<RoleOfUser>,
}

/// A server may answer with the names of a user's roles, or with their permissions, too.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum RoleOfUser {
    Name(String),
    Full(Role),
}

/// Whether a role or a permission is given or taken. The word is a field of the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Grant,
    Revoke,
}

impl Change {
    fn field(self) -> &'static str {
        if self == Change::Grant { "grant" } else { "revoke" }
    }
}

pub(super) fn enable(call: &Call) -> Result<(), Exit> {
    switch(call, "PUT", "Enabled")
}

pub(super) fn disable(call: &Call) -> Result<(), Exit> {
    switch(call, "DELETE", "Disabled")
}

fn switch(call: &Call, method: &'static str, done: &str) -> Result<(), Exit> {
    let mut client = without_arguments(call)?;
    change(&mut client, &Request::new(method, "/v2/auth/enable"))?;
    say(format!("Authentication {done}"))
}

pub(super) fn user_list(call: &Call) -> Result<(), Exit> {
    #[derive(Deserialize)]
    struct Users {
        #[serde(default, deserialize_with = "or_default")]
        users: Vec<User>,
    }
    let mut client = without_arguments(call)?;
    let answer: Users = query(&mut client, &Request::new("GET", "/v2/auth/users"))?;
    emit(answer.users.iter().map(|user| format!("{}\n", user.user)).collect::<String>().as_bytes());
    Ok(())
}

pub(super) fn user_add(call: &Call) -> Result<(), Exit> {
    let (mut client, argument) = with_user(call)?;
    let (name, password) = match argument.split_once(':') {
        Some((name, password)) => (name.to_owned(), password.to_owned()),
        None => (argument, new_password()?),
    };
    change(&mut client, &put(path("users", &name), user_with_password(&name, &password)))?;
    say(format!("User {name} created"))
}

pub(super) fn user_get(call: &Call) -> Result<(), Exit> {
    let (mut client, name) = with_user(call)?;
    let user: User = query(&mut client, &Request::new("GET", path("users", &name)))?;
    // etcdctl prints a further space for each role that the server has described in full.
    let spaces = " ".repeat(user.roles.iter().filter(|role| matches!(role, RoleOfUser::Full(_))).count());
    let roles = user.roles.into_iter().map(|role| match role {
        RoleOfUser::Name(name) => name,
        RoleOfUser::Full(role) => role.role,
    });
    say(format!("User: {}\nRoles: {spaces}{}", user.user, roles.collect::<Vec<_>>().join(" ")))
}

pub(super) fn user_remove(call: &Call) -> Result<(), Exit> {
    let (mut client, name) = with_user(call)?;
    change(&mut client, &Request::new("DELETE", path("users", &name)))?;
    say(format!("User {name} removed"))
}

pub(super) fn user_passwd(call: &Call) -> Result<(), Exit> {
    let (mut client, name) = with_user(call)?;
    let body = user_with_password(&name, &new_password()?);
    query::<User>(&mut client, &put(path("users", &name), body))?;
    say("Password updated".to_owned())
}

pub(super) fn user_grant(call: &Call) -> Result<(), Exit> {
    change_roles(call, Change::Grant)
}

pub(super) fn user_revoke(call: &Call) -> Result<(), Exit> {
    change_roles(call, Change::Revoke)
}

fn change_roles(call: &Call, how: Change) -> Result<(), Exit> {
    let roles = call.flags.list("roles");
    if roles.is_empty() {
        return Err(Exit::plain("No roles specified; please use `--roles`"));
    }
    let (mut client, name) = with_user(call)?;
    let (user, roles) = (json_string(name.as_bytes()), json_list(&roles));
    let body = format!("{{\"user\":{user},\"roles\":null,\"{}\":{roles}}}", how.field());
    query::<User>(&mut client, &put(path("users", &name), body))?;
    say(format!("User {name} updated"))
}

pub(super) fn role_list(call: &Call) -> Result<(), Exit> {
    #[derive(Deserialize)]
    struct Roles {
        #[serde(default, deserialize_with = "or_default")]
        roles: Vec<Role>,
    }
    let mut client = without_arguments(call)?;
    let response = client.send(&Request::new("GET", "/v2/auth/roles"), Retry::All, Limit::Total);
    let response = response.map_err(Exit::plain)?;
    expect(&response, &[200]).map_err(Exit::plain)?;
    let answer: Roles = parse(&response.body).map_err(Exit::plain)?;
    emit(answer.roles.iter().map(|role| format!("{}\n", role.role)).collect::<String>().as_bytes());
    Ok(())
}

pub(super) fn role_add(call: &Call) -> Result<(), Exit> {
    let (mut client, name) = with_role(call)?;
    if query::<Role>(&mut client, &Request::new("GET", path("roles", &name))).is_ok() {
        return Err(Exit::plain(format!("Role {name} already exists")));
    }
    change(&mut client, &put(path("roles", &name), format!("{{{}}}", role_fields(&name))))?;
    say(format!("Role {name} created"))
}

pub(super) fn role_get(call: &Call) -> Result<(), Exit> {
    let (mut client, name) = with_role(call)?;
    let Role { role, permissions } = query(&mut client, &Request::new("GET", path("roles", &name)))?;
    let lines = |paths: &[String]| paths.iter().map(|path| format!("\t{path}\n")).collect::<String>();
    let Paths { read, write } = permissions.kv;
    emit(format!("Role: {role}\nKV Read:\n{}KV Write:\n{}", lines(&read), lines(&write)).as_bytes());
    Ok(())
}

pub(super) fn role_remove(call: &Call) -> Result<(), Exit> {
    let (mut client, name) = with_role(call)?;
    change(&mut client, &Request::new("DELETE", path("roles", &name)))?;
    say(format!("Role {name} removed"))
}

pub(super) fn role_grant(call: &Call) -> Result<(), Exit> {
    change_permissions(call, Change::Grant)
}

pub(super) fn role_revoke(call: &Call) -> Result<(), Exit> {
    change_permissions(call, Change::Revoke)
}

fn change_permissions(call: &Call, how: Change) -> Result<(), Exit> {
    let key = call.flags.text("path");
    if key.is_empty() {
        return Err(Exit::plain("No path specified; please use `--path`"));
    }
    let clean = String::from_utf8_lossy(&clean_with_slash(key.as_bytes())).into_owned();
    if clean != key {
        return Err(Exit::plain(format!("Not canonical path; please use `--path={clean}`")));
    }
    let [read, write, both] = ["read", "write", "readwrite"].map(|name| call.flags.is(name));
    if [read, write, both].iter().filter(|is| **is).count() != 1 {
        return Err(Exit::plain("Please specify exactly one of --read, --write or --readwrite"));
    }
    let (mut client, name) = with_role(call)?;
    let before: Role = query(&mut client, &Request::new("GET", path("roles", &name)))?;
    let keys = |is: bool| if is { json_list(std::slice::from_ref(&key)) } else { "null".to_owned() };
    let permission = format!("{{\"kv\":{{\"read\":{},\"write\":{}}}}}", keys(read || both), keys(write || both));
    let body = format!("{{{},\"{}\":{permission}}}", role_fields(&name), how.field());
    let after: Role = query(&mut client, &put(path("roles", &name), body))?;
    let unchanged = match how {
        _ if before != after => "",
        Change::Grant => "Role unchanged; already granted",
        Change::Revoke => "Role unchanged; already revoked",
    };
    say(format!("{unchanged}Role {name} updated"))
}

fn say(text: String) -> Result<(), Exit> {
    emit(format!("{text}\n").as_bytes());
    Ok(())
}

fn open(call: &Call) -> Result<Client, Exit> {
    let client = Client::open(call)?;
    // etcdctl prints the endpoints once more for these commands.
    client.show_endpoints();
    Ok(client)
}

fn without_arguments(call: &Call) -> Result<Client, Exit> {
    if call.args.is_empty() { open(call) } else { Err(Exit::plain("No arguments accepted")) }
}

fn with_user(call: &Call) -> Result<(Client, String), Exit> {
    with_argument(call, "Please provide a username")
}

fn with_role(call: &Call) -> Result<(Client, String), Exit> {
    with_argument(call, "Please provide a role name")
}

fn with_argument(call: &Call, refusal: &str) -> Result<(Client, String), Exit> {
    if call.args.len() != 1 {
        return Err(Exit::plain(refusal));
    }
    Ok((open(call)?, call.text(0)))
}

fn new_password() -> Result<String, Exit> {
    let password =
        login::prompt_for_line(&mut lockstep_host::text::lines::Lines::new(std::io::stdin().lock()), "New password: ")
            .and_then(login::not_empty);
    password.map_err(|why| Exit::plain(format!("Error reading password: {why}")))
}

/// The path of a user or role, or that of all if the name is empty.
fn path(kind: &str, name: &str) -> Vec<u8> {
    let mut path = clean_with_slash(format!("/v2/auth/{kind}/{name}").as_bytes());
    path.pop_if(|last| *last == b'/');
    path
}

fn put(path: Vec<u8>, body: String) -> Request {
    Request::new("PUT", path).json(body)
}

fn user_with_password(name: &str, password: &str) -> String {
    let (name, password) = (json_string(name.as_bytes()), json_string(password.as_bytes()));
    let password = if password == "\"\"" { String::new() } else { format!("\"password\":{password},") };
    format!("{{\"user\":{name},{password}\"roles\":null}}")
}

fn role_fields(name: &str) -> String {
    let permissions = "\"permissions\":{\"kv\":{\"read\":null,\"write\":null}}";
    format!("\"role\":{},{permissions}", json_string(name.as_bytes()))
}

fn json_list(texts: &[String]) -> String {
    let texts: Vec<_> = texts.iter().map(|text| json_string(text.as_bytes())).collect();
    format!("[{}]", texts.join(","))
}

/// Sends a request whose answer has no content.
fn change(client: &mut Client, request: &Request) -> Result<Response, Exit> {
    send(client, request, &[200, 201])
}

fn query<T: DeserializeOwned>(client: &mut Client, request: &Request) -> Result<T, Exit> {
    parse(&send(client, request, &[200])?.body).map_err(Exit::plain)
}

fn send(client: &mut Client, request: &Request, done: &[u16]) -> Result<Response, Exit> {
    #[derive(Deserialize)]
    struct Refusal {
        #[serde(default)]
        message: String,
    }
    let response = client.send(request, Retry::All, Limit::Total).map_err(Exit::plain)?;
    if !done.contains(&response.status) {
        let refusal: Refusal = parse(&response.body).map_err(Exit::plain)?;
        return Err(Exit::plain(refusal.message));
    }
    Ok(response)
}

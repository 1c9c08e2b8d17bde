//! `/v2/auth`: the users and roles of the v2 API. Answers, and what the tree keeps, are those of etcd 3.4.
//!
//! ```text
//! records   users and roles, and what a change does to them
//! access    who sends a request, and what this user may do
//! ```

pub(super) mod access;
pub mod records;

use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use axum::response::Response;
use lockstep_core::base64;
use lockstep_core::member::v2::{Code, Error};
use lockstep_host::golang::json_string;
use lockstep_proto::etcdserverpb::V2Request;
use serde_json::Value;

use self::access::{Client, DIRECTORY, Users};
use self::records::{GUEST, ROOT, Role, User};
use super::form::Form;
use super::{Api, allow, json, print, read_body};
use crate::connection::limits::Account;
use crate::http::{drain, fallback};

const MOST_BYTES: usize = 1 << 20;

/// The status and the body of an answer.
type Page = (StatusCode, String);

/// `page` is the decoded path after `/v2/auth`.
pub(super) async fn answer(api: Api, page: &[u8], request: Request) -> Response {
    let page = String::from_utf8_lossy(page).into_owned();
    let names: Vec<&str> = page.split('/').skip(1).collect();
    let (kind, name) = match names[..] {
        ["enable"] => ("enable", ""),
        [kind @ ("users" | "roles")] | [kind @ ("users" | "roles"), ""] => (kind, ""),
        [kind @ ("users" | "roles"), name] | [kind @ ("users" | "roles"), name, ""] => (kind, name),
        ["users" | "roles", ..] => {
            drain(request.into_body()).await;
            let (status, body) = refuse(StatusCode::BAD_REQUEST, "Invalid path");
            return json(status, body);
        }
        _ => return fallback(request).await,
    };
    let mut methods = vec![Method::GET];
    if !name.is_empty() || kind == "enable" {
        methods.extend([Method::PUT, Method::DELETE]);
    }
    if let Err(refused) = allow(&methods, request.method()) {
        return *refused;
    }
    let (head, body) = request.into_parts();
    // Everybody may see whether users are enabled.
    if (kind != "enable" || head.method != Method::GET)
        && let Err(refused) = api.admit_root(&head).await
    {
        drain(body).await;
        return *refused;
    }
    let answered = if head.method == Method::PUT && kind != "enable" {
        api.put(kind, name, body, head.extensions.get()).await
    } else {
        drain(body).await;
        match head.method {
            Method::GET => api.show(kind, name, head.uri.query().unwrap_or_default()).await,
            Method::PUT => api.enable().await,
            _ if kind == "enable" => api.disable().await,
            _ => api.delete(kind, name).await,
        }
    };
    let (status, body) = answered.unwrap_or_else(|refused| refused);
    let mut response = json(status, body);
    api.add_cluster(&mut response);
    response
}

fn refuse(status: StatusCode, text: &str) -> Page {
    (status, format!("{{\"message\":{}}}", json_string(text.as_bytes())))
}

/// Refuses a request with an error about users or roles.
fn refuse_auth(status: StatusCode, text: &str) -> Page {
    refuse(status, &format!("auth: {text}"))
}

fn of_tree(error: Error) -> Page {
    let status = StatusCode::from_u16(error.code.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    (status, String::from_utf8(print::error(&error)).unwrap_or_default())
}

/// The name of one of the `users` or `roles` in error texts.
fn one_of(kind: &str) -> &'static str {
    if kind == "users" { "User" } else { "Role" }
}

fn is_missing(kind: &str, name: &str) -> Page {
    refuse_auth(StatusCode::NOT_FOUND, &format!("{} {name} does not exist.", one_of(kind)))
}

/// The JSON of a user, with the roles and not only with their names.
fn with_roles(users: &Users, user: &User) -> String {
    let roles = user.roles.iter().flatten().filter_map(|name| users.role(name));
    let roles: Vec<String> = roles.map(|role| role.json()).collect();
    let roles = if roles.is_empty() { String::new() } else { format!(",\"roles\":[{}]", roles.join(",")) };
    format!("{{\"user\":{}{roles}}}", json_string(user.name.as_bytes()))
}

impl Api {
    /// Refuses a request unless its user has the role `root`, or no users are enabled.
    pub(super) async fn admit_root(&self, head: &Parts) -> Result<(), Box<Response>> {
        let client = Client { head, api: self };
        let (status, body) = match self.users().await {
            Ok(users) if client.is_root(&users).await => return Ok(()),
            Ok(_) => refuse(StatusCode::UNAUTHORIZED, "Insufficient credentials"),
            Err(error) => of_tree(error),
        };
        Err(Box::new(json(status, body)))
    }

    /// The users that this member knows.
    pub(super) async fn users(&self) -> Result<Users, Error> {
        Users::new(self.read(DIRECTORY.into(), true, false).await)
    }

    /// The users after all changes that were complete before.
    async fn newest_users(&self) -> Result<Users, Page> {
        Users::new(self.read(DIRECTORY.into(), true, true).await).map_err(of_tree)
    }

    async fn show(&self, kind: &str, name: &str, query: &str) -> Result<Page, Page> {
        let users = self.users().await.map_err(of_tree)?;
        // etcd looks at the query only here, and has no use for it.
        let check_query = || match Form::default().add(query.as_bytes()) {
            Ok(()) => Ok(()),
            Err(_) => Err(refuse(StatusCode::INTERNAL_SERVER_ERROR, "Internal Server Error")),
        };
        let body = match (kind, name) {
            ("enable", _) => format!("{{\"enabled\":{}}}", users.is_enabled()),
            ("roles", "") => {
                check_query()?;
                let mut names = users.names("roles");
                names.push(ROOT.to_owned());
                names.sort();
                let roles = names.iter().filter_map(|name| users.role(name)).map(|role| role.json());
                format!("{{\"roles\":[{}]}}", roles.collect::<Vec<_>>().join(","))
            }
            ("roles", name) => users.role(name).ok_or_else(|| is_missing(kind, name))?.json(),
            (_, "") => {
                check_query()?;
                let all = users.names("users").into_iter().filter_map(|name| users.user(&name));
                let all: Vec<String> = all.map(|user| with_roles(&users, &user)).collect();
                // Go prints an empty list that was never assigned as `null`.
                let all = if all.is_empty() { "null".to_owned() } else { format!("[{}]", all.join(",")) };
                format!("{{\"users\":{all}}}")
            }
            (_, name) => {
                let user = users.user(name).ok_or_else(|| is_missing(kind, name))?;
                check_query()?;
                let missing = user.roles.iter().flatten().find(|role| users.role(role).is_none());
                if let Some(role) = missing {
                    return Err(is_missing("roles", role));
                }
                with_roles(&users, &user)
            }
        };
        Ok((StatusCode::OK, format!("{body}\n")))
    }

    async fn put(&self, kind: &str, name: &str, body: Body, account: Option<&Account>) -> Result<Page, Page> {
        let invalid = || refuse(StatusCode::BAD_REQUEST, "Invalid JSON in request body.");
        let body = match read_body(body, MOST_BYTES, account).await {
            Ok(Some(body)) => body,
            Ok(None) => return Err(refuse(StatusCode::BAD_REQUEST, "http: request body too large")),
            Err(error) => return Err(refuse(StatusCode::BAD_REQUEST, &error)),
        };
        // Go replaces what is not UTF-8, and does not look at what follows the first value.
        let body = String::from_utf8_lossy(&body);
        let json = serde_json::Deserializer::from_str(&body).into_iter::<Value>().next();
        let json = json.and_then(Result::ok).ok_or_else(invalid)?;
        let check_name = |found: &str| match found == name {
            true => Ok(()),
            false => {
                let text = format!("{} JSON name does not match the name in the URL", one_of(kind));
                Err(refuse(StatusCode::BAD_REQUEST, &text))
            }
        };
        if kind == "roles" {
            let role = Role::parse(&json).ok_or_else(invalid)?;
            check_name(&role.name)?;
            self.put_role(role).await
        } else {
            let user = User::parse(&json).ok_or_else(invalid)?;
            check_name(&user.name)?;
            self.put_user(user).await
        }
    }

    async fn put_role(&self, role: Role) -> Result<Page, Page> {
        let protect = || match role.name == ROOT {
            true => Err(refuse_auth(StatusCode::FORBIDDEN, "Cannot modify role root: is root role.")),
            false => Ok(()),
        };
        if !role.is_change() {
            protect()?;
            self.create("roles", &role.name, role.json()).await?;
            return Ok((StatusCode::CREATED, format!("{}\n", role.json())));
        }
        if !role.permissions.is_empty() {
            let text = "Role JSON contains both permissions and grant/revoke";
            return Err(refuse(StatusCode::BAD_REQUEST, text));
        }
        protect()?;
        loop {
            let users = self.newest_users().await?;
            let known = users.role(&role.name).ok_or_else(|| is_missing("roles", &role.name))?;
            let changed = known.changed(&role).map_err(|text| refuse_auth(StatusCode::CONFLICT, &text))?;
            if changed == known {
                let text = "Role not updated. Use grant/revoke to update the role.";
                return Err(refuse_auth(StatusCode::BAD_REQUEST, text));
            }
            if self.replace(&users, &["roles", &role.name], changed.json()).await? {
                return Ok((StatusCode::OK, format!("{}\n", changed.json())));
            }
        }
    }

    async fn put_user(&self, mut user: User) -> Result<Page, Page> {
        let is_grant = [&user.grant, &user.revoke].into_iter().flatten().any(|list| !list.is_empty());
        let has_roles = user.roles.as_ref().is_some_and(|roles| !roles.is_empty());
        if is_grant && has_roles {
            return Err(refuse(StatusCode::BAD_REQUEST, "User JSON contains both roles and grant/revoke"));
        }
        let exists = self.newest_users().await?.user(&user.name).is_some();
        if !is_grant && (has_roles || !exists) {
            if user.password.is_empty() {
                let text = format!("Cannot create user {} with an empty password", user.name);
                return Err(refuse_auth(StatusCode::BAD_REQUEST, &text));
            }
            let mut user = user.complete();
            user.password = self.hash(user.password).await?;
            self.create("users", &user.name, user.json()).await?;
            user.password.clear();
            // As in etcd, only a user without roles counts as created.
            let status = if has_roles { StatusCode::OK } else { StatusCode::CREATED };
            return Ok((status, format!("{}\n", user.json())));
        }
        if exists && !user.password.is_empty() {
            user.password = self.hash(user.password).await?;
        }
        loop {
            let users = self.newest_users().await?;
            let known = users.user(&user.name).ok_or_else(|| is_missing("users", &user.name))?;
            let mut changed = known.changed(&user).map_err(|text| refuse_auth(StatusCode::CONFLICT, &text))?;
            if changed == known {
                let text = "User not updated. Use grant/revoke/password to update the user.";
                return Err(refuse_auth(StatusCode::BAD_REQUEST, text));
            }
            if self.replace(&users, &["users", &user.name], changed.json()).await? {
                changed.password.clear();
                return Ok((StatusCode::OK, format!("{}\n", changed.json())));
            }
        }
    }

    async fn delete(&self, kind: &str, name: &str) -> Result<Page, Page> {
        if kind == "roles" && name == ROOT {
            return Err(refuse_auth(StatusCode::FORBIDDEN, "Cannot modify role root: is root role."));
        }
        if kind == "users" && name == ROOT && self.users().await.map_err(of_tree)?.is_enabled() {
            return Err(refuse_auth(StatusCode::FORBIDDEN, "Cannot delete root user while auth is enabled."));
        }
        self.create_directories().await?;
        let delete = V2Request { method: "DELETE".to_owned(), path: path(&[kind, name]), ..V2Request::default() };
        match self.write(delete).await {
            Ok(_) => Ok((StatusCode::OK, String::new())),
            Err(error) if error.code == Code::KeyNotFound => {
                let text = if kind == "users" { "does not exist" } else { "doesn't exist." };
                Err(refuse_auth(StatusCode::NOT_FOUND, &format!("{} {name} {text}", one_of(kind))))
            }
            Err(error) => Err(of_tree(error)),
        }
    }

    async fn enable(&self) -> Result<Page, Page> {
        let users = self.newest_users().await?;
        if users.is_enabled() {
            return Err(refuse_auth(StatusCode::CONFLICT, "already enabled"));
        }
        if users.user(ROOT).is_none() {
            return Err(refuse_auth(StatusCode::CONFLICT, "No root user available, please create one"));
        }
        if users.role(GUEST).is_none() {
            self.create("roles", GUEST, Role::guest().json()).await?;
        }
        self.switch(true).await
    }

    async fn disable(&self) -> Result<Page, Page> {
        match self.newest_users().await?.is_enabled() {
            true => self.switch(false).await,
            false => Err(refuse_auth(StatusCode::CONFLICT, "already disabled")),
        }
    }

    async fn switch(&self, is_enabled: bool) -> Result<Page, Page> {
        let change = V2Request { prev_exist: Some(true), ..put(&["enabled"], is_enabled.to_string()) };
        self.write(change).await.map_err(of_tree)?;
        tracing::info!("{} auth", if is_enabled { "enabled" } else { "disabled" });
        Ok((StatusCode::OK, String::new()))
    }

    async fn create(&self, kind: &str, name: &str, json: String) -> Result<(), Page> {
        self.create_directories().await?;
        let create = V2Request { prev_exist: Some(false), ..put(&[kind, name], json) };
        match self.write(create).await {
            Ok(_) => Ok(()),
            Err(error) if error.code == Code::KeyExists => {
                Err(refuse_auth(StatusCode::CONFLICT, &format!("{} {name} already exists.", one_of(kind))))
            }
            Err(error) => Err(of_tree(error)),
        }
    }

    /// Replaces a user or a role of `users`. Returns `false` if it has changed since.
    async fn replace(&self, users: &Users, names: &[&str], json: String) -> Result<bool, Page> {
        let change = V2Request { prev_index: users.modified(names), ..put(names, json) };
        match self.write(change).await {
            Ok(_) => Ok(true),
            Err(error) if [Code::CompareFailed, Code::KeyNotFound].contains(&error.code) => Ok(false),
            Err(error) => Err(of_tree(error)),
        }
    }

    /// Creates the directories of users and roles, unless they exist.
    async fn create_directories(&self) -> Result<(), Page> {
        if self.users().await.map_err(of_tree)?.has_directories() {
            return Ok(());
        }
        let directory = |names: &[&str]| V2Request { dir: true, ..put(names, String::new()) };
        let enabled = put(&["enabled"], false.to_string());
        for create in [directory(&[]), directory(&["users"]), directory(&["roles"]), enabled] {
            if let Err(error) = self.write(V2Request { prev_exist: Some(false), ..create }).await
                && error.code != Code::KeyExists
            {
                return Err(of_tree(error));
            }
        }
        Ok(())
    }

    async fn hash(&self, password: String) -> Result<String, Page> {
        let hashed = self.node.users.logins.hash(password, self.node.users.bcrypt_cost).await;
        let hashed = hashed.map_err(|error| refuse(StatusCode::BAD_REQUEST, error.message()))?;
        let hashed = base64::decode(hashed.as_bytes()).and_then(|hash| String::from_utf8(hash).ok());
        Ok(hashed.expect("the hash of a password is a text in base64"))
    }
}

fn put(names: &[&str], value: String) -> V2Request {
    V2Request { method: "PUT".to_owned(), path: path(names), val: value.into_bytes(), ..V2Request::default() }
}

/// The path of a node below [`DIRECTORY`].
fn path(names: &[&str]) -> Vec<u8> {
    [&[DIRECTORY][..], names].concat().join("/").into_bytes()
}

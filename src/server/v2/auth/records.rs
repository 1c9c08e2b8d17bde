//! Users and roles as the tree keeps them and as clients send them: JSON with etcd's fields. This file has what a
//! change does to them, and which keys a role allows.

use lockstep_host::golang::json_string;
use serde_json::Value;

/// The role that allows everything. It always exists, and cannot be changed.
pub(crate) const ROOT: &str = "root";
/// The role of requests without a user.
pub(crate) const GUEST: &str = "guest";

/// `None` is a list that was never assigned. Go prints it as `null`, and takes it for another value than an empty list.
pub(crate) type List = Option<Vec<String>>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    pub name: String,
    /// In the tree, the hash of the password.
    pub password: String,
    pub roles: List,
    pub grant: List,
    pub revoke: List,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    pub name: String,
    pub permissions: Permissions,
    pub grant: Option<Permissions>,
    pub revoke: Option<Permissions>,
}

/// Keys that may be read and written. A star at the end stands for every key that begins so.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Permissions {
    pub read: List,
    pub write: List,
}

/// Why a change is refused.
pub(crate) type Conflict = String;

impl User {
    /// Reads the JSON of a user as Go does. `None` if a field has the wrong type.
    pub fn parse(json: &Value) -> Option<User> {
        let json = Fields::of(json)?;
        Some(User {
            name: json.text("user")?,
            password: json.text("password")?,
            roles: json.list("roles")?,
            grant: json.list("grant")?,
            revoke: json.list("revoke")?,
        })
    }

    pub fn json(&self) -> String {
        let User { name, password, roles, grant, revoke } = self;
        let mut out = format!("{{\"user\":{}", json_string(name.as_bytes()));
        if !password.is_empty() {
            out.push_str(&format!(",\"password\":{}", json_string(password.as_bytes())));
        }
        out.push_str(&format!(",\"roles\":{}", print(roles)));
        for (name, list) in [("grant", grant), ("revoke", revoke)] {
            if !is_empty(list) {
                out.push_str(&format!(",\"{name}\":{}", print(list)));
            }
        }
        out + "}"
    }

    pub(crate) fn has_role(&self, name: &str) -> bool {
        items(&self.roles).iter().any(|role| role == name)
    }

    /// Gives the user `root` the role `root`, which it always has.
    pub fn complete(mut self) -> User {
        if self.name == ROOT && !self.has_role(ROOT) {
            self.roles.get_or_insert_default().push(ROOT.to_owned());
        }
        self
    }

    /// The user after a change. The password of `change` is a hash, or empty.
    pub fn changed(&self, change: &User) -> Result<User, Conflict> {
        let mut roles = Set::new(&self.roles);
        for role in items(&change.grant) {
            if !roles.add(role) {
                return Err(format!("Granting duplicate role {role} for user {}", self.name));
            }
        }
        for role in items(&change.revoke) {
            if !roles.remove(role) {
                return Err(format!("Revoking ungranted role {role} for user {}", self.name));
            }
        }
        let password = if change.password.is_empty() { &self.password } else { &change.password };
        Ok(User { name: self.name.clone(), password: password.clone(), roles: roles.list(), ..User::default() })
    }
}

impl Role {
    pub fn root() -> Role {
        Role { name: ROOT.to_owned(), permissions: Permissions::everything(), ..Role::default() }
    }

    /// The role that guests get when users are enabled, unless there is one.
    pub(crate) fn guest() -> Role {
        Role { name: GUEST.to_owned(), ..Role::root() }
    }

    /// Like [`User::parse`].
    pub fn parse(json: &Value) -> Option<Role> {
        let json = Fields::of(json)?;
        let permissions = |name| json.get(name).map(Permissions::parse);
        Some(Role {
            name: json.text("role")?,
            permissions: permissions("permissions").unwrap_or_else(|| Some(Permissions::default()))?,
            grant: permissions("grant").map_or(Some(None), |found| found.map(Some))?,
            revoke: permissions("revoke").map_or(Some(None), |found| found.map(Some))?,
        })
    }

    pub fn json(&self) -> String {
        let Role { name, permissions, grant, revoke } = self;
        let mut out = format!("{{\"role\":{},\"permissions\":{}", json_string(name.as_bytes()), permissions.json());
        for (name, permissions) in [("grant", grant), ("revoke", revoke)] {
            if let Some(permissions) = permissions {
                out.push_str(&format!(",\"{name}\":{}", permissions.json()));
            }
        }
        out + "}"
    }

    /// Whether a request wants to change the role's permissions, and not to create the role.
    pub(crate) fn is_change(&self) -> bool {
        [&self.grant, &self.revoke].into_iter().flatten().any(|permissions| !permissions.is_empty())
    }

    /// The role after a change.
    pub fn changed(&self, change: &Role) -> Result<Role, Conflict> {
        let mut permissions = self.permissions.clone();
        if let Some(grant) = &change.grant {
            permissions = permissions.with(grant)?;
        }
        if let Some(revoke) = &change.revoke {
            permissions = permissions.without(revoke);
        }
        Ok(Role { name: self.name.clone(), permissions, ..Role::default() })
    }

    /// Whether the role allows a request for `key`, and if it is recursive, for every key below it.
    pub fn allows(&self, key: &[u8], is_write: bool, is_recursive: bool) -> bool {
        let Permissions { read, write } = &self.permissions;
        let matches = |pattern: &String| match pattern.strip_suffix('*') {
            Some(start) => key.starts_with(start.as_bytes()),
            // An empty pattern crashes the request in etcd. Here it allows nothing.
            None => !is_recursive && !pattern.is_empty() && key == pattern.as_bytes(),
        };
        self.name == ROOT || items(if is_write { write } else { read }).iter().any(matches)
    }
}

impl Permissions {
    fn everything() -> Permissions {
        let all = || Some(vec!["/*".to_owned()]);
        Permissions { read: all(), write: all() }
    }

    pub fn is_empty(&self) -> bool {
        is_empty(&self.read) && is_empty(&self.write)
    }

    fn parse(json: &Value) -> Option<Permissions> {
        match Fields::of(json)?.get("kv") {
            None => Some(Permissions::default()),
            Some(keys) => {
                let keys = Fields::of(keys)?;
                Some(Permissions { read: keys.list("read")?, write: keys.list("write")? })
            }
        }
    }

    fn json(&self) -> String {
        format!("{{\"kv\":{{\"read\":{},\"write\":{}}}}}", print(&self.read), print(&self.write))
    }

    fn with(&self, granted: &Permissions) -> Result<Permissions, Conflict> {
        let grant = |known: &List, new: &List, kind: &str| {
            let mut keys = Set::new(known);
            match items(new).iter().find(|key| !keys.add(key)) {
                Some(key) => Err(format!("Granting duplicate {kind} permission {key}")),
                None => Ok(keys.list()),
            }
        };
        Ok(Permissions {
            read: grant(&self.read, &granted.read, "read")?,
            write: grant(&self.write, &granted.write, "write")?,
        })
    }

    /// Permissions that were never granted are left out.
    fn without(&self, revoked: &Permissions) -> Permissions {
        let revoke = |known: &List, old: &List| {
            let mut keys = Set::new(known);
            for key in items(old) {
                keys.remove(key);
            }
            keys.list()
        };
        Permissions { read: revoke(&self.read, &revoked.read), write: revoke(&self.write, &revoked.write) }
    }
}

/// A list that is being changed. The result is sorted and has no duplicates.
struct Set(std::collections::BTreeSet<String>);

impl Set {
    fn new(list: &List) -> Set {
        Set(items(list).iter().cloned().collect())
    }

    /// Returns `false` if the item is there already.
    fn add(&mut self, item: &str) -> bool {
        self.0.insert(item.to_owned())
    }

    /// Returns `false` if the item is missing.
    fn remove(&mut self, item: &str) -> bool {
        self.0.remove(item)
    }

    fn list(self) -> List {
        Some(self.0.into_iter().collect())
    }
}

/// The fields of a JSON object, found as by Go: the case of their names does not matter, `null` does not count, and the
/// last field counts if there are several.
struct Fields<'a>(Option<&'a serde_json::Map<String, Value>>);

impl<'a> Fields<'a> {
    fn of(json: &'a Value) -> Option<Fields<'a>> {
        match json {
            Value::Null => Some(Fields(None)),
            Value::Object(fields) => Some(Fields(Some(fields))),
            _ => None,
        }
    }

    fn get(&self, name: &str) -> Option<&'a Value> {
        let mut fields = self.0.into_iter().flatten();
        fields.rfind(|(known, value)| known.eq_ignore_ascii_case(name) && !value.is_null()).map(|(_, value)| value)
    }

    /// `None` if the field has another type.
    fn text(&self, name: &str) -> Option<String> {
        self.get(name).map_or(Some(String::new()), |value| value.as_str().map(str::to_owned))
    }

    /// `None` if the field has another type.
    fn list(&self, name: &str) -> Option<List> {
        let Some(value) = self.get(name) else { return Some(None) };
        let text = |value: &Value| if value.is_null() { Some("") } else { value.as_str() }.map(str::to_owned);
        value.as_array()?.iter().map(text).collect::<Option<Vec<_>>>().map(Some)
    }
}

fn items(list: &List) -> &[String] {
    list.as_deref().unwrap_or_default()
}

fn is_empty(list: &List) -> bool {
    items(list).is_empty()
}

fn print(list: &List) -> String {
    match list {
        None => "null".to_owned(),
        Some(items) => {
            let items: Vec<String> = items.iter().map(|item| json_string(item.as_bytes())).collect();
            format!("[{}]", items.join(","))
        }
    }
}

//! Decides whether a change of a tenant is valid. All members must agree, so a later release that changes a rule or a
//! limit needs a new generation.

use lockstep_proto::locksteppb::tenant_change::Action;
use lockstep_proto::locksteppb::{Tenant, TenantChange};

use super::Tenants;

const MOST_TENANTS: usize = 10_000;
const NAME_BYTES: usize = 128;
/// Of the prefixes of a tenant, and of its users.
const MOST_ITEMS: usize = 32;
const ITEM_BYTES: usize = 512;
const MOST_WEIGHT: u64 = 1_000;

impl Tenants {
    /// The name of the tenant that a change concerns, and its settings afterwards. The error is for the client.
    pub fn after<'a>(&self, change: &'a TenantChange) -> Result<(&'a str, Option<Tenant>), String> {
        let given = change.tenant.as_ref().ok_or("the change names no tenant")?;
        let name = checked_name(&given.name)?;
        let settings = match Action::try_from(change.action).map_err(|_| "the action must be ADD, SET or DELETE")? {
            Action::Add if self.by_name.contains_key(name) => {
                return Err(format!("tenant {name:?} exists already; change it with `tenant set`"));
            }
            Action::Add if self.by_name.len() >= MOST_TENANTS => {
                return Err(format!("a cluster has at most {MOST_TENANTS} tenants; delete one first"));
            }
            Action::Add => given.clone(),
            Action::Set => merged(self.named(name)?.settings.clone(), given, &change.fields)?,
            Action::Delete => return self.named(name).map(|_| (name, None)),
        };
        self.check(&settings).map(|()| (name, Some(settings)))
    }

    pub(super) fn check(&self, settings: &Tenant) -> Result<(), String> {
        let Tenant { name, prefixes, users, .. } = settings;
        checked_name(name)?;
        let mut lengths = prefixes.iter().map(Vec::len).chain(users.iter().map(String::len));
        if prefixes.len().max(users.len()) > MOST_ITEMS || !lengths.all(|bytes| (1..=ITEM_BYTES).contains(&bytes)) {
            return Err(format!(
                "a tenant has at most {MOST_ITEMS} prefixes and users, each of 1 to {ITEM_BYTES} bytes"
            ));
        }
        if prefixes.is_empty() && users.is_empty() {
            return Err("a tenant needs a --prefix or a --user, by which its requests are recognised".to_owned());
        }
        if prefixes.is_empty() && (settings.max_bytes > 0 || settings.max_keys > 0) {
            return Err(
                "--max-bytes and --max-keys need a --prefix: the store does not record who wrote a key".to_owned()
            );
        }
        if settings.weight > MOST_WEIGHT {
            return Err(format!("--weight must be between 1 and {MOST_WEIGHT}"));
        }
        for (at, prefix) in prefixes.iter().enumerate() {
            let own = prefixes[..at].iter().any(|other| other.starts_with(prefix) || prefix.starts_with(other));
            let mut owners = self.by_prefix.overlapping(prefix).map(|owner| &owner.settings.name);
            if let Some(owner) = owners.find(|owner| *owner != name).or(own.then_some(name)) {
                let prefix = prefix.escape_ascii();
                return Err(format!("prefix \"{prefix}\" overlaps one of tenant {owner:?}; a key has only one tenant"));
            }
        }
        for user in users {
            if let Some(owner) = self.of_user(user).map(|owner| &owner.settings.name).filter(|owner| *owner != name) {
                return Err(format!("user {user:?} belongs to tenant {owner:?}; a user has only one tenant"));
            }
        }
        Ok(())
    }
}

fn checked_name(name: &str) -> Result<&str, String> {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    match is_plain && (1..=NAME_BYTES).contains(&name.len()) {
        true => Ok(name),
        false => Err(format!("the name of a tenant has 1 to {NAME_BYTES} characters: A-Z, a-z, 0-9, '.', '_' and '-'")),
    }
}

fn merged(mut settings: Tenant, given: &Tenant, fields: &[String]) -> Result<Tenant, String> {
    for (at, field) in fields.iter().enumerate() {
        match field.as_str() {
            _ if fields[..at].contains(field) => return Err(format!("the field {field} is named twice")),
            "prefixes" => settings.prefixes = given.prefixes.clone(),
            "users" => settings.users = given.users.clone(),
            "max_bytes" => settings.max_bytes = given.max_bytes,
            "max_keys" => settings.max_keys = given.max_keys,
            "write_rate" => settings.write_rate = given.write_rate,
            "read_rate" => settings.read_rate = given.read_rate,
            "max_watches" => settings.max_watches = given.max_watches,
            "weight" => settings.weight = given.weight,
            _ => return Err(format!("a tenant has no field {:?}", format!("{field:.64}"))),
        }
    }
    Ok(settings)
}

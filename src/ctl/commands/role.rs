//! `role add | delete | get | list | grant-permission | revoke-permission`: shows and changes roles.

use lockstep_proto::authpb::Permission;
use lockstep_proto::authpb::permission::Type;
use lockstep_proto::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest, AuthRoleGrantPermissionRequest, AuthRoleListRequest,
    AuthRoleRevokePermissionRequest,
};

use super::{text, texts, widen};
use crate::client::Client;
use crate::flags::{Flag, Flags, Kind, flag};
use crate::{Context, Failure, code};

pub static GRANT_FLAGS: &[Flag] = &[
    flag("prefix", Kind::Bool, "false", "permit every key that begins with the given one"),
    flag("from-key", Kind::Bool, "false", "permit every key from the given one on, in byte order"),
];
pub static REVOKE_FLAGS: &[Flag] = &[
    flag("prefix", Kind::Bool, "false", "revoke a permission that was granted with --prefix"),
    flag("from-key", Kind::Bool, "false", "revoke a permission that was granted with --from-key"),
];
pub(crate) static GRANT_LONG: &str =
    "The type is read, write or readwrite. To permit all keys: --prefix with the key \"\".
";
pub(crate) static REVOKE_LONG: &str = "The range has to be the one of the grant. role get shows it.
";

pub fn add(context: &mut Context) -> Result<(), Failure> {
    let [name] = texts(context, "role add command requires role name as its argument")?;
    let response = Client::open(context)?.role_add(AuthRoleAddRequest { name: name.clone() })?;
    context.printer.auth_change(response.header, format!("Role {name} created\n"))
}

pub fn delete(context: &mut Context) -> Result<(), Failure> {
    let [role] = texts(context, "role delete command requires role name as its argument")?;
    let response = Client::open(context)?.role_delete(AuthRoleDeleteRequest { role: role.clone() })?;
    context.printer.auth_change(response.header, format!("Role {role} deleted\n"))
}

pub fn get(context: &mut Context) -> Result<(), Failure> {
    let [role] = texts(context, "role get command requires role name as its argument")?;
    let response = Client::open(context)?.role_get(AuthRoleGetRequest { role: role.clone() })?;
    context.printer.role_get(&role, &response)
}

pub fn list(context: &mut Context) -> Result<(), Failure> {
    let [] = texts(context, "role list command requires no arguments")?;
    let response = Client::open(context)?.role_list(AuthRoleListRequest {})?;
    context.printer.role_list(&response)
}

pub(crate) fn grant_permission(context: &mut Context) -> Result<(), Failure> {
    let [name, kind, key, more @ ..] = context.flags.args.as_slice() else {
        let text = "role grant command requires role name, permission type, and key [endkey] as its argument";
        return Err(Failure::new(code::BAD_ARGS, text));
    };
    let kind = String::from_utf8_lossy(kind);
    let Some(perm_type) = Type::from_str_name(&kind.to_uppercase()) else {
        return Err(Failure::new(code::BAD_ARGS, format!("invalid permission type: {kind}")));
    };
    let (key, range_end) = range(&context.flags, key, more.first())?;
    let name = text(name)?;
    let said = format!("Role {name} updated\n");
    let perm = Some(Permission { perm_type: perm_type.into(), key, range_end });
    let response = Client::open(context)?.role_grant_permission(AuthRoleGrantPermissionRequest { name, perm })?;
    context.printer.auth_change(response.header, said)
}

pub(crate) fn revoke_permission(context: &mut Context) -> Result<(), Failure> {
    let [role, given, more @ ..] = context.flags.args.as_slice() else {
        let text = "role revoke-permission command requires role name and key [endkey] as its argument";
        return Err(Failure::new(code::BAD_ARGS, text));
    };
    let (key, range_end) = range(&context.flags, given, more.first())?;
    let (role, given) = (text(role)?, given.clone());
    let request = AuthRoleRevokePermissionRequest { role: role.clone(), key, range_end: range_end.clone() };
    let response = Client::open(context)?.role_revoke_permission(request)?;
    context.printer.revoked_permission(response.header, &role, &given, &range_end)
}

/// The key and the range end of a permission. As in etcdctl, the empty key stands for the key `\0`, and an end after
/// the empty key is ignored.
fn range(flags: &Flags, key: &[u8], end: Option<&Vec<u8>>) -> Result<(Vec<u8>, Vec<u8>), Failure> {
    let refuse = |text: &str| Err(Failure::new(code::BAD_ARGS, text));
    let (prefix, from_key) = (flags.bool("prefix"), flags.bool("from-key"));
    match end.filter(|_| !key.is_empty()) {
        Some(_) if prefix => refuse("unexpected endkey argument with --prefix flag"),
        Some(_) if from_key => refuse("unexpected endkey argument with --from-key flag"),
        None if prefix && from_key => refuse("--from-key and --prefix flags are mutually exclusive"),
        end => {
            let (key, end) = widen(key, end.map(Vec::as_slice), prefix, from_key);
            Ok((if key.is_empty() { b"\0".to_vec() } else { key.into() }, end.into()))
        }
    }
}

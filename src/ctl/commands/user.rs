//! `user add | delete | get | list | passwd | grant-role | revoke-role`: shows and changes users.

use std::io::IsTerminal;

use lockstep_host::text::lines::Lines;
use lockstep_proto::authpb::UserAddOptions;
use lockstep_proto::etcdserverpb::{
    AuthRoleGetRequest, AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGetRequest,
    AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserRevokeRoleRequest,
};

use super::{text, texts};
use crate::client::Client;
use crate::flags::{Flag, Flags, Kind, flag};
use crate::login::{not_empty, prompt_for_line, read_line};
use crate::{Context, Failure, code, emit, say_error};

const INTERACTIVE: Flag =
    flag("interactive", Kind::Bool, "true", "ask twice for the password; if false, read it once from standard input");

pub static ADD_FLAGS: &[Flag] = &[
    INTERACTIVE,
    flag("new-user-password", Kind::Text, "", "the password, instead of asking for it"),
    flag("no-password", Kind::Bool, "false", "add a user who can log in only with a client certificate"),
];
pub static GET_FLAGS: &[Flag] = &[flag("detail", Kind::Bool, "false", "show the permissions of the user's roles")];
pub static PASSWD_FLAGS: &[Flag] = &[INTERACTIVE];

pub(crate) static ADD_LONG: &str = "Asks for the password if the command line has none.
Other users of this machine can see a password in the command line.
";

pub fn add(context: &mut Context) -> Result<(), Failure> {
    let [given] = texts(context, "user add command requires user name as its argument")?;
    let no_password = context.flags.bool("no-password");
    let (name, password) = if no_password { (given, String::new()) } else { name_and_password(&context.flags, given)? };
    let options = Some(UserAddOptions { no_password });
    let request = AuthUserAddRequest { name: name.clone(), password, options, ..Default::default() };
    let response = Client::open(context)?.user_add(request)?;
    context.printer.auth_change(response.header, format!("User {name} created\n"))
}

pub fn delete(context: &mut Context) -> Result<(), Failure> {
    let [name] = texts(context, "user delete command requires user name as its argument")?;
    let response = Client::open(context)?.user_delete(AuthUserDeleteRequest { name: name.clone() })?;
    context.printer.auth_change(response.header, format!("User {name} deleted\n"))
}

/// With `--detail`, the name is printed as text in every output format, as in etcdctl.
pub fn get(context: &mut Context) -> Result<(), Failure> {
    let [name] = texts(context, "user get command requires user name as its argument")?;
    let client = Client::open(context)?;
    let response = client.user_get(AuthUserGetRequest { name: name.clone() })?;
    if !context.flags.bool("detail") {
        return context.printer.user_get(&name, &response);
    }
    emit(format!("User: {name}\n").as_bytes());
    for role in response.roles {
        emit(b"\n");
        let response = client.role_get(AuthRoleGetRequest { role: role.clone() })?;
        context.printer.role_get(&role, &response)?;
    }
    Ok(())
}

pub fn list(context: &mut Context) -> Result<(), Failure> {
    let [] = texts(context, "user list command requires no arguments")?;
    let response = Client::open(context)?.user_list(AuthUserListRequest {})?;
    context.printer.user_list(&response)
}

pub(crate) fn passwd(context: &mut Context) -> Result<(), Failure> {
    let [name] = texts(context, "user passwd command requires user name as its argument")?;
    let password = read_password(&context.flags, &name)?;
    let request = AuthUserChangePasswordRequest { name, password, ..Default::default() };
    let response = Client::open(context)?.user_change_password(request)?;
    context.printer.auth_change(response.header, "Password updated\n")
}

pub(crate) fn grant_role(context: &mut Context) -> Result<(), Failure> {
    let [user, role] = texts(context, "user grant command requires user name and role name as its argument")?;
    let said = format!("Role {role} is granted to user {user}\n");
    let response = Client::open(context)?.user_grant_role(AuthUserGrantRoleRequest { user, role })?;
    context.printer.auth_change(response.header, said)
}

pub(crate) fn revoke_role(context: &mut Context) -> Result<(), Failure> {
    let [name, role] = texts(context, "user revoke-role requires user name and role name as its argument")?;
    let said = format!("Role {role} is revoked from user {name}\n");
    let response = Client::open(context)?.user_revoke_role(AuthUserRevokeRoleRequest { name, role })?;
    context.printer.auth_change(response.header, said)
}

/// The name and password of a new user. The password is in a flag or in the argument, as `name:password`, or it is
/// read from standard input.
fn name_and_password(flags: &Flags, given: String) -> Result<(String, String), Failure> {
    let password = text(flags.bytes("new-user-password"))?;
    if !password.is_empty() {
        return Ok((given, password));
    }
    match given.split_once(':') {
        Some(("", _)) => Err(Failure::new(code::BAD_ARGS, "empty user name is not allowed")),
        Some((name, password)) => Ok((name.to_owned(), password.to_owned())),
        None => read_password(flags, &given).map(|password| (given, password)),
    }
}

fn read_password(flags: &Flags, name: &str) -> Result<String, Failure> {
    let refused = |why: String| Failure::new(code::BAD_ARGS, why);
    if !flags.bool("interactive") {
        // Scripts add the user of a certificate with a blank line.
        let password =
            not_empty(read_line(&mut Lines::new(std::io::stdin().lock())).map_err(refused)?).unwrap_or_default();
        if password.is_empty() && std::io::stderr().is_terminal() {
            say_error("Warning: the password is empty, so this user can log in only with a certificate");
        }
        return Ok(password);
    }
    let mut input = Lines::new(std::io::stdin().lock());
    let mut ask = |prompt: String| {
        prompt_for_line(&mut input, &prompt).map_err(|why| refused(format!("failed to ask password: {why}")))
    };
    let password = not_empty(ask(format!("Password of {name}: "))?).map_err(refused)?;
    match ask(format!("Type password of {name} again for confirmation: "))? {
        Some(repeated) if repeated == password => Ok(password),
        // As in etcdctl, spaces around only one of them are taken for a slip.
        Some(repeated) if repeated.trim() == password.trim() => Ok(password.trim().to_owned()),
        _ => Err(refused("given passwords are different".into())),
    }
}

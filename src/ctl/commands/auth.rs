//! `auth enable | disable | status`: switches authentication on and off, and shows whether it is on.

use lockstep_proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthStatusRequest, AuthUserGrantRoleRequest,
};

use super::texts;
use crate::client::Client;
use crate::{Context, Failure, emit};

/// The name of the user who may do everything, and of the role that gives this right.
const ROOT: &str = "root";
/// The server's refusal to enable authentication while the user `root` lacks the role `root`.
const NO_ROOT_ROLE: &str = "etcdserver: root user does not have root role";

pub(crate) static ENABLE_LONG: &str = "The user root has to exist. It gets the role root if it does not have it yet.
";

/// As in etcdctl, the role `root` is created and granted only if the server misses it. If there is no user `root`,
/// the command fails.
pub(crate) fn enable(context: &mut Context) -> Result<(), Failure> {
    let [] = texts(context, "auth enable command does not accept any arguments")?;
    let client = Client::open(context)?;
    while let Err(failure) = client.auth_enable(AuthEnableRequest {}) {
        if failure.message.as_deref() != Some(NO_ROOT_ROLE) {
            return Err(failure);
        }
        client.role_add(AuthRoleAddRequest { name: ROOT.into() })?;
        client.user_grant_role(AuthUserGrantRoleRequest { user: ROOT.into(), role: ROOT.into() })?;
    }
    emit(b"Authentication Enabled\n");
    Ok(())
}

pub(crate) fn disable(context: &mut Context) -> Result<(), Failure> {
    let [] = texts(context, "auth disable command does not accept any arguments")?;
    Client::open(context)?.auth_disable(AuthDisableRequest {})?;
    emit(b"Authentication Disabled\n");
    Ok(())
}

pub fn status(context: &mut Context) -> Result<(), Failure> {
    let [] = texts(context, "auth status command does not accept any arguments")?;
    let response = Client::open(context)?.auth_status(AuthStatusRequest {})?;
    context.printer.auth_status(&response)
}

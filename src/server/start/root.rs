//! `--root-password-file`: enables authentication before the first client is served.
//!
//! All members may do this at once, and each may crash between two steps. So every step can be repeated.

use std::fs::File;
use std::io::{BufReader, Read};
use std::path::Path;
use std::time::Duration;

use lockstep_core::member::auth::ROOT;
use lockstep_core::member::error::EtcdError;
use lockstep_host::os::errno_text;
use lockstep_host::text::lines::read_all;
use lockstep_proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, InternalRaftRequest,
};
use tracing::{info, warn};

use crate::auth::caller::Caller;
use crate::auth::passwords;
use crate::node::Node;
use crate::node::releases::check_knows_users;
use crate::pool::blocking::run_blocking;

const MOST_BYTES: u64 = 4 << 10;
const PAUSE: Duration = Duration::from_secs(1);

pub(super) struct Password {
    text: String,
    hash: String,
}

pub(super) fn read_password(path: &Path, cost: u32) -> Result<Password, String> {
    let refused = |why: String| format!("--root-password-file {}: {why}", path.display());
    let file = File::open(path).map_err(|error| refused(errno_text(&error)))?;
    let text = read_all(BufReader::new(file.take(MOST_BYTES))).map_err(|error| refused(error.to_string()))?;
    let mut lines = Vec::from_iter(text.lines().filter(|line| !line.is_empty()));
    if lines.len() > 1 {
        lines.retain(|line| !line.trim().is_empty());
    }
    let [password] = lines[..] else { return Err(refused("the file must have one line, the password".to_owned())) };
    if password != password.trim() {
        warn!(path = %path.display(), "the root password begins or ends with white space, which is part of it");
    }
    let hash = passwords::hash(password, cost).map_err(|error| refused(error.to_string()))?;
    Ok(Password { text: password.to_owned(), hash })
}

/// Returns once authentication is enabled. A user `root` that exists keeps its password.
pub(super) async fn require_login(node: &Node, password: &Password) {
    match node.auth().user(ROOT) {
        None => {}
        Some(root) if node.auth().is_enabled() => {
            _ = tokio::spawn(compare(root.password.clone(), password.text.clone()))
        }
        Some(_) => {
            warn!("the user root exists, and keeps its password; --root-password-file only enables authentication")
        }
    }
    while !node.auth().is_enabled() {
        match enable(node, &password.hash).await {
            Ok(()) => return info!("enabled authentication, as --root-password-file asks"),
            Err(error) => warn!(error, "cannot enable authentication yet; clients are not served before that"),
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// A file that was lost and generated again would otherwise be noticed only at root's next login.
async fn compare(hash: Vec<u8>, password: String) {
    if let Ok(false) = run_blocking(move || passwords::is_correct(&hash, &password)).await {
        warn!("root has another password than --root-password-file, and keeps it; update the file if clients read it");
    }
}

async fn enable(node: &Node, hashed_password: &str) -> Result<(), String> {
    check_knows_users(node).await?;
    let (root, none) = (|| ROOT.to_owned(), InternalRaftRequest::default);
    let (hashed_password, options) = (hashed_password.to_owned(), Some(Default::default()));
    let user = AuthUserAddRequest { name: root(), hashed_password, options, ..Default::default() };
    let grant = AuthUserGrantRoleRequest { user: root(), role: root() };
    for step in [
        InternalRaftRequest { auth_user_add: Some(user), ..none() },
        InternalRaftRequest { auth_role_add: Some(AuthRoleAddRequest { name: root() }), ..none() },
        InternalRaftRequest { auth_user_grant_role: Some(grant), ..none() },
        InternalRaftRequest { auth_enable: Some(AuthEnableRequest {}), ..none() },
    ] {
        match node.propose(&Caller::Member, step).await {
            Ok(_) | Err(EtcdError::UserAlreadyExists | EtcdError::RoleAlreadyExists) => {}
            Err(error) => return Err(error.to_string()),
        }
    }
    Ok(())
}

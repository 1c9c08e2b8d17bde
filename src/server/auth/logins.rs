//! Hashes passwords on the blocking pool, one at a time. So a flood of logins leaves processors and blocking threads to
//! the other requests.
//!
//! A correct password is hashed only once. etcd's Go client logs in for each stream that it opens, so when a member
//! fails, all of its clients log in at the others at once, and their leases age meanwhile.
//!
//! The addresses take turns: a client waits for at most one password of each other address. [`LoginLimits`] decides
//! which passwords are not checked at all. Every password that a client sends passes [`Logins::check`].

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use lockstep_core::member::error::EtcdError;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tonic::Status;

use super::known_passwords::KnownPasswords;
use super::login_limits::LoginLimits;
use super::passwords;
use crate::environment;
use crate::pool::blocking::run_blocking;

/// The logins at this member.
#[derive(Default)]
pub struct Logins {
    limits: Mutex<LoginLimits>,
    /// Addresses with a password that is being checked, or waits for it.
    turns: Mutex<BTreeMap<IpAddr, Arc<Semaphore>>>,
    known: KnownPasswords,
    /// Held while a password is hashed. Waiting tasks get the lock in order.
    hashing: Arc<tokio::sync::Mutex<()>>,
}

/// A password that a client has sent.
pub(crate) struct Attempt<'a> {
    pub address: IpAddr,
    pub user: &'a str,
    /// The hash of the user's password.
    pub hash: &'a [u8],
    pub password: &'a str,
}

impl Logins {
    /// Fails if this address has sent too many wrong passwords.
    pub(crate) fn admit(&self, address: IpAddr, user: &str) -> Result<(), EtcdError> {
        let is_allowed = self.limits.lock().allow(Instant::now().into_std(), address, user);
        if is_allowed { Ok(()) } else { Err(EtcdError::TooManyFailedLogins) }
    }

    /// Fails unless the password is correct. A wrong one that its address has sent before is no new guess, and does not
    /// count again. So a client with an old password locks out nobody.
    pub(crate) async fn check(self: &Arc<Logins>, attempt: Attempt<'_>) -> Result<(), EtcdError> {
        let Attempt { address, user, hash, password } = attempt;
        self.admit(address, user)?;
        // Scripts give the users of certificates an empty password.
        if password.is_empty() {
            return Err(EtcdError::AuthFailed);
        }
        let code = self.known.code(user, hash, password);
        // A remembered password waits for its turn, too. Otherwise, of any number of guesses that are sent at once, the
        // right one would be answered before the others have been counted.
        let turn = self.turn(address).await;
        self.admit(address, user)?;
        if self.known.is_correct(code) {
            return Ok(());
        }
        if self.known.is_wrong(address, code) {
            return Err(EtcdError::AuthFailed);
        }
        let (logins, user, hash, password) = (self.clone(), user.to_owned(), hash.to_vec(), password.to_owned());
        // The delay alone tells that this is not the remembered password. So the check is a task of its own, which
        // keeps the turn and counts the failure even if the client disconnects.
        let checking = async move {
            let (_turn, _hashing) = (turn, logins.hashing.lock().await);
            // Another address may have sent the same password meanwhile.
            let is_correct = logins.known.is_correct(code)
                || run_blocking(move || passwords::is_correct(&hash, &password)).await.ok()?;
            if is_correct {
                logins.known.add_correct(code);
            } else {
                logins.limits.lock().count(Instant::now().into_std(), address, &user);
                logins.known.add_wrong(address, code);
            }
            Some(is_correct)
        };
        let (sender, checked) = oneshot::channel();
        environment::spawn(async move { _ = sender.send(checking.await) });
        match checked.await {
            Ok(Some(true)) => Ok(()),
            Ok(Some(false)) => Err(EtcdError::AuthFailed),
            // The runtime cancels its tasks when it shuts down.
            Ok(None) | Err(_) => Err(EtcdError::Stopped),
        }
    }

    /// Hashes a new password, with `--bcrypt-cost`.
    pub(crate) async fn hash(&self, password: String, cost: u32) -> Result<String, Status> {
        let hashing = self.hashing.clone().lock_owned().await;
        let hashed = run_blocking(move || {
            let _turn = hashing;
            passwords::hash(&password, cost)
        });
        let hashed = hashed.await.map_err(|error| Status::internal(format!("hashing did not complete: {error}")))?;
        hashed.map_err(|error| Status::unknown(error.to_string()))
    }

    /// Waits until no other password from this address is being checked.
    async fn turn(&self, address: IpAddr) -> Option<OwnedSemaphorePermit> {
        let turn = {
            let mut turns = self.turns.lock();
            turns.retain(|other, turn| *other == address || Arc::strong_count(turn) > 1);
            turns.entry(address).or_insert_with(|| Arc::new(Semaphore::new(1))).clone()
        };
        // Waiting fails only if the semaphore is closed, which nobody does.
        turn.acquire_owned().await.ok()
    }
}

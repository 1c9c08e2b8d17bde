//! Remembers which passwords were correct and which were wrong, so that they are not hashed again.
//!
//! A lookup costs nearly nothing and tells whether a guess is right. So only [`Logins`](super::logins::Logins) looks up
//! passwords, and it counts each one that is new and wrong.

use std::collections::BTreeSet;
use std::net::IpAddr;

use aws_lc_rs::hmac;
use lockstep_core::base64;
use parking_lot::Mutex;

/// Beyond this number of correct or of wrong passwords, all of that kind are forgotten.
const MOST_PASSWORDS: usize = 10_000;

/// The results of earlier checks.
pub(crate) struct KnownPasswords {
    key: hmac::Key,
    correct: Mutex<BTreeSet<Code>>,
    /// With the address that has sent each. For other addresses, a user's former password is a guess like any other.
    wrong: Mutex<BTreeSet<(IpAddr, Code)>>,
}

/// Stands for a password of a user. Only this process can compute it, so the time of a comparison reveals nothing.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Code([u8; 32]);

impl Default for KnownPasswords {
    fn default() -> KnownPasswords {
        let random = aws_lc_rs::rand::SystemRandom::new();
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &random);
        let key = key.expect("the operating system provides random numbers");
        KnownPasswords { key, correct: Mutex::default(), wrong: Mutex::default() }
    }
}

impl KnownPasswords {
    /// `hash` is that of the user's password. It is a part of the code, so a new password voids all earlier results.
    pub(crate) fn code(&self, user: &str, hash: &[u8], password: &str) -> Code {
        let mut context = hmac::Context::with_key(&self.key);
        for part in [user.as_bytes(), hash, password.as_bytes()] {
            context.update(&part.len().to_be_bytes());
            context.update(part);
        }
        Code(context.sign().as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }

    pub(crate) fn is_correct(&self, code: Code) -> bool {
        self.correct.lock().contains(&code)
    }

    pub(crate) fn is_wrong(&self, address: IpAddr, code: Code) -> bool {
        self.wrong.lock().contains(&(address, code))
    }

    pub(crate) fn add_correct(&self, code: Code) {
        add(&mut self.correct.lock(), code);
    }

    pub(crate) fn add_wrong(&self, address: IpAddr, code: Code) {
        add(&mut self.wrong.lock(), (address, code));
    }
}

fn add<T: Ord>(known: &mut BTreeSet<T>, item: T) {
    if known.len() >= MOST_PASSWORDS {
        known.clear();
    }
    known.insert(item);
}

/// The user and the password in the header `Authorization`. `None` if it has another scheme.
pub(crate) fn credentials(authorization: &[u8]) -> Option<(String, String)> {
    let (scheme, encoded) = authorization.split_at_checked("Basic ".len())?;
    let decoded = scheme.eq_ignore_ascii_case(b"Basic ").then(|| base64::decode(encoded))??;
    let (name, password) = std::str::from_utf8(&decoded).ok()?.split_once(':')?;
    Some((name.to_owned(), password.to_owned()))
}

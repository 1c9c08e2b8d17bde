//! Who sends a request. The rules for what a user may do are in `src/core/member/auth/`.
//!
//! ```text
//! caller            the identity that every proposal, read and watch requires
//! users             this member's copy of users and roles, and how a client proves its name
//! tokens            what a client gets at its login
//! logins            checks passwords without delaying other requests
//! login_limits      limits wrong passwords
//! known_passwords   remembers passwords that were checked
//! passwords         bcrypt
//! denied            counts and logs denied requests
//! ```

pub mod caller;
pub(crate) mod denied;
pub(crate) mod known_passwords;
pub mod login_limits;
pub(crate) mod logins;
pub mod passwords;
pub mod tokens;
pub(crate) mod users;

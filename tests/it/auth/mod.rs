//! Users, roles, tokens and the audit log.

pub mod audit;
pub mod root_password;
pub mod tokens;
pub mod users;

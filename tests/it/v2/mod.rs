//! The v2 API: its answers beside a real etcd 3.4, and clusters that serve it.

mod auth;
pub mod client;
mod cluster;
mod data;
mod differential;
mod emulated;
mod form;

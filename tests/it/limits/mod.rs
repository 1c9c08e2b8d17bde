//! What clients may occupy: memory, time, rates and quotas.

pub mod big_reads;
mod bystander;
pub mod deadlines;
pub mod guards;
pub mod hostile_clients;
pub mod memory;
pub mod tenants;

//! What a member reports: metrics, health, traces and the status page.

pub mod health;
pub mod metric_values;
pub mod metrics;
pub mod monitoring;
pub mod status;
pub mod traces;
pub mod who_leads;

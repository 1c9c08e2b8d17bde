//! What a member tells about itself in both `/status.json` and `/lockstep/recovery`, for `lockstepctl doctor`.

use lockstep_core::member::membership::history::History;
use lockstep_core::member::repair::check_access;
use lockstep_host::text::time::unix_ms;
use serde::Serialize;

use crate::node::upkeep::Settings;
use crate::node::{Clearance, Node};
use crate::peer::Transport;

#[derive(Clone, Default, Serialize)]
pub(crate) struct Facts {
    #[serde(flatten)]
    pub settings: Settings,
    pub history: Option<String>,
    pub history_began: &'static str,
    pub strangers: Vec<Stranger>,
    pub db_size_bytes: u64,
    pub disk_free_bytes: Option<u64>,
    pub log_disk_free_bytes: Option<u64>,
    pub files_lost: Option<String>,
    pub are_files_replaced: bool,
    pub store_damage: Option<String>,
    pub store_verified_age_ms: Option<u64>,
    pub log_damage: Option<String>,
    pub log_verified_age_ms: Option<u64>,
    pub repair_age_ms: Option<u64>,
    pub repairs_refused: Option<&'static str>,
}

/// A peer with another history.
#[derive(Clone, Serialize)]
pub(crate) struct Stranger {
    pub member_id: String,
    pub history: String,
}

impl Facts {
    /// Waits for no disk.
    pub(crate) fn of(node: &Node, transport: &Transport, settings: &Settings) -> Facts {
        let seen = node.upkeep.seen();
        let stranger =
            |(id, history): (u64, History)| Stranger { member_id: format!("{id:x}"), history: history.to_string() };
        let repaired_s = Some(node.telemetry.last_repair_unix_s()).filter(|unix_s| *unix_s > 0);
        Facts {
            settings: settings.clone(),
            strangers: transport.strangers().into_iter().map(stranger).collect(),
            db_size_bytes: node.newest(Clearance::MEMBER).size_bytes(),
            disk_free_bytes: seen.free_bytes[0],
            log_disk_free_bytes: seen.free_bytes[1],
            files_lost: seen.files_lost,
            are_files_replaced: seen.are_files_replaced,
            store_damage: seen.store_damage,
            store_verified_age_ms: seen.store_verified.map(|began| began.elapsed().as_millis() as u64),
            log_damage: seen.log_damage,
            log_verified_age_ms: Some(seen.log_verified.elapsed().as_millis() as u64),
            repair_age_ms: repaired_s.map(|unix_s| unix_ms().saturating_sub(unix_s.saturating_mul(1_000))),
            repairs_refused: check_access(node.auth().is_enabled(), settings.demands_certificates).err(),
            ..Facts::of_history(node.membership().history())
        }
    }

    pub(crate) fn of_history(history: History) -> Facts {
        let text = (!history.is_unknown()).then(|| history.to_string());
        Facts { history: text, history_began: history.beginning(), ..Facts::default() }
    }
}

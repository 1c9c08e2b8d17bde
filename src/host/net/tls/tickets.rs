//! The session tickets of a listener. A client that presents one saves both sides the signatures of a handshake.
//!
//! A ticket contains the client's certificates, and the server verifies them again in each resumed handshake. That
//! check comes after rustls has accepted the ticket, so it can only close the connection. A client that has renewed its
//! certificate must get a full handshake instead. So the key of the tickets is replaced, which voids all of them, when
//! the first certificate expires that one may contain. Reading the files again replaces it, too.

use std::sync::Arc;

use parking_lot::Mutex;
use rustls::crypto::aws_lc_rs::Ticketer;
use rustls::server::ProducesTickets;

use super::material::now_s;

#[derive(Debug, Default)]
pub(super) struct SessionTickets {
    key: Mutex<Option<TicketKey>>,
}

#[derive(Debug)]
struct TicketKey {
    ticketer: Arc<dyn ProducesTickets>,
    /// Unix time.
    expires_s: i64,
}

impl SessionTickets {
    /// Voids the tickets that exist, at this Unix time at the latest.
    pub(super) fn expire_by(&self, time_s: i64) {
        if let Some(key) = &mut *self.key.lock() {
            key.expires_s = key.expires_s.min(time_s);
        }
    }

    /// `None` if no key can be made. Clients then get no tickets.
    fn ticketer(&self) -> Option<Arc<dyn ProducesTickets>> {
        let mut key = self.key.lock();
        if key.as_ref().is_none_or(|key| key.expires_s <= now_s()) {
            *key = Ticketer::new().ok().map(|ticketer| TicketKey { ticketer, expires_s: i64::MAX });
        }
        key.as_ref().map(|key| key.ticketer.clone())
    }
}

impl ProducesTickets for SessionTickets {
    fn enabled(&self) -> bool {
        true
    }

    fn lifetime(&self) -> u32 {
        self.ticketer().map_or(0, |ticketer| ticketer.lifetime())
    }

    fn encrypt(&self, plain: &[u8]) -> Option<Vec<u8>> {
        self.ticketer()?.encrypt(plain)
    }

    fn decrypt(&self, cipher: &[u8]) -> Option<Vec<u8>> {
        self.ticketer()?.decrypt(cipher)
    }
}

//! Ends an open connection when a newer list revokes a certificate that the other side has presented.

use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use std::{fmt, io};

use rustls::pki_types::CertificateDer;
use tokio::sync::watch;

use super::certificate::Certificate;
use super::material::Findings;

#[derive(Default)]
pub(super) enum Revocation {
    /// There is no list.
    #[default]
    Impossible,
    Awaited(Pin<Box<dyn Future<Output = ()> + Send + Sync>>),
    Done,
}

impl Revocation {
    pub(super) fn of<T: AsRef<Findings> + Send + Sync + 'static>(
        chain: &[CertificateDer<'_>],
        mut loaded: watch::Receiver<Arc<T>>,
    ) -> Revocation {
        let serials = Vec::from_iter(chain.iter().filter_map(|der| Some(Certificate::parse(der).ok()?.serial)));
        let is_revoked = move |loaded: &Arc<T>| serials.iter().any(|it| (**loaded).as_ref().revoked.contains(it));
        Revocation::Awaited(Box::pin(async move {
            if loaded.wait_for(is_revoked).await.is_err() {
                pending().await
            }
        }))
    }

    /// Fails once a certificate is revoked, and wakes the task then.
    pub(super) fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if let Revocation::Awaited(revoked) = self
            && revoked.as_mut().poll(cx).is_ready()
        {
            *self = Revocation::Done;
        }
        match self {
            Revocation::Done => Err(io::Error::new(io::ErrorKind::ConnectionAborted, "tls: certificate was revoked")),
            _ => Ok(()),
        }
    }
}

impl fmt::Debug for Revocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Revocation")
    }
}

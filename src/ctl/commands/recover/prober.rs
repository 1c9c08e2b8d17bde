//! Asks the members for the core's survey.

use std::time::Duration;

use futures_util::future::{join, join_all};
use lockstep_core::member::life_cycle::recovery::{Answer, Prober, Refusal};
use lockstep_core::member::repair::with_doctor;
use tokio::time::timeout;

use super::refused;
use crate::client::{Settings, block_on};
use crate::progress::waiting;
use crate::survey::probe::{self, Link};
use crate::{Failure, code};

/// A site of replicas waits this long for the others, which allows for one lost SYN.
const TAKEOVER_LIMIT: Duration = Duration::from_millis(1_500);

pub(super) struct Members<'a>(pub &'a Settings);

impl Members<'_> {
    async fn ask_within(&self, urls: &[String], limit: Duration) -> Vec<Answer> {
        join_all(urls.iter().map(|url| probe::ask_within(self.0, url, limit))).await
    }
}

impl Prober for Members<'_> {
    fn ask(&self, urls: &[String]) -> Vec<Answer> {
        block_on(waiting("asking the members", self.ask_within(urls, probe::LIMIT)))
    }

    fn ask_quickly(&self, urls: &[String], replicas: &[String]) -> (Vec<Answer>, Vec<Option<bool>>) {
        let verifying =
            join_all(replicas.iter().map(async |url| {
                Some(timeout(TAKEOVER_LIMIT, probe::verify(self.0, url)).await.ok()?.ok()?.is_corrupt)
            }));
        block_on(waiting("asking the members", join(self.ask_within(urls, TAKEOVER_LIMIT), verifying)))
    }

    fn is_same(&self, one: &str, other: &str) -> bool {
        self.0.dialing.address(one) == self.0.dialing.address(other)
    }

    fn is_linked(&self, urls: &[String], id: &str) -> bool {
        probe::lasting_link(self.0, urls, id) >= Link::WasUp
    }
}

pub(super) fn failure(refusal: Refusal) -> Failure {
    match refusal {
        Refusal::Unsafe(why) => refused(why),
        Refusal::NoMember(why) => Failure::new(code::BAD_CONNECTION, with_doctor(why)),
        Refusal::Usage(why) => Failure::new(code::BAD_ARGS, why),
    }
}

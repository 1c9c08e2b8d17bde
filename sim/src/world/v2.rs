//! Requests and watches of the v2 API. A client has one watch at a time, beside its requests.

use std::collections::BTreeMap;

use lockstep_core::member::apply::Response;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::v2::{Code, Event};

use super::clients::Clients;
use super::events::What;
use super::site::{Failure, Site};
use crate::check::{Seen, V2Heard};
use crate::history::Outcome;
use crate::member::{Origin, Told};
use crate::ops::OpAnswer;
use crate::ops::v2::{Method, V2Op, WAITS, event_text, listing};

/// The watches, by the numbers of the operations that have begun them.
#[derive(Default)]
pub(super) struct V2Watches(BTreeMap<u64, V2Watch>);

struct V2Watch {
    client: u64,
    member: u64,
}

impl V2Watches {
    pub(super) fn ask_v2(
        &mut self,
        site: &mut Site,
        clients: &Clients,
        (client, number): (u64, u64),
        member: u64,
        ask: &V2Op,
    ) -> Result<(), Failure> {
        for (number, watch) in self.0.extract_if(.., |_, watch| ask.method == Method::Wait && watch.client == client) {
            site.at_server(watch.member, |server| server.hang_up(Origin::Operation(number)));
            site.show(&Seen::V2Watch { number, event: V2Heard::Left })?;
        }
        site.at_server(member, |server| {
            server.call_v2(Origin::Operation(number), &clients.caller(client), ask.clone())
        });
        Ok(())
    }

    pub(super) fn told(
        &mut self,
        site: &mut Site,
        clients: &mut Clients,
        number: u64,
        told: Told,
    ) -> Result<(), Failure> {
        let answer = match told {
            Told::V2Answer(answer) => answer,
            Told::V2Event(event) => {
                site.after(site.knobs.delay_us, 0, 0, What::V2Hear { number, event });
                return Ok(());
            }
            _ => unreachable!("no answer of the v2 API"),
        };
        let Some(client) = clients.client_of(number) else { return Ok(()) };
        let (member, operation) = clients.operation_of(client);
        let of_cluster = answer.as_ref().err().filter(|error| error.code == Code::RaftInternal);
        let outcome = match of_cluster.map(|error| String::from_utf8_lossy(&error.cause).into_owned()) {
            Some(why) => match EtcdError::from_message(&why) {
                Some(error) => operation.outcome(&Err(clients.exact_error(client, error))),
                None => Outcome::Refused { error: why },
            },
            None => operation.outcome(&Ok(Response::V2(Box::new(answer)))),
        };
        if let Outcome::Answer { answer: OpAnswer::V2(answer), .. } = &outcome
            && answer.result.as_deref() == Ok(WAITS)
        {
            self.0.insert(number, V2Watch { client, member });
        } else {
            site.at_server(member, |server| server.hang_up(Origin::Operation(number)));
        }
        clients.answered(site, client, outcome)
    }

    /// An event has arrived at its client.
    pub(super) fn v2_hear(&mut self, site: &mut Site, number: u64, event: Option<&Event>) -> Result<(), Failure> {
        let Some(&V2Watch { client, .. }) = self.0.get(&number) else { return Ok(()) };
        let text = event.map(event_text);
        let event = text.as_deref().map_or(V2Heard::Lost, V2Heard::Event);
        site.trace.line(site.now_us, format_args!("client {client} hears of #{number}: {event:?}"));
        if text.is_none() {
            self.0.remove(&number);
        }
        site.show(&Seen::V2Watch { number, event })
    }

    /// The process of this member has ended, and the connections of its clients with it.
    pub(super) fn drop_v2_watches(&mut self, member: u64) {
        self.0.retain(|_, watch| watch.member != member);
    }
}

pub(super) fn show_v2_tree(site: &mut Site, member: u64) -> Result<(), Failure> {
    let Some((applied, found)) = site.machine(member).member.v2_tree() else { return Ok(()) };
    site.show(&Seen::V2Tree { member, applied, index: found.index, tree: &listing(&found) })
}

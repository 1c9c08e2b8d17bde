//! Takes each report of a member's node, services and jobs to the client, the peer or the checkers that it concerns.

use lockstep_core::member::jobs::data_check::Finding;
use lockstep_core::member::jobs::routine::Note;
use lockstep_core::member::tenants::Pace;

use super::Simulation;
use super::events::Question;
use super::fleet::deeds::Deed;
use super::questions;
use super::site::{Failure, Site};
use crate::check::{Seen, Served};
use crate::facts::Fact;
use crate::member::{Origin, Report, Told};

impl Simulation {
    pub(super) fn reported(&mut self, member: u64, report: Report) -> Result<(), Failure> {
        let Simulation { site, clients, .. } = self;
        match report {
            Report::Arrives { task, origin: Origin::Operation(number) } => clients.call_arrives(site, number, task)?,
            Report::Arrives { origin: Origin::Flood(number), .. } => super::flood::arrived(site, member, number),
            Report::Tells(origin, told) => self.told(member, origin, told)?,
            Report::Drops(Origin::Operation(number)) => site.tell(member, Fact::ClientLeft(number)),
            Report::Proposes { origin: Origin::Operation(number), id, entry } => {
                clients.call_proposes(site, number, id, entry)?
            }
            Report::Arrives { .. } | Report::Drops(_) | Report::Proposes { .. } => {}
            // The bounds of availability hold for plain operations.
            Report::Blocks { origin: Origin::Operation(number), .. } if !clients.is_api_call(number) => {}
            Report::Blocks { task, .. } => site.delay(member, task),
            Report::Settles { id, exceeds_quota } => {
                if exceeds_quota {
                    clients.call_exceeds_quota(id);
                }
                show(site, member, Served::Settled { id })?;
            }
            Report::Paced(origin, paced) => {
                let number = if let Origin::Operation(number) = origin { Some(number) } else { None };
                number
                    .filter(|_| paced.pace != Pace::default())
                    .inspect(|number| site.tell(member, Fact::Throttled(*number)));
                show(site, member, Served::Paced { number, paced: &paced })?;
            }
            Report::Weighed(write) => {
                let at = &site.machines[&member].member;
                let (Some(view), tenants) = (at.view(), at.tenants()) else { return Ok(()) };
                let (quota_bytes, is_swept) = (at.setup().quota_bytes.unwrap_or(u64::MAX), at.is_swept());
                show(
                    site,
                    member,
                    Served::Weighed { write: &write, view: &view, tenants: &tenants, quota_bytes, is_swept },
                )?;
            }
            Report::Gate(turn) => site.show(&Seen::Turn { member, turn: &turn })?,
            Report::ContenderSteps { task, number, step } => {
                self.lock_calls.stepped(site, member, (task, number), &step)
            }
            Report::Reaches(step) => drop(self.reach(member, step)),
            Report::JobNotes(_) if site.history_of(member).is_none() => {}
            Report::GivesUp(why) if site.is_operated() => self.observe(member, Deed::Diverges(&why)),
            Report::JobNotes(note) => judge_job(site, member, &note)?,
            Report::GivesUp(why) => {
                return Err(Failure {
                    checker: "process",
                    place: "a member stops",
                    story: format!("member {member}: {why}"),
                });
            }
            Report::AsksPeer { peer, question, answer } => {
                questions::ask(site, peer, Question { asker: member, parcel: question, answer })
            }
            Report::AnswersPeer { asker, parcel, answer } => {
                questions::answer(site, member, Question { asker, parcel, answer })
            }
            Report::Fact(fact) => site.tell(member, fact),
        }
        Ok(())
    }

    fn told(&mut self, member: u64, origin: Origin, told: Told) -> Result<(), Failure> {
        let Simulation { site, clients, .. } = self;
        if let Told::Answer(_) | Told::End(_) = told {
            site.at_server(member, |server| server.hang_up(origin));
        }
        match (origin, told) {
            (Origin::Operation(number), Told::Answer(answer)) => clients.call_answered(site, number, answer),
            (Origin::Operation(number), told) => self.v2_watches.told(site, clients, number, told),
            (Origin::Contender(number), Told::Answer(answer)) => self.lock_calls.answered(
                site,
                clients,
                number,
                answer.as_ref().cloned().map_err(|status| status.message()),
            ),
            (Origin::Contender(number), Told::End(end)) => {
                self.lock_calls.answered(site, clients, number, Err(end.message()))
            }
            (Origin::Contender(number), Told::Messages(answers)) => {
                self.lock_calls.observed(site, member, number, answers);
                Ok(())
            }
            (Origin::WatchStream(stream), told) => self.watches.told(site, clients, stream, told),
            (Origin::KeepAliveStream(stream), told) => self.keep_alives.told(site, clients, stream, told),
            (Origin::Contender(_) | Origin::Flood(_) | Origin::Member, _) => Ok(()),
        }
    }
}

fn show(site: &mut Site, member: u64, served: Served) -> Result<(), Failure> {
    site.show(&Seen::Served { member, served: &served })
}

/// No simulated fault gives members different data.
fn judge_job(site: &mut Site, member: u64, note: &Note) -> Result<(), Failure> {
    match note {
        Note::DataChecked(Finding::Confirmed { differing }) if differing.is_empty() => {}
        Note::DataChecked(Finding::Undecided { .. }) => {}
        Note::DataChecked(finding) => {
            let story = format!("member {member} finds {finding:?}");
            return Err(Failure { checker: "hash-kv", place: "members find other data", story });
        }
        Note::Healed(..) | Note::Defragments(..) => site.say(&format!("{member:x} job: {note:?}")),
        _ => {}
    }
    Ok(())
}

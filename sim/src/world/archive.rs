//! The archivers of the members, and their bucket. The core decides; this module has the timers and requests.

use std::collections::BTreeMap;

use lockstep_core::member::archive::format::timeline_name;
use lockstep_core::member::archive::format::{Header, TIMELINES};
use lockstep_core::member::archive::service::{Orders, Service, keep_all};
use lockstep_core::member::archive::{Checks, Facts, Lane, News, Settings};
use lockstep_core::member::moments::{Moment, Moments};
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::Read;
use lockstep_core::ports::bucket::Error;
use lockstep_core::sometimes;

use super::events::{ArchiveStep, BucketArrival, What};
use super::site::{Failure, Phase, Site};
use super::state::history::HistoryCheckers;
use crate::bucket::{self, MemBucket, Request, Transcript};
use crate::check::Seen;
use crate::choices::Point;
use crate::facts::{ArchiverFact, ArchiverPoll, Fact};
use crate::fault::bucket::{ANY, Done, Seems, Trouble};

/// How often the checker restores from the archive.
const CHECK_US: u64 = 7_000_000;
/// A request takes this many times as long as a message, in each direction.
const SLOWER: u64 = 3;

#[derive(Default)]
pub(super) struct Archives {
    bucket: MemBucket,
    pub troubles: Vec<(u64, Trouble)>,
    requests: u64,
    /// Of each member's newest process.
    of: BTreeMap<u64, Archiving>,
}

struct Archiving {
    service: Service,
    moments: Moments,
    /// The running job of each lane.
    jobs: [Option<Transcript>; 2],
    /// The term that it leads, and whether its last background job has failed to read the newest chain.
    term: Option<(u64, bool)>,
}

impl Archives {
    /// Starts the archiver, when a member has booted.
    pub(super) fn start_archiver(&mut self, site: &mut Site, id: u64) {
        if site.knobs.archive_ms == 0 {
            return;
        }
        let settings = Settings {
            cluster_id: if site.is_operated() { site.machines[&id].member.cluster_id } else { 1 },
            interval_ms: site.knobs.archive_ms,
            snapshot_interval_ms: site.knobs.archive_snapshot_ms,
            retention_ms: site.knobs.archive_retention_ms,
            object_bytes: 64 << 10,
            least_log_bytes: 256 << 10,
            survey_ms: bucket::SURVEY_MS,
            doubt_ms: 3_000,
        };
        let checks = Checks { interval_ms: bucket::VERIFY_MS, keys_id: 0 };
        let service = Service::new(settings, checks, site.knobs.archive_log_bytes, id << 32 | site.boot_of(id));
        let keep = keep_all(site.knobs.archive_log_bytes);
        site.machine(id).member.tell_log(keep);
        self.of.insert(id, Archiving { service, moments: Moments::default(), jobs: [None, None], term: None });
        site.after(0, id, site.boot_of(id), What::Archive(ArchiveStep::Poll));
    }

    pub(super) fn archive_published(&mut self, site: &mut Site, id: u64, view: &View) {
        let unix_ms = self.wall_clock(site, id);
        if let Some(archiving) = self.of.get_mut(&id) {
            archiving.moments.record(Moment { index: view.applied_index(), revision: view.rev(), unix_ms });
        }
    }

    pub(super) fn archive_step(&mut self, site: &mut Site, id: u64, step: ArchiveStep) {
        if let ArchiveStep::Answered(lane, answer) = &step {
            self.archiving(id).jobs[*lane as usize].iter().for_each(|job| job.answered(answer.clone()));
            if !self.run_archive_job(site, id, *lane) {
                return;
            }
        }
        let (now, unix_ms, member) = (site.clock_of(id), self.wall_clock(site, id), &site.machines[&id].member);
        let (Some(view), Some(status), Some(log)) = (member.view(), member.status(), member.log_reader()) else {
            return;
        };
        let history = member.membership().map(|membership| membership.history()).unwrap_or_default();
        let (archiving, leads) = (self.archiving(id), (status.leader == status.id).then_some(status.term));
        let facts = Facts { now, unix_ms, leads, view: &view, moments: &archiving.moments };
        // The cluster becomes quiet before the end of the run.
        let Orders { jobs, heartbeat, state, vouched, pause_ms } =
            archiving.service.step(&facts, history, status.leader != 0 && !site.clients_rest());
        let keep = archiving.service.keep(now, || u64::MAX);
        let leads = leads.filter(|term| *term == view.term());
        archiving.term = leads.map(|term| (term, archiving.term == Some((term, true))));
        let reported = state.restorable.map_or(0, |moment| moment.index);
        let lag_ms = archiving.moments.after(reported).first().map(|oldest| oldest.unix_ms.abs_diff(unix_ms));
        // A follower reports the lag at its last survey.
        assert!(state.lag_ms == lag_ms.or(Some(0)) || leads.is_none() && lag_ms.is_some(), "wrong lag of the archive");
        // The log counts whole segments, and a few may have no entry.
        let half_bytes = site.knobs.archive_log_bytes / 2;
        // A follower takes a former history's timeline as it is, if that is ahead.
        let is_own = state
            .timeline
            .map_or(site.histories.len() == 1, |it| owner(site, &timeline_name(it)) == site.history_of(id));
        let poll = ArchiverPoll {
            leads,
            applied: view.applied_index().min(log.last_index()),
            log_first: log.first_index(),
            has_room: half_bytes >= 4 * member.setup().segment_bytes
                && member.log_first_within(half_bytes) <= log.first_index(),
            reported: if is_own { reported } else { 0 },
            vouched: vouched.filter(|_| is_own).map(|moment| (moment.index, moment.unix_ms)),
        };
        site.tell(id, Fact::Archiver(ArchiverFact::Polled(poll)));
        let expires = site.expires_at(id);
        heartbeat.into_iter().for_each(|request| _ = site.machine(id).member.propose_as_member(request, expires));
        keep.into_iter().for_each(|keep| site.machine(id).member.tell_log(keep));
        site.wake(id);
        if let ArchiveStep::Poll = step {
            site.after(pause_ms * 1_000, id, site.boot_of(id), What::Archive(ArchiveStep::Poll));
        }
        for job in jobs {
            let lane = job.lane();
            self.archiving(id).jobs[lane as usize] = Some(Transcript::new(job, log.clone()));
            self.run_archive_job(site, id, lane);
        }
    }

    pub(super) fn bucket_arrival(&mut self, site: &mut Site, arrival: BucketArrival) -> Result<(), Failure> {
        let BucketArrival { member, history, boot, lane, request } = arrival;
        let answer = self.bucket.answer(&request);
        let result = answer.as_ref().map_or_else(ToString::to_string, |_| "ok".to_owned());
        site.say(&format!("{member:x} bucket: {request}: {result}"));
        if let (Request::Create { name, header, body }, Ok(_)) = (&request, &answer) {
            take_timeline(site, history, name);
            owner(site, name).map_or(Ok(()), |owner| site.show_to(owner, &Seen::Archived { name, header, body }))?;
        }
        if let Request::Delete(names) = &request
            && let Some(owner) = names.first().and_then(|name| owner(site, name))
        {
            let member = site.id_at(member);
            site.show_to(owner, &Seen::Within { member, fact: &Fact::Archiver(ArchiverFact::Removed(names)) })?;
        }
        if let Some(lane) = lane {
            site.after(SLOWER * site.knobs.delay_us, member, boot, What::Archive(ArchiveStep::Answered(lane, answer)));
        }
        Ok(())
    }

    /// Shows the bucket to the checkers, and schedules the next time.
    pub(super) fn show_bucket(&mut self, site: &mut Site) -> Result<(), Failure> {
        if site.knobs.archive_ms == 0 {
            return Ok(());
        }
        site.after(CHECK_US, 0, 0, What::ShowBucket);
        if !site.is_operated() {
            return site.show(&Seen::Bucket { bucket: &self.bucket, is_end: site.now_us == site.end_us });
        }
        (0..site.histories.len()).try_for_each(|history| {
            let bucket = &self.bucket.part(|name| owner(site, name) == Some(history));
            site.show_to(history, &Seen::Bucket { bucket, is_end: false })
        })
    }

    /// Returns whether the job has ended.
    fn run_archive_job(&mut self, site: &mut Site, id: u64, lane: Lane) -> bool {
        let Archiving { service: Service { archiver, .. }, moments, jobs, term } = self.archiving(id);
        let done = match jobs[lane as usize].as_ref().expect("the lane has a job").run() {
            Ok(done) => done,
            Err(request) => {
                self.send_to_bucket(site, id, lane, request);
                return false;
            }
        };
        // Retention reads older chains in the same way.
        let reads_newest =
            jobs[lane as usize].take().is_some_and(|job| job.reads_back()) && site.knobs.archive_retention_ms == 0;
        let known = [archiver.state(0, moments).restorable, archiver.vouches_for()];
        let news = archiver.finished(site.clock_of(id), done);
        news.iter().for_each(|news| site.say(&format!("{id:x} archive: {news:?}")));
        if let (Some((_, true)), Some(News::Appended { .. })) = (*term, &news) {
            assert!(known.contains(&archiver.vouches_for()), "the metric advances while the archive cannot be read");
        } else if let Some((_, is_unread)) = term.as_mut().filter(|_| lane != Lane::Log) {
            *is_unread = reads_newest && matches!(news, Some(News::Failed { .. }));
        }
        true
    }

    fn send_to_bucket(&mut self, site: &mut Site, member: u64, lane: Lane, mut request: Request) {
        let (boot, way_us) = (site.boot_of(member), SLOWER * site.knobs.delay_us);
        show_request(site, member, &request);
        let trouble = self.trouble(site, member, &request);
        let mut failure = Error::Failed("no answer".to_owned());
        let (late_us, is_answered) = match trouble {
            None | Some(Trouble::Dates { .. }) => (Some(0), true),
            Some(Trouble::Harms { kind, newer, is_removed }) => {
                if let Some(name) = self.bucket.harm(kind, newer, is_removed) {
                    site.say(&format!("the bucket {} {name}", if is_removed { "forgets" } else { "corrupts" }));
                    site.tell(member, Fact::Archiver(ArchiverFact::Lost(&name)));
                }
                (Some(0), true)
            }
            Some(Trouble::Answers(error)) => {
                failure = match (&error.seems, &request) {
                    (Seems::Exists, Request::Create { name, .. }) => Error::Exists(name.clone()),
                    (Seems::Missing, Request::Create { name, .. } | Request::Get(name)) => Error::Missing(name.clone()),
                    _ => Error::Failed(error.code.to_owned()),
                };
                if let (Done::Half, Request::Delete(names)) = (&error.done, &mut request) {
                    names.drain(..names.len() / 2);
                }
                ((error.done != Done::Nothing).then_some(0), false)
            }
            Some(Trouble::Fails) => (None, false),
            Some(Trouble::Loses) => (Some(0), false),
            Some(Trouble::Once { has_effect, .. }) => (has_effect.then_some(0), false),
            Some(Trouble::Delays(by_us)) => (Some(by_us), true),
            Some(Trouble::Lingers(by_us)) => (Some(by_us), false),
        };
        if trouble.is_some() {
            let until_us = site.now_us + late_us.unwrap_or(0);
            site.tell(member, Fact::Archiver(ArchiverFact::Troubled { until_us }));
        }
        // No request outlasts the phases with faults, because the archive must be complete at the end.
        let calm_us = (site.knobs.safety_ms + site.knobs.core_ms) * 1_000;
        if let Some(late_us) = late_us.map(|late_us| late_us.min(calm_us.saturating_sub(site.now_us))) {
            let arrival = BucketArrival {
                member,
                history: site.history_of(member),
                boot,
                lane: is_answered.then_some(lane),
                request,
            };
            site.after(way_us + late_us, 0, 0, What::BucketArrival(Box::new(arrival)));
        }
        if !is_answered {
            site.after(2 * way_us, member, boot, What::Archive(ArchiveStep::Answered(lane, Err(failure))));
        }
    }

    /// What goes wrong with this request, by a fault or by chance.
    fn trouble(&mut self, site: &mut Site, member: u64, request: &Request) -> Option<Trouble> {
        self.requests += 1;
        if let Some(at) = self.troubles.iter().rposition(|(id, trouble)| *id == member && trouble.hits(request.kind()))
        {
            let is_once = matches!(self.troubles[at].1, Trouble::Once { .. } | Trouble::Harms { .. });
            return Some(if is_once { self.troubles.remove(at).1 } else { self.troubles[at].1 });
        }
        let permille = if site.phase == Phase::Safety { site.knobs.bucket_error_permille } else { 0 };
        let mut happens = |has_effect| {
            let point = Point::Bucket { number: self.requests, has_effect };
            site.choices.choose(point, |random| u64::from(permille > 0 && random.permille(permille))) > 0
        };
        [false, true].into_iter().find(|it| happens(*it)).map(|has_effect| Trouble::Once { kind: ANY, has_effect })
    }

    fn wall_clock(&self, site: &mut Site, member: u64) -> u64 {
        let minutes = self.troubles.iter().rev().find_map(|(id, trouble)| match trouble {
            Trouble::Dates { minutes } if *id == member => Some(*minutes),
            _ => None,
        });
        if minutes.is_some() {
            site.tell(member, Fact::Archiver(ArchiverFact::Misdates));
        }
        bucket::unix_ms(site.now_us).saturating_add_signed(minutes.unwrap_or(0) * 60_000)
    }

    fn archiving(&mut self, id: u64) -> &mut Archiving {
        self.of.get_mut(&id).expect("the member has booted")
    }
}

fn show_request(site: &mut Site, member: u64, request: &Request) {
    let fact = match request {
        Request::List { folder, after, .. } if folder == TIMELINES && after.is_empty() => ArchiverFact::Surveys,
        Request::Create { name, header, .. } if request.kind() != "clock" => {
            let header = Header::decode(name, header).expect("a member writes headers that it can read");
            ArchiverFact::Creates { header, log_first: site.machines[&member].member.log_first() }
        }
        _ => return,
    };
    site.tell(member, Fact::Archiver(fact));
}

/// A member of this history has created an object. If its log has the witness of a former history's timeline, it
/// continues that. Only the checker `archive` can follow it there.
fn take_timeline(site: &mut Site, history: Option<usize>, name: &str) {
    let (former, Some(number)) = (owner(site, name), timeline_of(name)) else { return };
    if let Some(former) = former.filter(|former| Some(*former) != history) {
        sometimes!("timeline is continued by another history");
        site.histories[former].timelines.remove(&number);
        site.histories[former].checkers.retain(|checker| !checker.name().starts_with("archive"));
    }
    history.into_iter().for_each(|it| _ = site.histories[it].timelines.insert(number));
}

/// The history that has last written to the timeline of this object.
fn owner(site: &Site, name: &str) -> Option<usize> {
    let owns = |history: &HistoryCheckers| timeline_of(name).is_some_and(|it| history.timelines.contains(&it));
    if site.is_operated() { site.histories.iter().position(owns) } else { Some(0) }
}

fn timeline_of(name: &str) -> Option<u64> {
    name.split('/').find_map(|part| part.parse().ok())
}

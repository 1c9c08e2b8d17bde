//! `bucket 2 fails for 3s`: the requests of one member to the archive's bucket go wrong.
//!
//! # Model
//!
//! * `fails`: a request has no effect, and returns an error;
//! * `loses`: it has its effect, and returns an error;
//! * `delays by 2s`: it has its effect after this time, and then succeeds;
//! * `lingers by 2s`: it returns an error, and has its effect after this time, even if the member has restarted;
//! * `answers SlowDown`: the requests for which S3 documents this error get it ([`ERRORS`]).
//!
//! With `fails next snapshot` or `loses next snapshot`, only one request goes wrong: the next one of this kind.
//!
//! With the knob `archive_harm`, these are drawn, too:
//!
//! * `forgets part 2`, `corrupts log 0`: at the member's next request, the object of this kind that has so many newer
//!   ones vanishes, or becomes unreadable;
//! * `dates ahead 3`, `dates behind 720`: the member's wall clock, which only the archive reads, is wrong by so many
//!   minutes.
//!
//! Of overlapping faults, the newest one counts. The fault is drawn only in runs with an archive.
//!
//! `answers` knows `SlowDown`, `InternalError`, `NoSuchBucket`, `NoSuchKey`, `ConditionalRequestConflict`,
//! `OperationAborted`, `PreconditionFailed`, `EntityTooLarge`, `InvalidObjectState`, and `AccessDenied`, which affects
//! half of a deletion. All other errors act like `SlowDown`.

use std::fmt;

use super::links::{self, lasting, time_after};
use super::timed::Timed;
use super::{DrawContext, Fault, Kind, World};
use crate::random::Random;
use crate::words::{Words, print_time};

pub(crate) const KIND: Kind = Kind { name: "bucket", draw, parse };

/// Stands for a request of any kind.
pub(crate) const ANY: &str = "request";
/// A request that creates an object has the kind of that object.
const REQUESTS: &[&str] = &[ANY, "list", "get", "delete", "timeline", "log", "part", "snapshot"];
const OBJECTS: &[&str] = &["timeline", "log", "part", "snapshot"];
const MOST_MINUTES: u64 = 43_200;

/// One of S3's errors for each way in which they can reach the core. The others, such as `ExpiredToken` or
/// `RequestTimeTooSkewed`, act like `SlowDown`.
const ERRORS: &[S3Error] = &[
    S3Error { code: "SlowDown", hits: &[ANY], done: Done::Nothing, seems: Seems::Failed },
    S3Error { code: "InternalError", hits: &[ANY], done: Done::All, seems: Seems::Failed },
    S3Error { code: "NoSuchBucket", hits: &[ANY], done: Done::Nothing, seems: Seems::Missing },
    S3Error { code: "ConditionalRequestConflict", hits: OBJECTS, done: Done::Nothing, seems: Seems::Exists },
    S3Error { code: "OperationAborted", hits: &["part"], done: Done::Nothing, seems: Seems::Exists },
    // The client has repeated a request whose answer was lost.
    S3Error { code: "PreconditionFailed", hits: OBJECTS, done: Done::All, seems: Seems::Exists },
    // A conditional write has met a deletion.
    S3Error { code: "NoSuchKey", hits: OBJECTS, done: Done::Nothing, seems: Seems::Missing },
    S3Error { code: "EntityTooLarge", hits: &["part"], done: Done::Nothing, seems: Seems::Failed },
    // The object is in cold storage.
    S3Error { code: "InvalidObjectState", hits: &["get"], done: Done::Nothing, seems: Seems::Failed },
    // Surveys and uploads go on, but no snapshot can be read.
    S3Error { code: "KMS.DisabledException", hits: &["get part"], done: Done::Nothing, seems: Seems::Failed },
    // A deletion has a result for each of its objects.
    S3Error { code: "AccessDenied", hits: &["delete"], done: Done::Half, seems: Seems::Failed },
];

#[derive(Debug, PartialEq, Eq)]
pub struct S3Error {
    pub code: &'static str,
    /// The kinds of request that get it.
    pub hits: &'static [&'static str],
    pub done: Done,
    pub seems: Seems,
}

/// How much of a request takes effect.
#[derive(Debug, PartialEq, Eq)]
pub enum Done {
    Nothing,
    Half,
    All,
}

/// What a client that goes by the status alone makes of an error.
#[derive(Debug, PartialEq, Eq)]
pub enum Seems {
    Failed,
    Exists,
    Missing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    Fails,
    Loses,
    Delays(u64),
    Lingers(u64),
    /// Only the next request of this kind fails, with or without its effect.
    Once {
        kind: &'static str,
        has_effect: bool,
    },
    Answers(&'static S3Error),
    Harms {
        kind: &'static str,
        newer: u64,
        is_removed: bool,
    },
    Dates {
        minutes: i64,
    },
}

impl Trouble {
    pub(crate) fn hits(self, request: &str) -> bool {
        match self {
            Trouble::Once { kind, .. } => kind == ANY || request.starts_with(kind),
            Trouble::Answers(error) => error.hits.iter().any(|kind| *kind == ANY || request.starts_with(kind)),
            Trouble::Dates { .. } => false,
            _ => true,
        }
    }
}

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = links::someone_up(random, sight).filter(|_| sight.knobs.archive_ms > 0)?;
    let leader = sight.leaders.last().copied().unwrap_or(member);
    if sight.knobs.archive_harm > 0 && random.permille(750) {
        let (kind, newer) = (*random.pick(OBJECTS), *random.pick(&[0, 0, 1, 2, 5]));
        let harms = Trouble::Harms { kind, newer, is_removed: random.permille(500) };
        let dates = Trouble::Dates { minutes: *random.pick(&[-43_200, -60, -5, 5, 60, 43_200]) };
        return Some(fault(leader, *random.pick(&[harms, harms, dates]), sight.knobs.fault_most_ms * 1_000));
    }
    if random.permille(300) {
        return Some(fault(leader, Trouble::Answers(random.pick(ERRORS)), links::duration_us(random, sight)));
    }
    if random.permille(400) {
        let trouble = Trouble::Once { kind: random.pick::<&str>(REQUESTS), has_effect: random.permille(500) };
        return Some(fault(leader, trouble, sight.knobs.archive_snapshot_ms * 2_000));
    }
    let by_us = links::duration_us(random, sight);
    let trouble = *random.pick(&[Trouble::Fails, Trouble::Loses, Trouble::Delays(by_us), Trouble::Lingers(by_us)]);
    Some(fault(*random.pick(&[leader, leader, member]), trouble, links::duration_us(random, sight)))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let member = words.member("a member")?;
    let verbs = ["fails", "loses", "delays", "lingers", "answers", "forgets", "corrupts", "dates"];
    let trouble = match *one_of(words, "what the bucket does", &verbs, |verb| verb)? {
        verb @ ("fails" | "loses") if words.take("next") => {
            let kind = one_of(words, "a kind of request", REQUESTS, |kind| kind)?;
            Trouble::Once { kind, has_effect: verb == "loses" }
        }
        "fails" => Trouble::Fails,
        "loses" => Trouble::Loses,
        "delays" => Trouble::Delays(time_after(words, "by")?),
        "lingers" => Trouble::Lingers(time_after(words, "by")?),
        "answers" => Trouble::Answers(one_of(words, "an error", ERRORS, |error| error.code)?),
        "dates" => {
            let (_, sign) = *one_of(words, "a direction", &[("ahead", 1), ("behind", -1)], |(word, _)| word)?;
            let minutes = Some(words.number("minutes")?).filter(|minutes| (1..=MOST_MINUTES).contains(minutes));
            Trouble::Dates {
                minutes: sign * minutes.ok_or(format!("a clock is wrong by 1 to {MOST_MINUTES} minutes"))? as i64,
            }
        }
        verb => {
            let kind = one_of(words, "a kind of object", OBJECTS, |kind| kind)?;
            Trouble::Harms { kind, newer: words.number("the number of newer objects")?, is_removed: verb == "forgets" }
        }
    };
    Ok(fault(member, trouble, lasting(words)?))
}

fn one_of<'a, T>(words: &mut Words, what: &str, all: &'a [T], name: fn(&T) -> &str) -> Result<&'a T, String> {
    let word = words.word(what)?;
    let unknown = || format!("{word:?} is none of {}", all.iter().map(name).collect::<Vec<_>>().join(", "));
    all.iter().find(|one| name(one) == word).ok_or_else(unknown)
}

fn fault(member: u64, trouble: Trouble, for_us: u64) -> Box<dyn Fault> {
    let begin = move |world: &mut World| {
        world.bucket_troubles().push((member, trouble));
        Ok(())
    };
    Timed { kind: KIND.name, member, words: trouble.to_string(), for_us }.boxed(begin, move |world| {
        world.bucket_troubles().extract_if(.., |known| *known == (member, trouble)).next();
    })
}

impl fmt::Display for Trouble {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Trouble::Once { kind, has_effect } => {
                write!(out, "{} next {kind}", if *has_effect { "loses" } else { "fails" })
            }
            Trouble::Answers(error) => write!(out, "answers {}", error.code),
            Trouble::Harms { kind, newer, is_removed } => {
                write!(out, "{} {kind} {newer}", if *is_removed { "forgets" } else { "corrupts" })
            }
            Trouble::Dates { minutes } => {
                write!(out, "dates {} {}", if *minutes > 0 { "ahead" } else { "behind" }, minutes.abs())
            }
            Trouble::Fails => out.write_str("fails"),
            Trouble::Loses => out.write_str("loses"),
            Trouble::Delays(by_us) => write!(out, "delays by {}", print_time(*by_us)),
            Trouble::Lingers(by_us) => write!(out, "lingers by {}", print_time(*by_us)),
        }
    }
}

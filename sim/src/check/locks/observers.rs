//! What a member owes to a call of `Observe`: only leaders, each of a leader's values in order, and the present leader
//! in the end.

use std::collections::BTreeMap;

use lockstep_core::mvcc::read::Read;
use lockstep_core::sometimes;

use super::Room;
use crate::check::{Objection, Seen, object_naming};
use crate::facts::Fact;
use crate::ops::LockOp;

/// An observer may be out of date while its member publishes so many views, and for so long.
const LAG: (u64, u64) = (100, 8_000_000);

/// By the number of the operation.
#[derive(Debug, Default)]
pub(super) struct ElectionObservers(BTreeMap<u64, Observer>);

#[derive(Debug, Default)]
struct Observer {
    room: String,
    member: u64,
    /// The create revision and the mod revision of the last answer.
    told: (i64, i64),
    /// The views with a later leader or value since then, and the time of the first.
    lag: Option<(u64, u64)>,
}

impl ElectionObservers {
    /// `last` is the newest revision that `rooms` know.
    pub(super) fn see(
        &mut self,
        now_us: u64,
        seen: &Seen,
        rooms: &BTreeMap<String, Room>,
        last: i64,
    ) -> Result<(), Objection> {
        match *seen {
            Seen::Within { member, fact: &Fact::CallBegins { number, ask: LockOp::Follow { room } } } => {
                self.0.insert(number, Observer { room: room.clone(), member, ..Observer::default() });
            }
            Seen::Within { fact: &Fact::Observed { number, leader }, .. } => {
                let (Some(observer), Some(kv)) = (self.0.remove(&number), leader) else { return Ok(()) };
                let told = (kv.create_revision, kv.mod_revision);
                let judged =
                    rooms.get(&observer.room).filter(|_| told.1 <= last).and_then(|it| observer.mistake(it, told));
                self.0.insert(number, Observer { told, lag: None, ..observer });
                judged
                    .map_or(Ok(()), |place| object_naming(place, format!("an observer is told {kv:?}"), &[number]))?;
            }
            Seen::Published { member, view } => {
                for (number, observer) in self.0.iter_mut().filter(|(_, it)| it.member == member) {
                    let leader = rooms.get(&observer.room).and_then(|room| room.first(view.rev()));
                    let value =
                        leader.and_then(|it| Some((it.from, it.values.iter().rfind(|it| it.0 <= view.rev())?.0)));
                    if value > Some(observer.told) {
                        let (views, since_us) = observer.lag.get_or_insert((0, now_us));
                        *views += 1;
                        if *views > LAG.0 && now_us > *since_us + LAG.1 {
                            return object_naming(
                                "observer is not told",
                                format!("{observer:?} lacks {value:?}"),
                                &[*number],
                            );
                        }
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}

impl Observer {
    fn mistake(&self, room: &Room, (created, modified): (i64, i64)) -> Option<&'static str> {
        sometimes!("judged: observer of an election");
        let own = room
            .contenders
            .iter()
            .find(|it| it.from == created && room.first(it.to - 1).is_some_and(|first| first.from == created));
        let Some(own) = own.filter(|_| created >= self.told.0) else { return Some("not who leads") };
        let next = own.values.iter().map(|value| value.0).find(|revision| *revision > self.told.1);
        (created == self.told.0 && next != Some(modified)).then_some("observer misses a value")
    }
}

//! Decides what a crash leaves of unsynced data.
//!
//! The crash asks its caller for every decision that [`Loss`] leaves open: `choose(bound)` returns a number below
//! `bound`, and 0 always means that data is lost. So a record of the crash needs only the answers that are not 0.
//!
//! For [`Loss::Sectors`], the first question about a file is whether its unsynced changes are all lost, all kept,
//! or torn, and whether a tear is coarse or fine. Further questions follow only for a torn file. Adjacent sectors
//! that were touched by the same writes form a run. In a coarse tear, all sectors of a run keep the same writes. In
//! a fine tear, each sector of the run may keep different writes.

use std::collections::BTreeMap;

use rand_core::RngCore;

use super::SECTOR_BYTES;
use super::dir::Dir;
use super::file::{File, Pending, grow, set_len};

/// What a crash does to unsynced data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// All unsynced data is lost.
    Everything,
    /// All unsynced data survives, as after `kill -9`.
    Nothing,
    /// A prefix of the unsynced changes of each file and each directory survives.
    Prefix,
    /// Any subset of the unsynced sectors and names survives, so writes may be torn and reordered.
    Sectors,
}

impl Loss {
    pub const ALL: [Loss; 4] = [Loss::Everything, Loss::Nothing, Loss::Prefix, Loss::Sectors];

    /// The word for this loss in scenarios.
    pub fn name(self) -> &'static str {
        match self {
            Loss::Everything => "everything",
            Loss::Nothing => "nothing",
            Loss::Prefix => "prefix",
            Loss::Sectors => "torn",
        }
    }

    pub fn parse(name: &str) -> Option<Loss> {
        Loss::ALL.into_iter().find(|loss| loss.name() == name)
    }
}

type Choose<'a> = &'a mut dyn FnMut(usize) -> usize;

/// In runs of up to this many sectors, a fine tear decides separately for each sector. It tears longer runs at one
/// place only.
const FINE_SECTORS: usize = 8;

/// Asks `choose` for a number below `bound`. A higher answer, which a scenario written by hand may contain, counts
/// as `bound - 1`.
fn ask(choose: Choose, bound: usize) -> usize {
    if bound < 2 { 0 } else { choose(bound).min(bound - 1) }
}

impl Dir {
    pub(super) fn crash(&mut self, loss: Loss, choose: Choose) {
        let pending = std::mem::take(&mut self.pending);
        let prefix = if loss == Loss::Prefix { ask(choose, pending.len() + 1) } else { 0 };
        for (position, change) in pending.iter().enumerate() {
            let survives = match loss {
                Loss::Everything => false,
                Loss::Nothing => true,
                Loss::Prefix => position < prefix,
                Loss::Sectors => ask(choose, 2) == 1,
            };
            if survives {
                change.apply(&mut self.durable);
            }
        }
        self.live.clone_from(&self.durable);
    }
}

impl File {
    pub(super) fn crash(&mut self, loss: Loss, choose: Choose) {
        match loss {
            Loss::Everything => {}
            Loss::Nothing => self.sync(),
            Loss::Prefix => {
                let kept = ask(choose, self.pending.len() + 1);
                for pending in &self.pending[..kept] {
                    pending.apply(&mut self.durable);
                }
            }
            Loss::Sectors if self.pending.is_empty() => {}
            Loss::Sectors => match ask(choose, 4) {
                0 => {}
                1 => self.sync(),
                mode => self.tear(mode == 3, choose),
            },
        }
        self.pending.clear();
        self.live.clone_from(&self.durable);
        self.lost = None;
        self.patches.cut(self.live.len() as u64..u64::MAX);
        self.handles = 0;
    }

    /// Tears the unsynced writes: each sector keeps the first few of the writes that touched it, and their number
    /// may differ from sector to sector.
    fn tear(&mut self, fine: bool, choose: Choose) {
        // If a truncation is lost, all later changes of the file are lost with it.
        let mut len = self.durable.len();
        let mut kept = self.pending.len();
        for (position, pending) in self.pending.iter().enumerate() {
            let next = pending.len_after(len);
            if next < len && ask(choose, 2) == 0 {
                kept = position;
                break;
            }
            len = next;
        }
        let pending = &self.pending[..kept];

        let mut survive = BTreeMap::new();
        for run in Run::of(pending) {
            run.ask(fine, choose, &mut survive);
        }
        let final_len = surviving_len(pending, self.durable.len(), choose);
        for pending in pending {
            match pending {
                Pending::SetLen(len) => set_len(&mut self.durable, *len),
                Pending::Write { offset, data } => {
                    let end = offset + data.len();
                    grow(&mut self.durable, end);
                    for sector in pending.sectors() {
                        let left: &mut usize = survive.get_mut(&sector).expect("every sector was asked about");
                        if *left == 0 {
                            continue;
                        }
                        *left -= 1;
                        let from = (sector * SECTOR_BYTES as usize).max(*offset);
                        let to = ((sector + 1) * SECTOR_BYTES as usize).min(end);
                        self.durable[from..to].copy_from_slice(&data[from - offset..to - offset]);
                    }
                }
            }
        }
        set_len(&mut self.durable, final_len);
    }
}

/// Adjacent sectors that were touched by the same writes.
struct Run {
    first: usize,
    sectors: usize,
    writes: usize,
}

impl Run {
    fn of(pending: &[Pending]) -> Vec<Run> {
        let mut touched: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for (number, pending) in pending.iter().enumerate() {
            for sector in pending.sectors() {
                touched.entry(sector).or_default().push(number);
            }
        }
        let touched = Vec::from_iter(touched);
        let runs = touched.chunk_by(|(last, same), (sector, writes)| last + 1 == *sector && same == writes);
        runs.map(|run| Run { first: run[0].0, sectors: run.len(), writes: run[0].1.len() }).collect()
    }

    /// Decides for each sector of the run how many of the writes that touched it survive.
    fn ask(&self, fine: bool, choose: Choose, survive: &mut BTreeMap<usize, usize>) {
        let sectors = self.first..self.first + self.sectors;
        if fine && self.sectors <= FINE_SECTORS {
            survive.extend(sectors.map(|sector| (sector, ask(choose, self.writes + 1))));
        } else if fine {
            // Either the first few sectors of the run keep all writes, or the last few. The other sectors keep
            // none.
            let kept = match ask(choose, 2 * self.sectors) {
                front if front <= self.sectors => self.first..self.first + front,
                back => self.first + 2 * self.sectors - back..sectors.end,
            };
            survive.extend(sectors.map(|sector| (sector, if kept.contains(&sector) { self.writes } else { 0 })));
        } else {
            let kept = ask(choose, self.writes + 1);
            survive.extend(sectors.map(|sector| (sector, kept)));
        }
    }
}

/// Decides the length of the file after the crash. `choose` decides how many of the extensions survive; these are
/// always the earliest ones. Truncations always survive, because `pending` ends before the first truncation that
/// was lost.
fn surviving_len(pending: &[Pending], durable: usize, choose: Choose) -> usize {
    let mut len = durable;
    let mut growths = 0;
    for pending in pending {
        let next = pending.len_after(len);
        growths += usize::from(next > len);
        len = next;
    }
    let mut kept = ask(choose, growths + 1);
    let (mut full, mut len) = (durable, durable);
    for pending in pending {
        let next = pending.len_after(full);
        if next > full && kept > 0 {
            kept -= 1;
            len = len.max(next);
        } else if next < full {
            len = len.min(next);
        }
        full = next;
    }
    len
}

/// Answers the questions of a crash at random, for callers that need no record. The modulo makes low answers
/// slightly more likely. This bias is harmless: the answers only have to be the same on every machine.
pub fn chance(random: &mut dyn RngCore) -> impl FnMut(usize) -> usize {
    |bound| (random.next_u64() % bound as u64) as usize
}

//! Finds what an archive has lost. [`Stock`] only lists the parts of the snapshots. [`Verified`] reads every object
//! that a restore could need, and checks its checksums and its place in its chain.

use std::{panic, thread};

use lockstep_core::member::archive::catalog::{self, Contents, Stretch};
use lockstep_core::member::archive::format::{Snapshot, Timeline};
use lockstep_core::member::archive::replay::Base;
use lockstep_core::ports::bucket::{Bucket, Error};

/// How many snapshots are looked at together. A week has about 170, and each takes two requests.
const TOGETHER: usize = 16;

/// The snapshots of a timeline.
#[derive(Debug, Default)]
pub(crate) struct Stock {
    pub complete: Vec<Base>,
    /// One sentence for each of the others.
    pub lost: Vec<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Verified {
    pub objects: u64,
    /// Whether objects were encrypted, and could not be decrypted.
    pub is_encrypted: bool,
    /// One sentence for each missing or damaged object.
    pub problems: Vec<String>,
}

impl Stock {
    /// Also removes the lost snapshots from `contents`. `report` gets the number of snapshots so far, and of all.
    pub(crate) fn take(
        bucket: &(dyn Bucket + Sync),
        contents: &mut Contents,
        report: &mut dyn FnMut(u64, u64),
    ) -> Result<Stock, Error> {
        let (timeline, mut stock) = (contents.timeline, Stock::default());
        let all: Vec<Snapshot> = contents.stretches.iter().flat_map(|stretch| &stretch.snapshots).copied().collect();
        let look = |snapshot| {
            let base = Base::open(bucket, timeline, snapshot)?;
            base.check_parts(bucket).map(|()| base)
        };
        for some in all.chunks(TOGETHER) {
            let looked: Vec<Result<Base, Error>> = thread::scope(|scope| {
                let threads = Vec::from_iter(some.iter().map(|snapshot| scope.spawn(|| look(*snapshot))));
                threads.into_iter().map(|one| one.join().unwrap_or_else(|why| panic::resume_unwind(why))).collect()
            });
            for (snapshot, looked) in some.iter().zip(looked) {
                match looked {
                    Ok(base) => stock.complete.push(base),
                    Err(error) => stock.lost.extend(loss(bucket, timeline.number, *snapshot, error)?),
                }
            }
            report((stock.complete.len() + stock.lost.len()) as u64, all.len() as u64);
        }
        contents.stretches.retain_mut(|stretch| {
            stretch.snapshots.retain(|snapshot| stock.complete.iter().any(|base| base.snapshot == *snapshot));
            !stretch.snapshots.is_empty()
        });
        Ok(stock)
    }
}

impl Verified {
    /// `report` gets the number of objects so far. The error is one of the bucket, not of the archive.
    pub(crate) fn timeline(
        &mut self,
        bucket: &dyn Bucket,
        contents: &Contents,
        report: &mut dyn FnMut(u64),
    ) -> Result<(), Error> {
        for stretch in &contents.stretches {
            self.stretch(bucket, contents.timeline, stretch, report)?;
        }
        let reached = contents.stretches.last().map(|stretch| stretch.to.revision);
        contents.damage.clone().map_or(Ok(()), |damage| self.broken(damage, reached))
    }

    fn stretch(
        &mut self,
        bucket: &dyn Bucket,
        timeline: Timeline,
        stretch: &Stretch,
        report: &mut dyn FnMut(u64),
    ) -> Result<(), Error> {
        // The log is verified up to this index.
        let mut passed = 0;
        'snapshots: for snapshot in &stretch.snapshots {
            let opened = Base::open(bucket, timeline, *snapshot).and_then(|base| {
                for part in base.parts(bucket) {
                    self.is_encrypted |= part?.1.is_none();
                    self.objects += 1;
                    report(self.objects);
                }
                Ok(base)
            });
            let base = match opened {
                Ok(base) => base,
                Err(error) => {
                    self.problems.extend(loss(bucket, timeline.number, *snapshot, error)?);
                    continue;
                }
            };
            self.objects += 1;
            if snapshot.moment.index < passed || passed == stretch.last_index {
                continue;
            }
            let mut chain = base.chain(bucket, stretch.last_index);
            loop {
                match chain.next(false) {
                    Ok(Some(_)) => self.objects += 1,
                    Ok(None) => break,
                    // Retention has overtaken this reader, which goes on from the oldest snapshot that is left.
                    Err(Error::Missing(_)) if has_expired(bucket, timeline.number, *snapshot)? => continue 'snapshots,
                    Err(error) => {
                        break self.broken(error, Some(chain.moment().revision.max(snapshot.moment.revision)))?;
                    }
                }
                report(self.objects);
            }
            passed = chain.passed();
        }
        Ok(())
    }

    fn broken(&mut self, error: Error, reached: Option<i64>) -> Result<(), Error> {
        if !error.is_damage() {
            return Err(error);
        }
        let reached =
            reached.map(|revision| format!("; the last revision that can be reached from before it is {revision}"));
        let problem = format!("{error}{}", reached.unwrap_or_default());
        if !self.problems.contains(&problem) {
            self.problems.push(problem);
        }
        Ok(())
    }
}

/// Says so if no snapshot leads to the newest writes of a timeline.
pub(crate) fn unreachable_end(Contents { timeline, stretches, newest, .. }: &Contents) -> Option<String> {
    let (number, revision) = (timeline.number, newest.revision);
    let is_unreachable = stretches.last().is_none_or(|last| last.last_index < newest.index);
    is_unreachable.then(|| format!("timeline {number} has reached revision {revision}, but no snapshot leads there"))
}

/// Whether retention has removed a snapshot since it was listed. The snapshot's name goes before its parts and log.
pub(crate) fn has_expired(bucket: &dyn Bucket, timeline: u64, snapshot: Snapshot) -> Result<bool, Error> {
    let left = catalog::snapshots(bucket, timeline)?;
    Ok(!left.contains(&snapshot) && left.last().is_some_and(|newest| newest.moment.index >= snapshot.moment.index))
}

/// The sentence for a snapshot that could not be read, unless it has expired or the bucket has failed.
fn loss(bucket: &dyn Bucket, timeline: u64, snapshot: Snapshot, error: Error) -> Result<Option<String>, Error> {
    if !error.is_damage() {
        return Err(error);
    }
    let is_lost = !has_expired(bucket, timeline, snapshot)?;
    Ok(is_lost.then(|| format!("{error}; the snapshot of revision {} is lost", snapshot.moment.revision)))
}

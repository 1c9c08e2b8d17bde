//! Reads every object that a restore could need, and checks its checksums and its place in its chain.

use lockstep_core::member::archive::catalog::{Contents, Stretch};
use lockstep_core::member::archive::format::Timeline;
use lockstep_core::member::archive::replay::Base;
use lockstep_core::ports::bucket::{Bucket, Error};

#[derive(Debug, Default)]
pub(crate) struct Verified {
    pub objects: u64,
    /// Whether objects were encrypted, and could not be decrypted.
    pub is_encrypted: bool,
    /// One sentence for each missing or damaged object.
    pub problems: Vec<String>,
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
        for snapshot in &stretch.snapshots {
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
                Err(error) if error.is_damage() => {
                    self.problems
                        .push(format!("{error}; the snapshot of revision {} is lost", snapshot.moment.revision));
                    continue;
                }
                Err(error) => return Err(error),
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

//! Releases of etcd, as members report them and databases record them.

use std::fmt;

/// The first releases, in their lines, that check the permissions of every put and read inside a txn.
const FIRST_WITH_TXN_RIGHTS: [Release; 3] = [Release(3, 5, 30), Release(3, 6, 11), Release(3, 7, 0)];
/// The first releases, in their lines, that refuse the puts of nested txns under `NOSPACE`.
const FIRST_WITH_NESTED_COSTS: [Release; 3] = [Release(3, 5, 33), Release(3, 6, 14), Release(3, 7, 1)];

/// A major, a minor and a patch number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release(pub u32, pub u32, pub u32);

impl Release {
    /// Parses exactly three numbers, such as `3.6.0`.
    pub fn parse(text: &[u8]) -> Option<Release> {
        let mut numbers = std::str::from_utf8(text).ok()?.split('.').map(|number| number.parse().ok());
        let release = Release(numbers.next()??, numbers.next()??, numbers.next()??);
        numbers.next().is_none().then_some(release)
    }

    /// Reads what a member says, such as `3.5.9`, `3.5` or `3.6.0-rc.1`. What cannot be read counts as 0.
    pub fn of(text: &str) -> Release {
        let number = |part: &str| part.split(|c: char| !c.is_ascii_digit()).next().unwrap_or_default().parse().ok();
        let mut numbers = text.split('.').map(|part| number(part).unwrap_or(0));
        let mut next = || numbers.next().unwrap_or(0);
        Release(next(), next(), next())
    }

    pub fn minor(self) -> (u32, u32) {
        (self.0, self.1)
    }

    /// Whether this etcd checks the permissions for what a txn writes with a lease, and for the previous values that it
    /// returns. The error is the release that does, if there is one in the same line.
    pub fn check_txn_rights(self) -> Result<(), Option<Release>> {
        self.check(&FIRST_WITH_TXN_RIGHTS)
    }

    /// Whether this etcd refuses the puts of nested txns under `NOSPACE`.
    pub fn counts_nested_puts(self) -> bool {
        self.check(&FIRST_WITH_NESTED_COSTS).is_ok()
    }

    fn check(self, firsts: &[Release]) -> Result<(), Option<Release>> {
        let first = firsts.iter().rev().find(|first| first.minor() <= self.minor()).copied();
        if first.is_some_and(|first| self >= first) { Ok(()) } else { Err(first) }
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.0, self.1, self.2)
    }
}

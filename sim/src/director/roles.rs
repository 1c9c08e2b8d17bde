//! Roles, which a line may name wherever it takes a member.
//!
//! ```text
//! leader                  the member that has led the newest term, even if it is down now
//! followers               all other voters
//! follower, follower2 …   the first of them, the second …
//! sender, receiver        those of the message that an `after` has waited for
//! ```

use crate::words::print_members;

/// Who has which role.
pub(super) struct Cast<'a> {
    pub leader: u64,
    pub voters: &'a [u64],
    pub link: Option<(u64, u64)>,
}

impl Cast<'_> {
    /// Replaces the roles of a line by numbers.
    pub(super) fn fill(&self, line: &str) -> Result<String, String> {
        let parts = parts(line).map(|(part, is_role)| if is_role { self.member(part) } else { Ok(part.to_owned()) });
        parts.collect()
    }

    fn member(&self, role: &str) -> Result<String, String> {
        let followers: Vec<u64> = self.voters.iter().copied().filter(|id| *id != self.leader).collect();
        let link = self.link.ok_or_else(|| format!("{role} needs a condition like `after MsgVote`"));
        let member = match role {
            "leader" => Some(self.leader),
            "sender" => Some(link?.0),
            "receiver" => Some(link?.1),
            "followers" if !followers.is_empty() => return Ok(print_members(&followers)),
            _ => rank(role).and_then(|rank| followers.get(rank).copied()),
        };
        member.map(|id| id.to_string()).ok_or_else(|| format!("this cluster has no {role}"))
    }
}

pub(super) fn occur_in(line: &str) -> bool {
    parts(line).any(|(_, is_role)| is_role)
}

/// Splits a line into names and what stands between them, and says which parts are roles. The first word is never a
/// role, and neither are the keys and values of a client.
fn parts(line: &str) -> impl Iterator<Item = (&str, bool)> {
    let is_client = line.split_ascii_whitespace().next() == Some("client");
    line.split_ascii_whitespace().enumerate().flat_map(move |(at, word)| {
        let takes_members = if is_client { at == 3 } else { at > 0 };
        let is_separator = |c| ",|->".contains(c);
        let pieces = word.split_inclusive(is_separator).flat_map(move |piece| {
            let (name, separator) = piece.split_at(piece.trim_end_matches(is_separator).len());
            let is_role = matches!(name, "leader" | "followers" | "sender" | "receiver") || rank(name).is_some();
            [(name, takes_members && is_role), (separator, false)]
        });
        pieces.chain([(" ", false)])
    })
}

/// 0 for `follower` and `follower1`, 1 for `follower2`.
fn rank(role: &str) -> Option<usize> {
    match role.strip_prefix("follower")? {
        "" => Some(0),
        number => number.parse::<usize>().ok()?.checked_sub(1),
    }
}

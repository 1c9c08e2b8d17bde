//! What a member reports about its part in consensus.

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    #[default]
    Follower,
    PreCandidate,
    Candidate,
    Leader,
}

/// The raft state of one member, for status requests, metrics and tests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Status {
    pub id: u64,
    pub term: u64,
    pub vote: u64,
    /// The id of the leader; 0 if it is unknown.
    pub leader: u64,
    pub role: Role,
    pub commit: u64,
    pub applied: u64,
    pub last_index: u64,
    /// The follower to which leadership is being transferred; 0 if there is none.
    pub transferee: u64,
}

impl Status {
    /// Takes the applied index of the newest view into account, of which consensus may learn later than clients.
    pub fn with_applied(self, applied: u64) -> Status {
        Status { applied: applied.min(self.commit).max(self.applied), ..self }
    }
}

//! What `cluster recover` must know before it makes a cluster of a survivor.
//!
//! ```text
//! page    what is found at a member's URL
//! facts   the part of it that the status page has, too
//! survey  which members survive, and whether the quorum is lost
//! ```

mod facts;
mod page;
mod survey;

pub use self::facts::{Facts, Listed, Settings, Stranger, host};
pub use self::page::{Answer, PAGE, Page, excerpt};
pub use self::survey::{Prober, Refusal, Survey, Waiter};

//! Earlier names of this crate's methods. They belong to `src/released/`, but only this crate can add to
//! its types.

use crate::Failure;
use crate::printer::Printer;

#[doc(hidden)]
impl Printer {
    pub fn backups(&self, head: &[&str], rows: Vec<Vec<String>>, json: &serde_json::Value) -> Result<(), Failure> {
        self.listing(head, rows, json)
    }
}

//! Writes mutants into a source file, each behind its switch.
//!
//! Code is only wrapped, never repeated or moved. So mutants can be nested, each operand is evaluated once, and panics
//! and the compiler's errors name the lines of the original.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::mutants::{Form, Mutant};

pub(crate) const SWITCHES: &str = include_str!("switches.rs");

/// What happens at one position of the source, in this order.
#[derive(Default)]
struct Edit {
    closed: String,
    opened: String,
    removed_bytes: usize,
}

/// Writes those of `sample` that belong to `file`. The position in `sample` is the number of a mutant's switch.
pub(crate) fn rewrite(file: &str, source: &str, sample: &[Mutant]) -> String {
    let mut outer_first: Vec<_> = sample.iter().enumerate().filter(|(_, mutant)| mutant.file == file).collect();
    outer_first.sort_by_key(|(_, mutant)| (Reverse(mutant.bytes.len()), matches!(mutant.form, Form::Binary { .. })));
    let mut edits = BTreeMap::<usize, Edit>::new();
    for (id, mutant) in outer_first {
        let (open, close) = match &mutant.form {
            Form::Statement => (format!(" if crate::blind::keeps({id}) {{"), "};".to_owned()),
            Form::Unary { wrong } => (format!(" crate::blind::unary({id}, "), format!(", |a| {wrong})")),
            Form::Binary { operator, borrows, right, wrong } => {
                let borrow = if *borrows { "&" } else { "" };
                let between = edits.entry(operator.start).or_default();
                (between.opened, between.removed_bytes) = (format!("), {borrow}("), operator.len());
                (format!(" crate::blind::binary({id}, {borrow}("), format!("), |a, b| {right}, |a, b| {wrong})"))
            }
        };
        edits.entry(mutant.bytes.start).or_default().opened.push_str(&open);
        edits.entry(mutant.bytes.end).or_default().closed.insert_str(0, &close);
    }
    let mut code = source.to_owned();
    for (at, edit) in edits.into_iter().rev() {
        code.replace_range(at..at + edit.removed_bytes, &(edit.closed + &edit.opened));
    }
    code
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use super::*;
    use crate::mutants::list;

    const PROGRAM: &str = r#"mod blind; // A wide character: é
        fn main() {
            let (mut x, y) = (3_i64, 4_i64);
            if x + 1 <= y && y > 0 {
                x += (x * y)
                    .min(9);
            }
            print!("{x}");
        }"#;

    #[test]
    fn each_switch_makes_its_change_and_no_other() {
        let expected = [
            ("always false: x + 1 <= y && y > 0", "3", "differs"),
            ("always true: x + 1 <= y", "12", "reached"),
            ("always true: y > 0", "12", "reached"),
            ("< for <=: x + 1 <= y", "3", "differs"),
            ("one less: x + 1", "12", "differs"),
            (">= for >: y > 0", "12", "reached"),
            ("drop: x += (x * y).min(9)", "3", "differs"),
            ("max for min: (x * y).min(9)", "15", "differs"),
            ("+ for *: x * y", "10", "differs"),
        ];
        let mut sample = list("main.rs", PROGRAM).unwrap();
        sample.dedup_by(|one, other| one.excludes(other));
        assert_eq!(sample.len(), expected.len());
        let (code, folder) = (rewrite("main.rs", PROGRAM, &sample), tempfile::tempdir().unwrap());
        assert_eq!(code.lines().count(), PROGRAM.lines().count());
        fs::write(folder.path().join("main.rs"), &code).unwrap();
        fs::write(folder.path().join("blind.rs"), SWITCHES).unwrap();
        let mut rustc = Command::new("rustc");
        rustc.args(["--edition=2024", "-Awarnings", "--out-dir"]).arg(folder.path()).arg(folder.path().join("main.rs"));
        assert!(rustc.status().unwrap().success(), "{code}");
        let run = |on: &[usize]| {
            let states = crate::runs::states(sample.len(), on);
            let output = Command::new(folder.path().join("main")).env("LOCKSTEP_BLIND", states).output().unwrap();
            [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap())
        };
        let [plain, reports] = run(&[]);
        assert_eq!(plain, "12");
        for (id, (change, result, word)) in expected.into_iter().enumerate() {
            assert_eq!((&*sample[id].change, &*run(&[id])[0]), (change, result));
            assert!(reports.contains(&format!("blind {word} {id}\n")), "{change}: {reports}");
        }
    }
}

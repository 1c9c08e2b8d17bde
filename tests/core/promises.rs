//! Keeps the names in `docs/internals/promises.md` true. `tests/tidy.rs` checks its links and paths.

use lockstep_core::Mutation;

#[test]
fn each_promise_has_a_checker_that_its_bugs_name() {
    let page = include_str!("../../docs/internals/promises.md");
    let table = page.split("\n## ").find(|section| section.starts_with("In the simulator")).expect("the section");
    let rows: Vec<&str> = table.lines().filter(|row| row.starts_with("| [")).collect();
    assert!(rows.len() > 40, "only {} promises were found", rows.len());
    for row in rows {
        let cells: Vec<&str> = row.split('|').collect();
        let checker = cells[2].trim_matches([' ', '`']);
        for name in cells[3].split(',').map(|name| name.trim_matches([' ', '`'])) {
            let bug = Mutation::parse(name).unwrap_or_else(|| panic!("there is no bug {name:?}: {row}"));
            assert!(bug.checkers().contains(&checker), "{name} names {:?}: {row}", bug.checkers());
        }
    }
}

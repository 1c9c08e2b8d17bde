//! Parses arbitrary text as a scenario. The lines of one that is accepted must be read back as they are printed.
#![no_main]

use libfuzzer_sys::fuzz_target;
use lockstep_sim::scenario::Scenario;

fuzz_target!(|text: &str| {
    let _ = Scenario::parse(text);
    if let Ok(scenario) = Scenario::parse(&format!("members 5\nuntil 9s\n0s kill 1 for 1s\n{text}")) {
        let printed = scenario.to_string();
        assert_eq!(Scenario::parse(&printed).map(|again| again.to_string()), Ok(printed));
    }
});

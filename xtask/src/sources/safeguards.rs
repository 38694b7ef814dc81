//! Checks that production code never disables a safeguard.

#[test]
fn production_disables_no_safeguard() {
    let mut found = super::production().unwrap();
    // The model defines the safeguards.
    found.retain(|path, _| !path.starts_with("cluster-model/"));
    assert!(
        found.values().any(|text| text.contains("Safeguards::ALL")),
        "the agent names the safeguards that it has"
    );
    for (path, text) in &found {
        for forbidden in [
            "Safeguards::without",
            "Safeguard::",
            "Memory::with(",
            "HeldLease::with(",
            "Term::with(",
        ] {
            // The LUN server has its own type of this name, with which it only asks its runtime.
            let is_own = forbidden == "Safeguard::" && path.contains("/lun-server/");
            assert!(
                is_own || !text.contains(forbidden),
                "{path} says {forbidden}"
            );
        }
    }
}

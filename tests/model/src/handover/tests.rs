use stateright::{Checker, Expectation, HasDiscoveries, Model};

use super::{Handover, Rule};

/// Describes each property that fails, and counts the states.
fn failures(model: Handover) -> (Vec<String>, usize) {
    let checker = model.checker().finish_when(HasDiscoveries::AnyFailures);
    let checker = checker.spawn_bfs().join();
    let is_exhaustive = (model.properties().iter())
        .all(|it| it.expectation != Expectation::Always || checker.discovery(it.name).is_none());
    let failures = model.properties().into_iter().filter_map(|property| {
        let found = checker.discovery(property.name);
        let steps = found.map(|path| path.into_actions().into_iter().map(|(name, _)| name));
        match (property.expectation, steps.map(Vec::from_iter)) {
            (Expectation::Always, Some(steps)) => Some(format!("{}: {steps:?}", property.name)),
            (Expectation::Sometimes, None) if is_exhaustive => {
                Some(format!("never: {}", property.name))
            }
            _ => None,
        }
    });
    (failures.collect(), checker.unique_state_count())
}

#[test]
fn vm_has_one_owner_and_all_its_writes() {
    for shared in [true, false] {
        let without = None;
        let (failures, states) = failures(Handover { shared, without });
        assert!(failures.is_empty(), "shared {shared}: {failures:#?}");
        println!("shared {shared}: {states} states");
    }
}

#[test]
fn every_rule_is_needed() {
    for (rule, shared) in [
        (Rule::ReserveAbove, true),
        (Rule::RecordReservation, true),
        (Rule::QuietBinds, false),
        (Rule::RestartAborts, false),
        (Rule::ClaimBeforeCommit, true),
        (Rule::PreparedNeverStarts, false),
        (Rule::PreparedNeverExpires, false),
        (Rule::KeepDecision, false),
        (Rule::RestoredSourceAsks, false),
        (Rule::DiscardBeforeDenying, false),
        (Rule::RestoredDestinationKeeps, false),
    ] {
        let without = Some(rule);
        let (failures, _) = failures(Handover { shared, without });
        assert!(!failures.is_empty(), "{rule:?} is not needed");
        println!("without {rule:?}: {failures:?}");
    }
}

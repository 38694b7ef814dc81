use stateright::{Checker, HasDiscoveries, Model};

use super::{Holders, Rule};

#[test]
fn a_file_has_one_writer() {
    for is_fenced in [true, false] {
        let without = None;
        let checker = Holders { is_fenced, without }.checker().spawn_bfs().join();
        checker.assert_properties();
        println!(
            "fenced {is_fenced}: {} states",
            checker.unique_state_count()
        );
    }
}

#[test]
fn every_rule_is_needed() {
    for (rule, is_fenced) in [
        (Rule::DrainBeforeOffer, true),
        (Rule::OfferBinds, true),
        (Rule::UnlockNamesTurn, true),
        (Rule::DrainBeforeRekey, true),
        (Rule::TokensRise, true),
        (Rule::Preempt, true),
        (Rule::Settle, true),
        (Rule::ExpelNeedsFence, false),
    ] {
        let without = Some(rule);
        let model = Holders { is_fenced, without };
        let checker = model.checker().finish_when(HasDiscoveries::AnyFailures);
        let checker = checker.spawn_bfs().join();
        let history = checker.assert_any_discovery(model.properties()[0].name);
        println!("without {rule:?}: {:?}", history.into_actions());
    }
}

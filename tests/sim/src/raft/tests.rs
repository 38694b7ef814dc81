use super::*;

/// Counts the rounds until a leader is elected during a joint configuration that needs nodes 0 and 3. Node 0 has
/// the longest log and campaigns last; node 3 has the shortest and campaigns first.
fn rounds_until_a_leader(ask: fn(&mut Raft<u64>) -> Out<u64>) -> Option<usize> {
    let old = Config::of(BTreeSet::from([0, 2, 3]), (0..4).collect());
    let joint = Config {
        voters: vec![BTreeSet::from([0, 2, 3]), BTreeSet::from([0, 3])],
        members: (0..4).collect(),
    };
    let entry = |config| Entry {
        leader: (1, 0),
        command: None,
        config,
    };
    let log = [entry(None), entry(Some(Arc::new(joint))), entry(None)];
    let mut nodes: BTreeMap<usize, Raft<u64>> = [(0, 3), (2, 2), (3, 1)]
        .map(|(node, has)| {
            let mut raft = Raft::with(node, old.clone(), log[..1].to_vec());
            log[1..has]
                .iter()
                .cloned()
                .for_each(|entry| raft.push(entry));
            (node, raft)
        })
        .into();
    (0..100).find(|_| {
        for asks in [3, 2, 0] {
            let out = ask(nodes.get_mut(&asks).expect("it is there"));
            let mut under_way: Vec<_> =
                out.into_iter().map(|(to, said)| (asks, to, said)).collect();
            while let Some((from, to, message)) = under_way.pop() {
                // One member is a learner, and is down.
                let Some(node) = nodes.get_mut(&to) else {
                    continue;
                };
                let out = node.take_in(from, message);
                under_way.extend(out.into_iter().map(|(next, said)| (to, next, said)));
            }
        }
        nodes.values().any(|node| node.role == Role::Leader)
    })
}

#[test]
fn pre_vote_prevents_election_livelock() {
    assert_eq!(rounds_until_a_leader(Raft::probe), Some(0));
    assert_eq!(rounds_until_a_leader(Raft::campaign), None);
}

#[test]
fn only_a_refusal_for_a_later_leader_ends_a_pre_vote() {
    let vote = |term, node, committed| Vote {
        term,
        node,
        committed,
    };
    for (refusal, campaigns) in [(vote(1, 0, true), true), (vote(1, 2, true), false)] {
        let [mut asker, mut refuser, granter] =
            [1, 2, 0].map(|node| Raft::<u64>::new(node, 3, Vec::new()));
        refuser.vote = refusal;
        let asked = vote(2, 1, false);
        asker.probe();
        asker.take_in(2, refuser.voted(asked, true, false));
        asker.take_in(0, granter.voted(asked, true, true));
        assert_eq!(asker.vote == asked, campaigns, "{refusal:?}");
    }
}

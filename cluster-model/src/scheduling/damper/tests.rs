//! Tests the damper with one observation per second.

use super::*;
use crate::testing::World;

struct Scene {
    world: World,
    damper: Damper,
    second: u64,
    /// Each command: its second, and `+`, `~` or `-` with the text.
    changes: Vec<String>,
}

impl Scene {
    fn new() -> Scene {
        Scene {
            world: World::new(1, 1_024),
            damper: Damper::default(),
            second: 0,
            changes: Vec::new(),
        }
    }

    fn pass(&mut self, seconds: u64, condition: Condition) {
        for _ in 0..seconds {
            let conditions = [(AlertKind::LinksDown, condition.clone())].into();
            let (state, second) = (&self.world.state, self.second);
            for command in self.damper.look(state, conditions, second * 1_000) {
                self.changes.push(match &command {
                    Command::SetAlert {
                        says: Some(says), ..
                    } => format!("{second} +{says}"),
                    Command::Scheduling(SchedulingCommand::UpdateAlert { says, .. }) => {
                        format!("{second} ~{says}")
                    }
                    _ => format!("{second} -"),
                });
                self.world.done(command);
            }
            self.second += 1;
        }
    }

    fn flap(&mut self, times: u32, down_s: u64, up_s: u64) {
        for _ in 0..times {
            self.pass(down_s, holds("down"));
            self.pass(up_s, Condition::Absent);
        }
    }
}

fn holds(text: &str) -> Condition {
    Condition::Holds(text.into())
}

#[test]
fn a_lasting_condition_is_raised_and_cleared_quickly() {
    let mut scene = Scene::new();
    scene.flap(2, 20, 700);
    assert_eq!(scene.changes, ["5 +down", "25 -", "725 +down", "745 -"]);
}

#[test]
fn rare_brief_conditions_raise_nothing() {
    let mut scene = Scene::new();
    scene.flap(10, 2, 100);
    assert_eq!(scene.changes, [""; 0]);
    assert!(scene.damper.histories.is_empty());
}

#[test]
fn a_flapping_condition_gives_one_alert() {
    let mut scene = Scene::new();
    scene.flap(100, 2, 2);
    scene.pass(400, Condition::Absent);
    assert_eq!(scene.changes, ["8 +intermittent: down", "698 -"]);
}

#[test]
fn an_alert_that_returns_stays_longer() {
    let mut scene = Scene::new();
    scene.flap(20, 8, 12);
    let expected = ["5 +down", "13 -", "25 +down", "40 ~intermittent: down"];
    assert_eq!(scene.changes, expected);
}

#[test]
fn a_new_leader_keeps_an_alert_through_gaps_and_missing_reports() {
    let mut scene = Scene::new();
    scene.pass(10, holds("down"));
    scene.damper = Damper::default();
    scene.pass(60, Condition::Unknown);
    scene.pass(10, Condition::Absent);
    scene.pass(10, holds("down"));
    scene.damper = Damper::default();
    scene.pass(200, Condition::Absent);
    scene.pass(1, Condition::Obsolete);
    let expected = ["5 +down", "80 ~intermittent: down", "290 -"];
    assert_eq!(scene.changes, expected);
}

#[test]
fn the_text_follows_at_a_limited_rate_from_level_4() {
    for (level, expected) in [(3, &["20 +20"][..]), (4, &["20 +20", "30 +30", "40 +40"])] {
        let (mut world, mut damper) = (World::new(1, 1_024), Damper::default());
        world.state.level = level;
        let mut texts = Vec::new();
        for second in 0..45 {
            let conditions = [(AlertKind::FailoverCapacity, holds(&second.to_string()))].into();
            for command in damper.look(&world.state, conditions, second * 1_000) {
                world.done(command);
                texts.push(format!("{second} +{}", world.state.alerts[0].says));
            }
        }
        assert_eq!(texts, expected);
    }
}

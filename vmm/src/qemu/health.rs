//! Decides when a guest has crashed, from QEMU's events and from the silence of its agent. Performs no I/O.

use std::time::Duration;

use monitor_core::hypervisor::MachineEvent;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The most silence that one ping adds. A longer interval means that the host stalled, and the guest with it.
const INTERVAL_MAX: Duration = Duration::from_secs(15);
/// Extra time for an agent that may still be working on a file system freeze that timed out.
const FREEZE_GRACE: Duration = Duration::from_secs(600);

/// The guest's health since it booted. It migrates with the VM.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct GuestHealth {
    /// The guest has panicked, and is writing a crash dump.
    dumping: bool,
    /// The agent has answered since the boot, and since the last shutdown request.
    agent_expected: bool,
    /// The duration of the agent's silence; `None` before the first unanswered ping.
    #[serde(skip)]
    silence: Option<Duration>,
}

impl GuestHealth {
    /// Returns how a QMP event ends the guest, if it does.
    pub(super) fn on_event(&mut self, event: &str, data: &Value) -> Option<MachineEvent> {
        let crashed = |how: &str| Some(MachineEvent::Failed(how.into()));
        match (event, data["reason"].as_str()) {
            ("SHUTDOWN", Some("guest-reset" | "guest-shutdown")) if self.dumping => {
                crashed("the guest has panicked and run its crash dump handler")
            }
            ("SHUTDOWN", Some("guest-reset")) => Some(MachineEvent::Reset),
            ("SHUTDOWN", Some("guest-shutdown")) => Some(MachineEvent::ShutDown),
            ("GUEST_PANICKED", _) => crashed("the guest has panicked"),
            // Below hardware revision 5, the chipset's watchdog reboots the guest instead.
            ("WATCHDOG", _) if data["action"] == "pause" => {
                crashed("the guest's watchdog has expired")
            }
            ("GUEST_CRASHLOADED", _) => {
                self.dumping = true;
                None
            }
            ("STOP" | "RESUME", _) => {
                self.excuse_agent();
                None
            }
            _ => None,
        }
    }

    pub(super) fn expects_agent(&self) -> bool {
        self.agent_expected
    }

    pub(super) fn agent_answered(&mut self) {
        (self.agent_expected, self.silence) = (true, None);
    }

    /// Ignores the agent's silence until it answers again.
    pub(super) fn shutdown_requested(&mut self) {
        self.agent_expected = false;
    }

    /// Restarts the agent's timeout, because it had no chance to answer.
    pub(super) fn excuse_agent(&mut self) {
        self.silence = None;
    }

    /// Records an unanswered ping that ended `interval` after the previous ping. Returns the crash once `timeout` is over.
    pub(super) fn agent_silent(
        &mut self,
        interval: Duration,
        timeout: Duration,
        may_be_freezing: bool,
    ) -> Option<MachineEvent> {
        if !self.agent_expected || self.dumping {
            return None;
        }
        let silence = self.silence.map_or(Duration::ZERO, |earlier| {
            earlier + interval.min(INTERVAL_MAX)
        });
        self.silence = Some(silence);
        let limit = if may_be_freezing {
            timeout + FREEZE_GRACE
        } else {
            timeout
        };
        (silence >= limit).then(|| {
            MachineEvent::Failed(format!(
                "the guest agent has not answered for {} s",
                silence.as_secs()
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const INTERVAL: Duration = Duration::from_secs(10);
    const TIMEOUT: Duration = Duration::from_secs(30);

    type Change = fn(&mut GuestHealth);

    fn watched() -> GuestHealth {
        let mut health = GuestHealth::default();
        health.agent_answered();
        health
    }

    fn pings_until_crash(
        mut health: GuestHealth,
        interval: Duration,
        freezing: bool,
    ) -> Option<u32> {
        (1..1_000).find(|_| health.agent_silent(interval, TIMEOUT, freezing).is_some())
    }

    #[test]
    fn only_unbroken_agent_silence_is_a_crash() {
        let cases: [(&str, Change, Option<u32>); 7] = [
            ("nothing", |_| (), Some(1)),
            ("an answer", GuestHealth::agent_answered, Some(4)),
            (
                "a pause",
                |it| drop(it.on_event("RESUME", &Value::Null)),
                Some(4),
            ),
            (
                "a migration",
                |it| *it = serde_json::from_value(json!(it)).unwrap(),
                Some(4),
            ),
            ("a reboot", |it| *it = GuestHealth::default(), None),
            ("a shutdown", GuestHealth::shutdown_requested, None),
            (
                "a crash dump",
                |it| drop(it.on_event("GUEST_CRASHLOADED", &Value::Null)),
                None,
            ),
        ];
        for (name, change, pings) in cases {
            let mut health = watched();
            for _ in 0..3 {
                assert_eq!(health.agent_silent(INTERVAL, TIMEOUT, false), None);
            }
            change(&mut health);
            assert_eq!(pings_until_crash(health, INTERVAL, false), pings, "{name}");
        }
    }

    #[test]
    fn stall_or_freeze_delays_the_crash() {
        assert_eq!(pings_until_crash(watched(), 100 * TIMEOUT, false), Some(3));
        assert_eq!(pings_until_crash(watched(), INTERVAL, true), Some(64));
    }

    #[test]
    fn the_watchdog_of_an_older_revision_is_no_crash() {
        assert_eq!(
            watched().on_event("WATCHDOG", &json!({ "action": "reset" })),
            None
        );
    }
}

//! The reset control register and the pvpanic device, through which a guest requests a reset or reports a crash.

use std::sync::Arc;

use super::{BusDevice, DeviceContext, ExitContext, MachineEvent, MachineEvents};

/// Bit 2 of the reset control register, port 0xcf9 (Intel 82371, "RC register"): its rise resets the processors.
const RESET_CPU: u8 = 1 << 2;

/// The reset control register of a PC's chipset.
#[derive(Debug)]
pub struct ResetControl {
    events: MachineEvents,
}

impl ResetControl {
    pub fn new(context: &DeviceContext) -> Arc<Self> {
        Arc::new(Self {
            events: context.events.clone(),
        })
    }
}

impl BusDevice for ResetControl {
    fn read(&self, _: u64, data: &mut [u8], _: &ExitContext<'_>) {
        data.fill(0);
    }

    fn write(&self, _: u64, data: &[u8], _: &ExitContext<'_>) {
        if let [value] = data
            && value & RESET_CPU != 0
        {
            self.events.tell(MachineEvent::Reset);
        }
    }
}

/// The guest has crashed and cannot recover (QEMU, docs/specs/pvpanic.rst).
const PANICKED: u8 = 1 << 0;
/// The guest has crashed and runs a crash kernel, so the monitor does not intervene.
const CRASH_LOADED: u8 = 1 << 1;

/// The pvpanic port, through which a guest reports a crash.
#[derive(Debug)]
pub struct PvPanic {
    events: MachineEvents,
}

impl PvPanic {
    pub fn new(context: &DeviceContext) -> Arc<Self> {
        Arc::new(Self {
            events: context.events.clone(),
        })
    }
}

impl BusDevice for PvPanic {
    fn read(&self, _: u64, data: &mut [u8], _: &ExitContext<'_>) {
        data.fill(PANICKED | CRASH_LOADED);
    }

    fn write(&self, _: u64, data: &[u8], _: &ExitContext<'_>) {
        let [value] = data else {
            return;
        };
        if value & PANICKED != 0 {
            let event = MachineEvent::Failed("the guest reported a crash (pvpanic)".into());
            self.events.tell(event);
        } else if value & CRASH_LOADED != 0 {
            tracing::warn!("the guest has crashed and is handling the crash itself");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::builtin::devices::testing::Bench;

    #[tokio::test]
    async fn reset_and_crash_are_distinct_events() {
        let mut bench = Bench::new();
        let (reset, panic) = (
            ResetControl::new(&bench.context),
            PvPanic::new(&bench.context),
        );
        bench.write(reset.as_ref(), 0, &[0x02]);
        bench.write(panic.as_ref(), 0, &[CRASH_LOADED]);
        assert!(bench.events.try_recv().is_err());
        bench.write(reset.as_ref(), 0, &[0x06]);
        assert_eq!(bench.events.try_recv(), Ok(MachineEvent::Reset));
        assert_eq!(bench.read_byte(panic.as_ref(), 0), 3);
        bench.write(panic.as_ref(), 0, &[PANICKED]);
        assert!(matches!(
            bench.events.try_recv(),
            Ok(MachineEvent::Failed(why)) if why.contains("reported a crash")
        ));
    }
}

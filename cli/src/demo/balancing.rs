//! The demo's step in which the load balancer moves a VM on its own.

use std::time::Instant;

use proto::admin::{Settings, SettingsSetRequest, VmMigrateRequest};

use super::guests::Check;
use super::narration::narrate;
use super::report::{Balancing, Ownership, Report};
use super::{FIRST, POLL_INTERVAL, STEP_TIMEOUT, VMS};
use crate::client::{CliError, Connection, change};
use crate::commands::{migration, vm};
use crate::output;

/// Puts both VMs on one node, and waits until the balancer has separated them.
pub(super) async fn perform(
    report: &mut Report,
    connection: &mut Connection,
) -> Result<(), CliError> {
    let crowded = vm::find(connection, VMS[1].0).await?.node;
    if vm::find(connection, FIRST).await?.node != crowded {
        let request = VmMigrateRequest {
            change: Some(change(None, "demo")),
            name: FIRST.into(),
            to: crowded.clone(),
            ..VmMigrateRequest::default()
        };
        let id = connection
            .api
            .vm_migrate(request)
            .await?
            .into_inner()
            .migration
            .unwrap_or_default()
            .id;
        migration::follow(connection, &id, STEP_TIMEOUT).await?;
        report.tenures.push(Ownership::of(
            &vm::find(connection, FIRST).await?,
            "migrated",
        ));
    }
    narrate(&format!(
        "  both VMs run on {crowded}; set balance_level=high, and shorten the balancer's timers from minutes to seconds"
    ));
    let eager = Settings {
        balance_auto: Some(true),
        balance_level: Some("high".into()),
        balance_interval_s: Some(1),
        balance_hold_s: Some(1),
        balance_cooldown_s: Some(0),
        ..Settings::default()
    };
    set(connection, eager).await?;
    let began = Instant::now();
    let moved = 'waiting: loop {
        for (name, ..) in VMS {
            let view = vm::find(connection, name).await?;
            if view.node != crowded && view.migration.is_none() {
                break 'waiting view;
            }
        }
        if began.elapsed() > STEP_TIMEOUT {
            return Err(CliError::local("the balancer moved no VM"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let after_ms = began.elapsed().as_millis() as u64;
    set(
        connection,
        Settings {
            balance_auto: Some(false),
            ..Settings::default()
        },
    )
    .await?;
    narrate(&format!(
        "  after {}, the balancer has migrated {} to {}",
        output::millis(after_ms),
        moved.name,
        moved.node
    ));
    report.tenures.push(Ownership::of(&moved, "balanced"));
    report.balancing = Some(Balancing {
        verified: Check::SelfCheck.passes(connection, &moved.name).await,
        vm: moved.name,
        from: crowded,
        to: moved.node,
        after_ms,
    });
    Ok(())
}

async fn set(connection: &mut Connection, settings: Settings) -> Result<(), CliError> {
    let request = SettingsSetRequest {
        change: Some(change(None, "demo")),
        settings: Some(settings),
        prune: false,
    };
    connection.api.settings_set(request).await?;
    Ok(())
}

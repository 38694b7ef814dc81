//! `clusterctl audit`: shows the audit log.

use std::process::ExitCode;

use proto::admin::{AuditListRequest, AuditView};

use crate::Context;
use crate::client::CliError;
use crate::output::{self, Format};
use crate::span;

/// `audit`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Show only requests from this recent period, such as 30s, 10m, 2h or 7d.
    #[arg(long, value_parser = span::millis)]
    since: Option<u64>,
    /// Show only requests from this user or node.
    #[arg(long, default_value = "")]
    actor: String,
    /// Show only requests about this object: vm/NAME, node/NAME or volume/NAME.
    #[arg(long, default_value = "")]
    object: String,
    /// Maximum number of entries; the most recent are shown.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

pub async fn run(c: &Context, args: Args) -> Result<ExitCode, CliError> {
    let request = AuditListRequest {
        since_ms: args
            .since
            .map_or(0, |ago| span::now_ms().saturating_sub(ago)),
        actor: args.actor,
        object: args.object,
        limit: args.limit,
    };
    let records = c
        .connect()
        .await?
        .api
        .audit_list(request)
        .await?
        .into_inner()
        .records;
    match c.output {
        Format::Json => output::json(&records)?,
        Format::Table => output::table_with(
            &[
                "TIME", "ENTRY", "ACTOR", "FROM", "REQUEST", "OBJECT", "RESULT", "REASON",
            ],
            &["ENTRY", "FROM", "REASON"],
            records.iter().map(row).collect(),
        )?,
    }
    Ok(ExitCode::SUCCESS)
}

fn row(record: &AuditView) -> Vec<String> {
    vec![
        output::utc(record.at_ms),
        record.index.to_string(),
        record.actor.clone(),
        record.from.clone(),
        record.method.clone(),
        record.object.clone(),
        if record.refused.is_empty() {
            "done".into()
        } else {
            format!("refused: {}", record.refused)
        },
        record.reason.clone(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_shows_success_or_refusal() {
        let done = AuditView {
            actor: "ada".into(),
            method: "VmCreate".into(),
            ..AuditView::default()
        };
        assert_eq!(row(&done)[6], "done");
        let refused = AuditView {
            refused: "E-DENIED".into(),
            ..done
        };
        assert_eq!(row(&refused)[6], "refused: E-DENIED");
    }
}

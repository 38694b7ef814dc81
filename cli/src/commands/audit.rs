//! `clusterctl audit`: shows the audit log.

use std::process::ExitCode;

use proto::admin::{AuditListRequest, AuditView, FieldChange};
use user_text::escape;

use crate::Context;
use crate::client::CliError;
use crate::output::{self, Format};
use crate::span;

/// The longest list of changes in a table cell. A longer one is only counted.
const CELL_CHARS_MAX: usize = 60;

/// `audit`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  clusterctl audit --since 7d --object vm/web
  clusterctl audit --person ann@example.com --details
  clusterctl audit --kind refusal --since 1h")]
pub struct Args {
    /// Show only requests from this recent period, such as 30s, 10m, 2h or 7d.
    #[arg(long, value_parser = span::millis)]
    since: Option<u64>,
    /// Show only requests from this user or node.
    #[arg(long, default_value = "")]
    actor: String,
    /// Show only requests from people with this name, such as ann or ldap-ann.
    #[arg(long, default_value = "")]
    person: String,
    /// Show only requests with the access token that has this ID.
    #[arg(long, default_value = "", value_name = "ID")]
    token_id: String,
    /// Show only requests about this object: vm/NAME, node/NAME or volume/NAME.
    #[arg(long, default_value = "")]
    object: String,
    /// Show only changes, accesses (sign-ins, consoles and downloads) or refusals.
    #[arg(long, value_parser = ["change", "access", "refusal"])]
    kind: Option<String>,
    /// Show each entry in full, with its token and all changed fields.
    #[arg(long)]
    details: bool,
    /// Maximum number of entries; the most recent are shown.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

pub async fn run(c: &Context, args: Args) -> Result<ExitCode, CliError> {
    let mut request = AuditListRequest {
        since_ms: args
            .since
            .map_or(0, |ago| span::now_ms().saturating_sub(ago)),
        actor: args.actor,
        object: args.object,
        limit: args.limit,
        person: args.person,
        token: args.token_id,
        kind: args.kind.unwrap_or_default(),
        page: String::new(),
    };
    let mut connection = c.connect().await?;
    let mut records: Vec<AuditView> = Vec::new();
    while request.limit > 0 {
        let reply = connection.api.audit_list(request.clone()).await?;
        let mut reply = reply.into_inner();
        request.limit = request.limit.saturating_sub(reply.records.len() as u32);
        reply.records.append(&mut records);
        records = reply.records;
        if reply.next_page.is_empty() {
            break;
        }
        request.page = reply.next_page;
    }
    match c.output {
        Format::Json => output::json(&records)?,
        Format::Table if args.details => {
            let blocks: Vec<String> = records.iter().map(details).collect();
            output::text(blocks.join("\n\n"))?;
        }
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
    let changes: Vec<String> = record.changes.iter().map(change).collect();
    let listed = changes.join("; ");
    let count = changes.len() as u64 + u64::from(record.changes_omitted);
    let result = match count {
        0 => result(record),
        _ if record.changes_omitted == 0 && listed.chars().count() <= CELL_CHARS_MAX => {
            format!("done: {listed}")
        }
        _ => format!("done: {}", output::counted(count, "field")),
    };
    vec![
        output::utc(record.at_ms),
        record.index.to_string(),
        // Only the actor is unique: a local and a directory user can have the same name.
        if record.actor.ends_with(&record.person) {
            record.actor.clone()
        } else {
            format!("{} ({})", record.actor, record.person)
        },
        record.from.clone(),
        record.method.clone(),
        record.object.clone(),
        result,
        record.reason.clone(),
    ]
}

fn result(record: &AuditView) -> String {
    let times = match record.count {
        0 | 1 => String::new(),
        count => format!(" {count} times"),
    };
    if record.refused.is_empty() {
        format!("done{times}")
    } else {
        format!("refused{times}: {}", record.refused)
    }
}

fn change(change: &FieldChange) -> String {
    let FieldChange { field, old, new } = change;
    match (old.as_str(), new.as_str()) {
        ("", new) => format!("{field} = {new}"),
        (old, "") => format!("{field} {old} -> (unset)"),
        (old, new) if old == new => format!("{field} changed"),
        (old, new) => format!("{field} {old} -> {new}"),
    }
}

/// Formats an entry as a heading and one line for each field that is set.
fn details(record: &AuditView) -> String {
    let time = output::utc(record.at_ms);
    let mut fields = vec![
        ("entry", record.index.to_string()),
        ("person", record.person.clone()),
        ("actor", record.actor.clone()),
        ("token", record.token.clone()),
        ("from", record.from.clone()),
        ("node", record.node.clone()),
        ("reason", record.reason.clone()),
        ("result", result(record)),
    ];
    fields.extend(record.changes.iter().map(|it| ("change", change(it))));
    if record.changes_omitted > 0 {
        fields.push(("change", format!("and {} more", record.changes_omitted)));
    }
    let set = fields.iter().filter(|(_, value)| !value.is_empty());
    let mut lines = vec![format!("{time}  {}  {}", record.method, record.object)];
    lines.extend(set.map(|(name, value)| format!("  {name:<8}{value}")));
    let lines: Vec<String> = lines.iter().map(|it| escape::line(it.trim_end())).collect();
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changed(fields: &[[&str; 3]]) -> AuditView {
        let changes = fields.iter().map(|&[field, old, new]| FieldChange {
            field: field.into(),
            old: old.into(),
            new: new.into(),
        });
        AuditView {
            changes: changes.collect(),
            ..AuditView::default()
        }
    }

    #[test]
    fn row_shows_success_or_refusal() {
        assert_eq!(row(&AuditView::default())[6], "done");
        let mut refused = AuditView {
            refused: "E-DENIED".into(),
            ..AuditView::default()
        };
        assert_eq!(row(&refused)[6], "refused: E-DENIED");
        refused.count = 40;
        assert_eq!(row(&refused)[6], "refused 40 times: E-DENIED");
    }

    #[test]
    fn row_lists_changes_if_they_fit() {
        let few = changed(&[["vcpus", "1", "2"], ["user_data", "(hidden)", "(hidden)"]]);
        assert_eq!(row(&few)[6], "done: vcpus 1 -> 2; user_data changed");
        let many = changed(&[["memory_mib", "", "1024"]; 9]);
        assert_eq!(row(&many)[6], "done: 9 fields");
    }

    #[test]
    fn a_value_cannot_add_a_line_to_the_details() {
        let text = details(&changed(&[["cmdline", "", "x\n  person  root"]]));
        assert!(text.contains("  change  cmdline = x"), "{text}");
        assert!(!text.contains("\n  person"), "{text}");
    }
}

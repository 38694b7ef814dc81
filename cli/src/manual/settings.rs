//! Generates the descriptions of the cluster settings for the API and the console, which cannot read the table.

use std::fmt::Write;

use cluster_model::replicated::settings::{Allowed, SETTINGS, Setting};

use super::{UPDATE_COMMAND, check_file, root};

pub(super) const TABLE: &str = "cluster-model/src/replicated/settings/table.rs";

const CATALOG_TYPES: &str = r#"import type { Schema } from "../../api/types";

export type Name = keyof Schema<"Settings">;

export interface Setting {
  group: (typeof GROUPS)[number];
  title: string;
  hint: string;
  unit?: string;
  /** The special meaning of 0 or of an empty value. */
  zero?: string;
  options?: readonly string[];
}"#;

fn catalog_row(setting: &Setting) -> String {
    let Setting {
        name,
        group,
        title,
        hint,
        ..
    } = setting;
    let mut fields = vec![format!(
        "group: \"{group}\", title: {title:?}, hint: {hint:?}"
    )];
    fields.extend(setting.unit.map(|unit| format!("unit: {unit:?}")));
    fields.extend(setting.zero.map(|zero| format!("zero: {zero:?}")));
    if let Allowed::OneOf(options) = setting.allowed {
        fields.push(format!("options: {options:?}"));
    }
    format!("  {name}: {{ {} }},\n", fields.join(", "))
}

#[test]
fn console_catalog_is_current() {
    let mut settings: Vec<&Setting> = SETTINGS.iter().collect();
    settings.sort_by_key(|it| (it.group, it.position));
    let mut groups: Vec<String> = settings.iter().map(|it| it.group.to_string()).collect();
    groups.dedup();
    let rows: String = settings.into_iter().map(catalog_row).collect();
    let text = format!(
        "// Generated from {TABLE}.\n// To update: {UPDATE_COMMAND}\n{CATALOG_TYPES}\n\n\
         // prettier-ignore\nexport const GROUPS = {groups:?} as const;\n\n\
         // prettier-ignore\nexport const SETTINGS: Record<Name, Setting> = {{\n{rows}}};\n"
    );
    check_file("clusterd/console/src/pages/settings/catalog.ts", &text);
}

/// Puts the setting's description above a line such as `optional uint32 lost_ms = 3;`.
fn commented_field(field: &str) -> String {
    if field.trim_start().starts_with("reserved ") {
        return format!("{field}\n");
    }
    let name = field.split_whitespace().nth(2);
    let setting = SETTINGS.iter().find(|it| Some(it.name) == name);
    let setting = setting.unwrap_or_else(|| panic!("{TABLE} has no row for: {field}"));
    let mut text = format!("  // {}\n", setting.meaning);
    if !matches!(setting.allowed, Allowed::Boolean) {
        writeln!(text, "  // Allowed values: {}.", setting.allowed).unwrap();
    }
    if let Some(meaning) = setting.zero {
        let value = match setting.allowed {
            Allowed::Range(..) => "0",
            _ => "Empty",
        };
        writeln!(text, "  // {value}: {}.", meaning.to_lowercase()).unwrap();
    }
    format!("{text}{field}\n")
}

#[test]
fn proto_comments_are_current() {
    let (file, opening) = ("proto/proto/admin.proto", "\nmessage Settings {\n");
    let source = std::fs::read_to_string(root().join(file)).unwrap();
    let (before, rest) = source.split_once(opening).unwrap();
    let (body, after) = rest.split_once("\n}").unwrap();
    let is_field = |line: &&str| !line.is_empty() && !line.trim_start().starts_with("//");
    let fields: String = body.lines().filter(is_field).map(commented_field).collect();
    // The blank line detaches this comment from the first field.
    let notice = format!("  // The field comments are generated from {TABLE}.\n\n");
    check_file(file, &format!("{before}{opening}{notice}{fields}}}{after}"));
}

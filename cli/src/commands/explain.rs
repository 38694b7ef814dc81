//! `clusterctl explain`: describes an error code or a cluster setting, without connecting to a cluster.

pub(crate) mod errors;

use cluster_model::replicated::settings::{SETTINGS, Setting};
use serde::Serialize;
use serde_json::Value;

use self::errors::{ERROR_CODES, ErrorCode};
use crate::client::CliError;
use crate::output::{self, Format};

/// More suggestions than this are no easier to read than the list of all topics.
const SUGGESTIONS_MAX: usize = 8;

/// `explain`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  clusterctl explain E-ROOM
  clusterctl explain downtime_max_ms
  clusterctl explain")]
pub struct Args {
    /// An error code, with or without `E-`, or the name of a cluster setting. Default: list all
    /// topics.
    topic: Option<String>,
}

/// Prints one explanation, or the list of topics.
pub fn run(format: Format, args: &Args) -> Result<(), CliError> {
    let Some(typed) = &args.topic else {
        return match format {
            Format::Json => output::json(&topics().map(Topic::view).collect::<Vec<_>>()),
            Format::Table => print_list(),
        };
    };
    let topic = find(typed).ok_or_else(|| unknown(typed))?;
    match format {
        Format::Json => output::json(&topic.view()),
        Format::Table => output::text(topic.text()),
    }
}

/// The line that follows an error in text output, if the error shows a code that has an explanation.
pub(crate) fn hint(error: &CliError) -> Option<String> {
    let json = error.json();
    let code = json["error"]["code"].as_str()?;
    let is_explained = code != "E-LOCAL" && ERROR_CODES.iter().any(|it| it.name == code);
    is_explained.then(|| format!("  help: clusterctl explain {code}"))
}

#[derive(Clone, Copy, Debug)]
enum Topic {
    Error(&'static ErrorCode),
    Setting(&'static Setting),
}

/// A topic in JSON.
#[derive(Serialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
enum View {
    Error {
        #[serde(flatten)]
        code: &'static ErrorCode,
        exit_code: u8,
    },
    Setting {
        name: &'static str,
        meaning: &'static str,
        details: &'static str,
        default: Value,
        allowed: String,
    },
}

impl Topic {
    fn name(self) -> &'static str {
        match self {
            Topic::Error(code) => code.name,
            Topic::Setting(setting) => setting.name,
        }
    }

    fn view(self) -> View {
        match self {
            Topic::Error(code) => View::Error {
                code,
                exit_code: code.exit_code(),
            },
            Topic::Setting(setting) => View::Setting {
                name: setting.name,
                meaning: setting.meaning,
                details: setting.details,
                default: setting.default_value(),
                allowed: setting.allowed.to_string().replace('`', ""),
            },
        }
    }

    fn text(self) -> String {
        let bullets = |items: &[&str]| {
            let items = items
                .iter()
                .map(|it| format!("  - {}", output::hanging(it, 4)));
            items.collect::<Vec<_>>().join("\n")
        };
        let title = |meaning| output::hanging(&format!("{}: {meaning}", self.name()), 0);
        let mut paragraphs = match self {
            Topic::Error(code) => {
                let manual = code.manual.map(|page| format!("\nManual:    docs/{page}"));
                vec![
                    title(code.meaning),
                    format!("Common causes:\n{}", bullets(code.causes)),
                    format!("Next steps:\n{}", bullets(code.next_steps)),
                    format!("Exit code: {}{}", code.exit_code(), manual.unwrap_or_default()),
                ]
            }
            Topic::Setting(setting) => vec![
                title(setting.meaning),
                output::hanging(setting.details, 0),
                format!(
                    "Default: {}\nAllowed: {}\nCurrent: clusterctl cluster settings\nChange:  clusterctl cluster set {}=VALUE",
                    setting.default_text(),
                    setting.allowed,
                    setting.name
                )
                .replace('`', ""),
            ],
        };
        paragraphs.retain(|paragraph| !paragraph.is_empty());
        paragraphs.join("\n\n")
    }
}

fn topics() -> impl Iterator<Item = Topic> {
    ERROR_CODES
        .iter()
        .copied()
        .map(Topic::Error)
        .chain(SETTINGS.iter().map(Topic::Setting))
}

fn print_list() -> Result<(), CliError> {
    let row = |name: &str, meaning: &str| vec![name.to_owned(), meaning.to_owned()];
    let codes = ERROR_CODES.iter().map(|it| row(it.name, it.meaning));
    output::table(&["ERROR CODE", "MEANING"], codes.collect())?;
    output::text("")?;
    let settings = SETTINGS.iter().map(|it| row(it.name, it.meaning));
    output::table(&["SETTING", "MEANING"], settings.collect())
}

/// Removes what may differ between two spellings of a topic: case, separators, the `E-` prefix, and the punctuation that
/// surrounds a code in a message.
fn normalize(topic: &str) -> String {
    let topic = topic.trim_matches(|c: char| !c.is_alphanumeric());
    let topic = topic.to_lowercase().replace('-', "_");
    topic.strip_prefix("e_").unwrap_or(&topic).to_owned()
}

fn find(typed: &str) -> Option<Topic> {
    let typed = normalize(typed);
    topics().find(|topic| normalize(topic.name()) == typed)
}

/// The topics that contain the text or differ from it by a typing error, closest first.
pub(super) fn suggestions(typed: &str) -> Vec<&'static str> {
    let typed = normalize(typed);
    let mut near: Vec<(usize, &str)> = topics()
        .filter_map(|topic| {
            let name = normalize(topic.name());
            let distance = strsim::osa_distance(&name, &typed);
            let is_near =
                distance <= typed.len().div_ceil(4) || (typed.len() >= 3 && name.contains(&typed));
            is_near.then_some((distance, topic.name()))
        })
        .collect();
    near.sort_unstable();
    near.truncate(SUGGESTIONS_MAX);
    near.into_iter().map(|(_, name)| name).collect()
}

fn unknown(typed: &str) -> CliError {
    let suggestion = match suggestions(typed).join(", ") {
        none if none.is_empty() => none,
        names => format!("; did you mean {names}?"),
    };
    CliError::Refused {
        code: "E-NOTFOUND".into(),
        message: format!(
            "there is no error code or cluster setting `{typed}`{suggestion}\n  try: clusterctl explain   (lists all topics)"
        ),
    }
}

#[cfg(test)]
mod tests;

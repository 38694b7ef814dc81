//! Edits and formats the port security of networks and NICs. The server validates it.

use cluster_model::replicated::state::PortGuard;
use proto::admin::PortSecurity;

/// The names of the lists, as options of a NIC and of `network update`.
pub(crate) const LISTS: [&str; 3] = ["guards", "addresses", "rules"];

/// Replaces one of the [`LISTS`] with the items of `text`.
pub(crate) fn set(security: &mut PortSecurity, list: &str, text: &str) {
    let items = text.split([',', ';', '+', '\n']).map(str::trim);
    let items = items.filter(|it| !matches!(*it, "" | "off" | "none"));
    let items: Vec<String> = items.map(str::to_owned).collect();
    match list {
        "guards" if items == ["all"] => {
            security.guards = PortGuard::ALL.map(|it| it.word().to_owned()).to_vec()
        }
        "guards" => security.guards = items,
        "addresses" => security.addresses = items,
        _ => security.rules = items,
    }
}

/// Returns the lists that have items, with their names.
pub(crate) fn lists(
    security: Option<&PortSecurity>,
) -> impl Iterator<Item = (&'static str, &Vec<String>)> {
    let all = security
        .into_iter()
        .flat_map(|it| [&it.guards, &it.addresses, &it.rules]);
    LISTS
        .into_iter()
        .zip(all)
        .filter(|(_, items)| !items.is_empty())
}

/// Formats the settings as further items of a list, such as `, guards mac; ip`.
pub(crate) fn describe(security: Option<&PortSecurity>) -> String {
    let parts = lists(security).map(|(name, items)| format!(", {name} {}", items.join("; ")));
    parts.collect::<Vec<_>>().concat()
}

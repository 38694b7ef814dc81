//! Converts port security between the API and the replicated state, and checks who may set it.

use std::str::FromStr;

use cluster_model::replicated::state::{InvalidPortSecurity, PortGuard, PortSecurity};
use cluster_model::{CallerIdentity, ClusterState, NicSpec, NodeId, VmSpec};
use proto::admin as wire;
use tonic::{Code, Status};

use crate::api::admin::error::{invalid, status};
use crate::api::admin::principal::refuse_team;

pub(super) const NOT_ON_NAT: &str = "the NAT network has no port security; use a bridge";

/// Parses the value of `field`.
pub(in crate::api::admin) fn parse(
    field: &str,
    written: Option<&wire::PortSecurity>,
) -> Result<PortSecurity, Status> {
    let Some(written) = written else {
        return Ok(PortSecurity::default());
    };
    let guards: Vec<PortGuard> = match written.guards.as_slice() {
        [word] if word.trim().eq_ignore_ascii_case("all") => PortGuard::ALL.into(),
        words => parse_list(field, "guards", words)?,
    };
    Ok(PortSecurity {
        guards: guards.into_iter().collect(),
        addresses: parse_list(field, "addresses", &written.addresses)?,
        rules: parse_list(field, "rules", &written.rules)?,
        set_by_team: false,
    })
}

fn parse_list<T: FromStr<Err = InvalidPortSecurity>>(
    field: &str,
    list: &str,
    texts: &[String],
) -> Result<Vec<T>, Status> {
    let parse = |(number, text): (usize, &String)| {
        text.parse::<T>().map_err(|why| {
            let shown = user_text::escape::line(text);
            invalid(format!("{field}.{list}[{number}] (`{shown:.60}`): {why}"))
        })
    };
    texts.iter().enumerate().map(parse).collect()
}

/// Parses the port security of each NIC.
pub(in crate::api::admin) fn parse_nics(
    nics: &[wire::NicSpec],
) -> Result<Vec<PortSecurity>, Status> {
    let nics = nics.iter().enumerate();
    nics.map(|(number, nic)| parse(&format!("nics[{number}].security"), nic.security.as_ref()))
        .collect()
}

pub(in crate::api::admin) fn describe(security: &PortSecurity) -> Option<wire::PortSecurity> {
    (!security.is_empty()).then(|| wire::PortSecurity {
        guards: security
            .guards
            .iter()
            .map(|it| it.word().to_owned())
            .collect(),
        addresses: security.addresses.iter().map(ToString::to_string).collect(),
        rules: security.rules.iter().map(ToString::to_string).collect(),
    })
}

/// Checks that the caller may give a VM these NICs, chooses their default guards, and records who set their port security.
pub(in crate::api::admin) fn accept(
    state: &ClusterState,
    who: &CallerIdentity,
    before: Option<&VmSpec>,
    spec: &mut VmSpec,
) -> Result<(), Status> {
    let is_unsupported = |nic: &NicSpec| {
        !nic.security.is_empty() && state.port_of(nic, NodeId::default()).0 == proto::nat::BRIDGE
    };
    if spec.nics.iter().any(is_unsupported) {
        return Err(invalid(NOT_ON_NAT));
    }
    let chosen = state.choose_default_guards(who, before, spec);
    let checked = chosen.and_then(|()| state.check_team_ports(who, before, spec));
    checked.map_err(|why| {
        // No other address would help on a network that the team may not use.
        if let Err(why) = state.check_team_nics(who, before, spec) {
            return refuse_team(who, &why);
        }
        let message = format!("the token is limited to tags, so {why}");
        status(Code::PermissionDenied, "E-DENIED", message)
    })?;
    spec.attribute_port_security(who, before);
    Ok(())
}

/// Warns of each NIC that the `ip` guard leaves without an address, as in a clone.
pub(in crate::api::admin) fn address_warnings(spec: &wire::VmSpec) -> Vec<String> {
    let is_blocked = |it: &wire::PortSecurity| {
        it.addresses.is_empty() && it.guards.iter().any(|guard| guard == PortGuard::Ip.word())
    };
    spec.nics.iter().enumerate().filter(|(_, nic)| nic.security.as_ref().is_some_and(is_blocked))
.map(|(number, _)| format!("port security blocks NIC {number} of the new VM until it lists an address; run: clusterctl vm set VM --edit-nic {number},addresses=ADDRESS")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_means_every_guard_and_an_error_quotes_its_rule() {
        let mut written = wire::PortSecurity {
            guards: vec!["all".into()],
            ..Default::default()
        };
        let parsed = parse("security", Some(&written)).unwrap();
        assert_eq!(parsed.guards, PortGuard::ALL.into());
        written.rules = vec!["allow icmp".into(), "deny tcp port 22".into()];
        let error = parse("security", Some(&written)).unwrap_err();
        assert!(error.message().contains("`deny tcp port 22`"), "{error}");
    }

    #[test]
    fn a_forbidden_network_is_reported_before_its_address() {
        let who = CallerIdentity::Bearer(cluster_model::Bearer {
            token: "t".into(),
            user: "ann".parse().unwrap(),
            role: cluster_model::access::Role::Operator,
            tags: ["shop".parse().unwrap()].into(),
        });
        let mut state = crate::api::admin::tests::cluster();
        state.settings.restrict_teams = true;
        let mut nic = NicSpec {
            bridge: "br9".into(),
            mac: "52:54:00:00:00:01".into(),
            ..NicSpec::default()
        };
        nic.security.addresses.push("10.0.0.0/24".parse().unwrap());
        let mut spec = state.vms.records().next().unwrap().spec.clone();
        spec.nics.push(nic);
        let error = accept(&state, &who, None, &mut spec).unwrap_err();
        assert!(error.message().contains("bridge br9"), "{error}");
    }
}

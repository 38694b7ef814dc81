//! Parsers for option values: transports, sizes, address lists, bridge mappings and port ranges.

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::str::FromStr;

use cluster_model::Transport;
use serde::{Deserialize, Deserializer, de};
use user_text::quantity::{self, QuantityError};

#[derive(Debug, thiserror::Error)]
pub(super) enum ValueError {
    #[error("expected tcp, compression, multichannel or rdma")]
    Transport,
    #[error("`{0}` is not an IP address; use a value such as 10.0.1.11 or 10.0.1.11,10.0.2.11")]
    Address(String),
    #[error("{0} addresses exceed the limit of {ADDRESSES_MAX}")]
    TooManyAddresses(usize),
    #[error("`{0}` is not a bridge mapping; use NAME=BRIDGE, such as lan=br0")]
    Bridge(String),
}

pub(super) fn transport(word: &str) -> Result<Transport, ValueError> {
    let word = serde_json::Value::from(word);
    serde_json::from_value(word).map_err(|_| ValueError::Transport)
}

/// A size in MiB, written as a number or with a unit.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(try_from = "toml::Value")]
pub(super) struct Mib(pub(super) u64);

impl FromStr for Mib {
    type Err = QuantityError;
    fn from_str(text: &str) -> Result<Mib, QuantityError> {
        quantity::mib(text).map(Mib)
    }
}

impl TryFrom<toml::Value> for Mib {
    type Error = QuantityError;
    fn try_from(value: toml::Value) -> Result<Mib, QuantityError> {
        flag_text(value).parse()
    }
}

/// Writes a value as its flag takes it: a list with commas, and `8.0` as `8`.
fn flag_text(value: toml::Value) -> String {
    match value {
        toml::Value::String(text) => text,
        toml::Value::Float(number) => number.to_string(),
        toml::Value::Array(list) => Vec::from_iter(list.into_iter().map(flag_text)).join(","),
        other => other.to_string(),
    }
}

/// Reads a count, which a template may have quoted or computed.
pub(super) fn count<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u32>, D::Error> {
    let text = flag_text(toml::Value::deserialize(from)?);
    text.parse()
        .map(Some)
        .map_err(|_| de::Error::custom("expected a whole number"))
}

/// The most addresses that a monitor listens on.
pub const ADDRESSES_MAX: usize = 8;

/// Addresses of one host.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "toml::Value")]
pub(super) struct Addresses(pub(super) Vec<IpAddr>);

impl FromStr for Addresses {
    type Err = ValueError;
    fn from_str(text: &str) -> Result<Addresses, ValueError> {
        let address = |word: &str| {
            let word = word.trim();
            word.parse()
                .map_err(|_| ValueError::Address(word.to_owned()))
        };
        let addresses: Vec<IpAddr> = text.split(',').map(address).collect::<Result<_, _>>()?;
        if addresses.len() > ADDRESSES_MAX {
            return Err(ValueError::TooManyAddresses(addresses.len()));
        }
        Ok(Addresses(addresses))
    }
}

impl TryFrom<toml::Value> for Addresses {
    type Error = ValueError;
    fn try_from(value: toml::Value) -> Result<Addresses, ValueError> {
        flag_text(value).parse()
    }
}

/// Maps a bridge name that VMs use to this host's name.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Bridge {
    pub(super) name: String,
    pub(super) here: String,
}

impl FromStr for Bridge {
    type Err = ValueError;
    fn from_str(text: &str) -> Result<Bridge, ValueError> {
        match text.split_once('=') {
            Some((name, here)) if !name.is_empty() && !here.is_empty() => Ok(Bridge {
                name: name.into(),
                here: here.into(),
            }),
            _ => Err(ValueError::Bridge(text.to_owned())),
        }
    }
}

impl TryFrom<String> for Bridge {
    type Error = ValueError;
    fn try_from(text: String) -> Result<Bridge, ValueError> {
        text.parse()
    }
}

/// An inclusive range of ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct PortRange {
    pub first: u16,
    pub last: u16,
}

impl PortRange {
    pub fn ports(self) -> RangeInclusive<u16> {
        self.first..=self.last
    }
}

impl FromStr for PortRange {
    type Err = String;
    fn from_str(text: &str) -> Result<PortRange, String> {
        let bad = || format!("`{text}` is not a port range; use A-B, such as 7450-7481");
        let (first, last) = text.split_once('-').ok_or_else(bad)?;
        let first: u16 = first.trim().parse().map_err(|_| bad())?;
        let last: u16 = last.trim().parse().map_err(|_| bad())?;
        if first == 0 || first > last {
            return Err(bad());
        }
        Ok(PortRange { first, last })
    }
}

impl TryFrom<String> for PortRange {
    type Error = String;
    fn try_from(text: String) -> Result<PortRange, String> {
        text.parse()
    }
}

//! Parses and formats the limits of disks, and the options of NICs.

use proto::admin::{DiskLimits, NicModel, NicSpec};
use user_text::quantity;

use crate::output;
use crate::port_security;
use crate::value_error::ValueError;

fn is_off(text: &str) -> bool {
    text.is_empty() || quantity::is_off(text)
}

/// Whether a link state means "disconnected".
pub(super) fn is_link_down(word: &str) -> Result<bool, ValueError> {
    match word {
        "up" => Ok(false),
        "down" => Ok(true),
        _ => Err(ValueError::Property("link", "up or down")),
    }
}

/// Parses a rate such as `50MB/s`, `10MiB` or `100Mbit/s` as bytes per second. `off` is 0.
pub(crate) fn bytes_s(text: &str) -> Result<u64, ValueError> {
    if is_off(text) {
        return Ok(0);
    }
    quantity::bytes_s(text)
        .map_err(|_| ValueError::Property("rate", "a value such as 50MB/s or 100Mbit/s, or off"))
}

/// Sets the limit `name`, and returns `false` if there is no such limit.
pub(super) fn set_limit(
    limits: &mut DiskLimits,
    name: &str,
    value: &str,
) -> Result<bool, ValueError> {
    let limit = match name {
        "iops" => &mut limits.iops,
        "read-iops" => &mut limits.read_iops,
        "write-iops" => &mut limits.write_iops,
        "rate" => &mut limits.bytes_s,
        "read-rate" => &mut limits.read_bytes_s,
        "write-rate" => &mut limits.write_bytes_s,
        _ => return Ok(false),
    };
    let value = if name.ends_with("rate") || is_off(value) {
        bytes_s(value)?
    } else {
        (value.parse()).map_err(|_| ValueError::Property("IOPS", "a number, or off"))?
    };
    *limit = (value != 0).then_some(value);
    Ok(true)
}

/// Sets one option of a NIC. An option without a name is the MAC address.
pub(super) fn set_nic_option(nic: &mut NicSpec, option: &str) -> Result<(), ValueError> {
    let number = |text: &str, error: ValueError| match text {
        "" | "off" | "none" => Ok(None),
        _ => text.parse::<u32>().map(Some).map_err(|_| error),
    };
    match option.split_once('=').unwrap_or(("mac", option)) {
        ("network", name) => nic.bridge = name.to_owned(),
        ("mac", mac) => (nic.mac, nic.mac_generated) = (user_text::mac::with_colons(mac), false),
        ("vlan", id) => {
            nic.vlan = number(id, ValueError::Property("VLAN", "a number from 1 to 4094"))?;
        }
        ("mtu", bytes) => {
            nic.mtu = number(bytes, ValueError::Property("MTU", "a number of bytes"))?;
        }
        ("trunks", "off" | "none") => nic.trunks = Some(String::new()),
        ("trunks", list) => nic.trunks = Some(list.to_owned()),
        ("rate", rate) => nic.rate_bytes_s = Some(bytes_s(rate)?),
        ("link", word) => nic.link_down = Some(is_link_down(word)?),
        ("trusted", word) => {
            let is_trusted = word.parse::<bool>();
            nic.trusted =
                Some(is_trusted.map_err(|_| ValueError::Property("trusted", "true or false"))?);
        }
        ("model", word) => {
            let model = NicModel::of_word(word);
            nic.set_model(model.ok_or(ValueError::Property("model", "virtio or e1000e"))?);
        }
        (list, items) if port_security::LISTS.contains(&list) => {
            port_security::set(nic.security.get_or_insert_default(), list, items);
        }
        (other, _) => return Err(ValueError::UnknownNicOption(other.into())),
    }
    Ok(())
}

/// Splits a device's options at commas, except for those inside a list of VLANs or of port security.
pub(super) fn split_options(text: &str) -> Vec<String> {
    let mut options: Vec<String> = Vec::new();
    for part in text.split(',') {
        // `4094-4094` is the longest range, and shorter than any MAC address.
        let is_range = part.len() <= 9 && part.bytes().all(|it| it.is_ascii_digit() || it == b'-');
        // An option without a name is otherwise the MAC address.
        let is_item = !part.contains('=')
            && cluster_model::parse_mac(&user_text::mac::with_colons(part)).is_none();
        let continues = |last: &str| match last.split_once('=') {
            Some(("trunks", _)) => is_range,
            Some((name, _)) => is_item && port_security::LISTS.contains(&name),
            None => false,
        };
        match options.last_mut() {
            Some(last) if continues(last.as_str()) => *last += &format!(",{part}"),
            _ => options.push(part.to_owned()),
        }
    }
    options
}

/// The value of `--disk-limit` or `--edit-nic`: a device, and the options to change.
#[derive(Clone, Debug)]
pub(super) struct DeviceEdit {
    pub device: String,
    options: Vec<String>,
}

impl DeviceEdit {
    pub fn of_disk(text: &str) -> Result<DeviceEdit, ValueError> {
        let edit = DeviceEdit::parse(text, "0,iops=500")?;
        edit.apply_to_limits(&mut DiskLimits::default())?;
        Ok(edit)
    }

    pub(crate) fn of_nic(text: &str) -> Result<DeviceEdit, ValueError> {
        let edit = DeviceEdit::parse(text, "0,network=prod")?;
        edit.apply_to_nic(&mut NicSpec::default())?;
        Ok(edit)
    }

    /// Also accepts `0=iops=500`, like the other options of `vm set`.
    fn parse(text: &str, example: &'static str) -> Result<DeviceEdit, ValueError> {
        let parts = text.split_once([',', '=']);
        let (device, options) = parts.ok_or(ValueError::DeviceValue { example })?;
        Ok(DeviceEdit {
            device: device.to_owned(),
            options: split_options(options),
        })
    }

    pub(crate) fn apply_to_limits(&self, limits: &mut DiskLimits) -> Result<(), ValueError> {
        for option in &self.options {
            match option.split_once('=') {
                None if option == "off" || option == "none" => *limits = DiskLimits::default(),
                Some((name, value)) if set_limit(limits, name, value)? => {}
                _ => {
                    return Err(ValueError::Expected(
                        "a disk's number and then off, or iops, read-iops, write-iops, rate, read-rate or write-rate with a value",
                    ));
                }
            }
        }
        Ok(())
    }

    pub(crate) fn apply_to_nic(&self, nic: &mut NicSpec) -> Result<(), ValueError> {
        (self.options.iter()).try_for_each(|option| set_nic_option(nic, option))
    }
}

/// Formats a disk's limits as further items of a list, such as `, at most 500 IOPS`.
pub(super) fn describe_limits(limits: Option<DiskLimits>) -> String {
    let it = limits.unwrap_or_default();
    let iops = |iops: u64| format!("{iops} IOPS");
    // Decimal rates are shown as they were typed.
    let rate = |bytes: u64| {
        if bytes.is_multiple_of(1_000) {
            format!("{} MB/s", bytes as f64 / 1e6)
        } else {
            format!("{}/s", output::bytes(bytes))
        }
    };
    let all = [
        (it.iops.map(iops), ""),
        (it.read_iops.map(iops), " reading"),
        (it.write_iops.map(iops), " writing"),
        (it.bytes_s.map(rate), ""),
        (it.read_bytes_s.map(rate), " reading"),
        (it.write_bytes_s.map(rate), " writing"),
    ];
    let describe =
        |(limit, kind): (Option<String>, &str)| Some(format!(", at most {}{kind}", limit?));
    all.into_iter().filter_map(describe).collect()
}

/// Formats a NIC's trunk and rate in the same way.
pub(super) fn describe_trunks_and_rate(nic: &NicSpec) -> String {
    let mut words = String::new();
    if !nic.trunks().is_empty() {
        words += &format!(", trunks {}", nic.trunks());
    }
    if nic.rate_bytes_s() != 0 {
        words += &format!(", at most {} Mbit/s", nic.rate_bytes_s() as f64 / 125e3);
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edits_change_only_the_named_options() {
        let mut limits = DiskLimits::default();
        for text in ["0,iops=500,write-rate=1MB/s", "0=iops=off,read-iops=20"] {
            let edit = DeviceEdit::of_disk(text).unwrap();
            edit.apply_to_limits(&mut limits).unwrap();
        }
        let expected = ", at most 20 IOPS reading, at most 1 MB/s writing";
        assert_eq!(describe_limits(Some(limits)), expected);
        assert!(DeviceEdit::of_disk("0,speed=5").is_err());

        let mut nic = NicSpec::default();
        let edit = DeviceEdit::of_nic("0,trunks=10,20-29,rate=1Gbit/s,vlan=5").unwrap();
        edit.apply_to_nic(&mut nic).unwrap();
        let expected = ", trunks 10,20-29, at most 1000 Mbit/s";
        assert_eq!(describe_trunks_and_rate(&nic), expected);
        assert_eq!(nic.vlan, Some(5));
    }
}

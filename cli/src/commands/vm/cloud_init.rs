//! The cloud-init options of `vm create` and `vm set`.

use std::net::{AddrParseError, IpAddr};
use std::path::{Path, PathBuf};

use proto::admin::vm_spec::Boot;
use proto::admin::{CloudInit, CloudInitOptions, NicSpec, VmSpec};
use proto::cloud_init::{generate, options_of, password, ssh_keys};

use super::devices::qemu_config;
use crate::client::CliError;
use crate::{text_file, user_data};

/// Twice what cloud-init's data can hold, for comments or UTF-16.
const KEY_FILE_BYTES_MAX: u64 = 64 << 10;

/// The cloud-init options of `vm create`.
#[derive(Debug, Default, clap::Args)]
pub struct CloudInitArgs {
    /// A public SSH key, or a file of keys, for the image's user. A cloud image installs the keys
    /// with cloud-init at first boot. Can be repeated.
    #[arg(long, value_name = "KEY|FILE")]
    ssh_key: Vec<String>,
    /// The user for --ssh-key and the password. Default: the image's user, such as debian or ubuntu.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Read the user's password, or a `$6$` hash of it, from this file. Only a hash is stored.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Prompt for the user's password.
    #[arg(long, conflicts_with = "password_file")]
    ask_password: bool,
    /// A cloud-init user data file (`#cloud-config` or a script), instead of --ssh-key. The VM's
    /// operators can read this data.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["ssh_key", "user", "password_file", "ask_password"])]
    user_data: Option<PathBuf>,
    /// A static address for the first network interface, such as 10.0.0.5/24. Default: DHCP.
    #[arg(long, value_name = "IP/LENGTH")]
    address: Vec<String>,
    /// The default gateway for --address. An empty value removes it.
    #[arg(long, value_name = "IP", requires = "address", value_parser = ip)]
    gateway: Vec<String>,
    /// A DNS server. Can be repeated. An empty value removes all.
    #[arg(long, value_name = "IP", requires = "address", value_parser = ip)]
    dns: Vec<String>,
}

/// Parses an IP address, or the empty value that clears a list of them.
fn ip(text: &str) -> Result<String, AddrParseError> {
    match text.trim() {
        "" => Ok(String::new()),
        text => text.parse::<IpAddr>().map(|it| it.to_string()),
    }
}

/// The keys in the file that the argument names, or else in the argument itself.
fn keys(argument: &str) -> Result<Vec<String>, CliError> {
    let path = Path::new(argument);
    let looks_like_key = argument.contains("AAAA") || argument.contains("----");
    // Such an argument is never repeated, because it may be a private key.
    let (text, source) = if looks_like_key && !path.exists() {
        (argument.to_owned(), "--ssh-key".to_owned())
    } else {
        let text = text_file::try_read(path, KEY_FILE_BYTES_MAX).map_err(|error| {
            CliError::Local(format!(
                "--ssh-key {argument} is neither a public key nor a file of keys: {error}"
            ))
        })?;
        (text, format!("--ssh-key {argument}"))
    };
    ssh_keys::parse(&text).map_err(|error| CliError::Local(format!("{source}: {error}")))
}

fn read_user_data(path: &Path) -> Result<String, CliError> {
    user_data::read(path)
        .map_err(|error| CliError::Local(format!("--user-data {}: {error}", path.display())))
}

impl CloudInitArgs {
    fn has_password(&self) -> bool {
        self.ask_password || self.password_file.is_some()
    }

    fn changes_login(&self) -> bool {
        self.has_password() || self.user.is_some() || !self.ssh_key.is_empty()
    }

    pub(crate) fn are_given(&self) -> bool {
        self.changes_login() || self.user_data.is_some() || !self.address.is_empty()
    }

    /// Builds the cloud-init data. Without such options it returns `None`, and the VM gets no cloud-init disk.
    pub(crate) fn build(&self, nics: &[NicSpec]) -> Result<Option<CloudInit>, CliError> {
        let Some(options) = self.for_clone()? else {
            return Ok(None);
        };
        let mut generated = options.clone();
        generate(&mut generated, nics).map_err(CliError::local)?;
        // The server hashes a password, so that it can compare that of a repeated request.
        Ok(Some(if self.has_password() {
            options
        } else {
            generated
        }))
    }

    /// Replaces the parts of `current` that the options name.
    fn edit(&self, current: &CloudInit, nics: &[NicSpec]) -> Result<CloudInit, CliError> {
        let mut edited = self.edit_options(current, nics)?;
        generate(&mut edited, nics).map_err(CliError::local)?;
        Ok(edited)
    }

    /// Like [`CloudInitArgs::build`] for a clone, whose MAC addresses only the server knows. The server expands the options.
    pub(crate) fn for_clone(&self) -> Result<Option<CloudInit>, CliError> {
        let built = || self.edit_options(&CloudInit::default(), &[]);
        self.are_given().then(built).transpose()
    }

    fn edit_options(&self, current: &CloudInit, nics: &[NicSpec]) -> Result<CloudInit, CliError> {
        let mut edited = options_of(current, nics);
        let options = edited.options.get_or_insert_with(CloudInitOptions::default);
        if self.changes_login() && !edited.user_data.is_empty() {
            return Err(CliError::local(
                "the VM has custom user data; replace it with --user-data, or add --clear-cloud-init to discard it",
            ));
        }
        if let Some(path) = &self.user_data {
            edited.user_data = read_user_data(path)?;
            (options.user, options.password) = (String::new(), None);
            options.ssh_keys.clear();
        }
        if !self.ssh_key.is_empty() {
            options.ssh_keys.clear();
        }
        for argument in &self.ssh_key {
            options.ssh_keys.extend(keys(argument)?);
        }
        if let Some(user) = &self.user {
            options.user.clone_from(user);
        }
        if self.has_password() {
            let path = self.password_file.as_deref();
            let given = crate::password::read_new(path, "--password-file FILE")?;
            options.password = Some(password::check(&given).map_err(CliError::local)?.to_owned());
            password::reuse(options, &current.user_data);
        }
        if !self.address.is_empty() {
            options.addresses.clone_from(&self.address);
            for (list, given) in [
                (&mut options.gateways, &self.gateway),
                (&mut options.dns, &self.dns),
            ] {
                if !given.is_empty() {
                    *list = given.iter().filter(|it| !it.is_empty()).cloned().collect();
                }
            }
            edited.network_config.clear();
        }
        Ok(edited)
    }
}

/// The cloud-init options of `vm set`.
#[derive(Debug, clap::Args)]
pub(super) struct CloudInitChanges {
    #[command(flatten)]
    data: CloudInitArgs,
    /// Discard the current cloud-init data. Without other cloud-init options, this removes the cloud-init disk.
    #[arg(long)]
    clear_cloud_init: bool,
    /// Run cloud-init again at the next start, as every change of its data does. It repeats its first-boot steps, and
    /// replaces the SSH host keys.
    #[arg(long, conflicts_with = "clear_cloud_init")]
    rerun_cloud_init: bool,
}

impl CloudInitChanges {
    pub(super) fn apply(&self, spec: &mut VmSpec) -> Result<(), CliError> {
        if !(self.data.are_given() || self.clear_cloud_init || self.rerun_cloud_init) {
            return Ok(());
        }
        let nics = spec.nics.clone();
        let stored = &mut qemu_config(spec)?.cloud_init;
        let current = stored.take();
        let kept = current.as_ref().filter(|_| !self.clear_cloud_init);
        let mut edited = match kept {
            Some(kept) => self.data.edit(kept, &nics)?,
            None if self.data.are_given() => self.data.edit(&CloudInit::default(), &nics)?,
            None if self.clear_cloud_init => return Ok(()),
            None => return Err(CliError::local("the VM has no cloud-init data")),
        };
        edited.generation = current.as_ref().and_then(|it| it.generation);
        if self.rerun_cloud_init || current.as_ref() != Some(&edited) {
            edited.generation = Some(edited.generation().saturating_add(1));
        }
        *stored = Some(edited);
        Ok(())
    }
}

pub(super) fn of(spec: &VmSpec) -> Option<&CloudInit> {
    match &spec.boot {
        Some(Boot::Disk(boot)) => boot.cloud_init.as_ref(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    const KEY: &str =
        "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8g";

    fn nic() -> NicSpec {
        NicSpec {
            bridge: "lan".into(),
            mac: "52:54:00:00:00:07".into(),
            ..NicSpec::default()
        }
    }

    #[test]
    fn only_public_keys_and_key_files_are_accepted() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name).display().to_string();
        std::fs::write(path("id.pub"), format!("# mine\n from=\"10.*\" {KEY}\n")).unwrap();
        std::fs::write(path("id"), "-----BEGIN OPENSSH PRIVATE KEY-----\n").unwrap();
        let build = |keys: &[&str]| {
            let args = CloudInitArgs {
                ssh_key: keys.iter().map(|key| (*key).to_owned()).collect(),
                user: Some("ann".into()),
                ..CloudInitArgs::default()
            };
            args.build(&[])
        };
        let both = build(&[KEY, &path("id.pub")]).unwrap().unwrap().user_data;
        assert!(
            both.starts_with("#cloud-config\n{") && both.contains(r#""user":{"name":"ann"}"#),
            "{both}"
        );
        assert_eq!(both.matches(KEY).count(), 2);
        assert!(build(&[]).is_err(), "a user needs a key or a password");
        assert!(CloudInitArgs::default().build(&[]).unwrap().is_none());
        for bad in [path("id"), path("none")] {
            assert!(build(&[&bad]).is_err());
        }
    }

    #[test]
    fn a_file_whose_name_resembles_a_key_is_read() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("my ssh-key AAAA (1).pub");
        std::fs::write(&path, format!("\u{feff}{KEY}\r\n")).unwrap();
        assert_eq!(keys(path.to_str().unwrap()).unwrap(), [KEY]);
        for (argument, cause) in [("ssh-key (1).pub", "nor a file"), ("/dev/zero", "64 KiB")] {
            let error = keys(argument).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
        let private = keys("-----BEGIN RSA PRIVATE KEY-----\nsecret").unwrap_err();
        assert!(!private.to_string().contains("secret"));
    }

    #[test]
    fn static_address_matches_the_first_nic() {
        let args = |address: &str| CloudInitArgs {
            address: vec![address.into()],
            gateway: vec!["10.0.0.1".into()],
            dns: vec!["9.9.9.9".into()],
            ..CloudInitArgs::default()
        };
        let cloud_init = args("10.0.0.5/24").build(&[nic()]).unwrap().unwrap();
        let network: Value = serde_json::from_str(&cloud_init.network_config).unwrap();
        let card = &network["ethernets"]["first"];
        assert_eq!(card["match"]["macaddress"], "52:54:00:00:00:07");
        assert_eq!(card["routes"][0]["via"], "10.0.0.1");
        assert!(cloud_init.user_data.starts_with("#cloud-config"));
        for bad in ["10.0.0.5", "10.0.0.5/33", "here/24"] {
            assert!(args(bad).build(&[nic()]).is_err(), "{bad}");
        }
    }
}

//! The settings of a pool, and their validation.

use session_store::{Result, StoreError};

/// The base64 length of the shortest cephx key: a header of 12 bytes and a secret of 16.
const KEY_LENGTH_MIN: usize = 40;
/// The same with a secret of 32 bytes.
const AES256K_KEY_LENGTH: usize = 60;

/// The smallest capabilities with which everything works.
const MONITOR_CAPABILITIES: &[&str] = &[
    "profile rbd",
    r#"allow command "osd blocklist" with blocklistop=rm"#,
    // The rest matters only if Ceph runs on the cluster's own hosts.
    r#"allow command "osd set-group" with flags=noout"#,
    r#"allow command "osd unset-group" with flags=noout"#,
    r#"allow command "config show" with key=osd_memory_target"#,
    r#"allow command "mgr metadata""#,
];

/// A pool, and the client for it.
#[derive(Clone)]
pub struct RbdConfig {
    pub pool: String,
    /// Empty for the default namespace.
    pub namespace: String,
    /// The `HOST[:PORT]` of each Ceph monitor. If there is none, they come from `/etc/ceph/ceph.conf`.
    pub monitors: Vec<String>,
    /// The client's name, with or without `client.`. With a keyring, an empty one means its only client.
    pub user: String,
    /// A keyring file's contents, or a bare key.
    pub key: String,
    /// Identifies this storage broker's place, across its restarts and reboots. No other broker has the same.
    pub host_id: String,
}

/// A validated [`RbdConfig`]. It has no `Debug`, because of the key.
pub(crate) struct Settings {
    pub(crate) pool: String,
    pub(crate) namespace: String,
    pub(crate) monitors: Vec<String>,
    /// Begins with `client.`.
    pub(crate) user: String,
    /// In base64.
    pub(crate) key: String,
    pub(crate) host_id: String,
}

/// No variant quotes the input, which could be a key in the wrong place.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum KeyError {
    #[error(
        "the Ceph key is neither a keyring nor a base64 key: use the output of `ceph auth get client.NAME`"
    )]
    Malformed,
    #[error(
        "a bare Ceph key needs a user: add --user NAME, or use the output of `ceph auth get client.NAME`"
    )]
    NoUser,
    #[error("the Ceph user is not a valid client name: use letters, digits, `.`, `_`, `-` and `@`")]
    BadUser,
    #[error("the keyring has several clients: name the user")]
    SeveralClients,
    #[error("the keyring has no key for that user: use the output of `ceph auth get client.NAME`")]
    UnknownUser,
}

impl Settings {
    pub(crate) fn new(config: RbdConfig) -> Result<Settings> {
        let invalid = |text: &str| StoreError::Invalid(text.into());
        if config.pool.is_empty()
            || [&config.pool, &config.namespace]
                .iter()
                .any(|it| it.contains(['\0', '/', '@']))
        {
            return Err(invalid(
                "name a Ceph pool and optionally a namespace, each without `/` or `@`",
            ));
        }
        if config
            .monitors
            .iter()
            .any(|it| it.is_empty() || it.contains(['\0', ' ']))
        {
            return Err(invalid("write each Ceph monitor as HOST or HOST:PORT"));
        }
        let (user, key) =
            credentials(&config.user, &config.key).map_err(|it| invalid(&it.to_string()))?;
        Ok(Settings {
            pool: config.pool,
            namespace: config.namespace,
            monitors: config.monitors,
            user,
            key,
            host_id: config.host_id,
        })
    }

    /// `POOL` or `POOL/NAMESPACE`, as the `rbd` command writes it.
    pub(crate) fn place(&self) -> String {
        match self.namespace.as_str() {
            "" => self.pool.clone(),
            namespace => format!("{}/{namespace}", self.pool),
        }
    }

    /// Whether the key is complete, and of the type `aes256k`. Its first two bytes are then 2 and 0.
    pub(crate) fn has_aes256k_key(&self) -> bool {
        matches!(self.key.as_bytes(), [b'A', b'g', b'A'..=b'D', ..])
            && self.key.len() >= AES256K_KEY_LENGTH
    }

    /// Explains how to get a key with exactly the capabilities that the volume needs.
    ///
    /// The advice is always a new client. `ceph auth caps` would replace all capabilities of the current one, which may be
    /// the administrator or serve other pools. `get-or-create` never changes a client that exists.
    pub(crate) fn key_advice(&self) -> String {
        let is_plain = |it: char| it.is_ascii_alphanumeric() || "._-".contains(it);
        let mut name = format!("baton-{}", self.place().replace(|it| !is_plain(it), "-"));
        if self.user == format!("client.{name}") {
            name += "-2";
        }
        let namespace = match self.namespace.as_str() {
            "" => String::new(),
            namespace => format!(" namespace={namespace}"),
        };
        let monitor = MONITOR_CAPABILITIES.join(", ");
        format!(
            "create a client for this volume with `ceph auth get-or-create client.{name} mon '{monitor}' \
             osd 'profile rbd pool={}{namespace}' -o {name}.keyring`, and pass `--keyring {name}.keyring` to \
             `clusterctl volume set` or `volume add`",
            self.pool
        )
    }
}

/// Returns the client's full name and its key.
fn credentials(user: &str, text: &str) -> std::result::Result<(String, String), KeyError> {
    let user = user.strip_prefix("client.").unwrap_or(user);
    let text = text.trim_start_matches('\u{feff}').trim();
    let (user, key) = match (is_key(text), user) {
        (true, "") => return Err(KeyError::NoUser),
        (true, _) => (user, text),
        (false, _) => match (keyring_clients(text).as_slice(), user) {
            ([], _) => return Err(KeyError::Malformed),
            ([only], "") => *only,
            (_, "") => return Err(KeyError::SeveralClients),
            (clients, _) => *clients
                .iter()
                .find(|it| it.0 == user)
                .ok_or(KeyError::UnknownUser)?,
        },
    };
    if user.is_empty()
        || !user
            .chars()
            .all(|it| it.is_ascii_alphanumeric() || "._-@".contains(it))
    {
        return Err(KeyError::BadUser);
    }
    if !is_key(key) {
        return Err(KeyError::Malformed);
    }
    Ok((format!("client.{user}"), key.to_owned()))
}

fn keyring_clients(keyring: &str) -> Vec<(&str, &str)> {
    let (mut clients, mut client) = (Vec::new(), None);
    for line in keyring.lines().map(str::trim) {
        if let Some(section) = line.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
            client = section.trim().strip_prefix("client.");
        } else if let (Some(client), Some((name, value))) = (client, line.split_once('='))
            && name.trim() == "key"
        {
            clients.push((client, value.trim().trim_matches('"')));
        }
    }
    clients
}

/// A key begins with its cipher, a small number that base64 writes as `A`.
fn is_key(text: &str) -> bool {
    let digits = text.trim_end_matches('=');
    text.starts_with('A')
        && text.len() >= KEY_LENGTH_MIN
        && text.len().is_multiple_of(4)
        && text.len() - digits.len() <= 2
        && digits
            .chars()
            .all(|it| it.is_ascii_alphanumeric() || "+/".contains(it))
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "AQAAAAAAAAAAABAAAAAAAAAAAAAAAAAAAAAAAA==";

    #[test]
    fn the_advised_client_is_never_the_current_one() {
        for (user, namespace, advised) in [
            ("admin", "", "client.baton-vms "),
            ("baton-vms", "", "client.baton-vms-2 "),
            ("baton-vms", "shop", "client.baton-vms-shop "),
        ] {
            let settings = Settings::new(RbdConfig {
                pool: "vms".into(),
                namespace: namespace.into(),
                monitors: Vec::new(),
                user: user.into(),
                key: KEY.into(),
                host_id: "a".into(),
            });
            let advice = settings.unwrap().key_advice();
            assert!(advice.contains(advised), "{advice}");
        }
    }

    #[test]
    fn keys_are_read_from_keyrings_and_bare_text() {
        let one = format!(
            "\u{feff}[client.a]\r\n\tkey = {KEY}\r\n\tcaps osd = \"profile rbd pool=vms\"\r\n"
        );
        let two = format!("[mon.]\nkey = x\n[client.b]\nkey = y\n[client.a]\nkey={KEY}");
        let cases = [
            ("a", format!("{KEY}\n"), None),
            ("client.a", one.clone(), None),
            ("", one.clone(), None),
            ("a", two.clone(), None),
            ("", two.clone(), Some(KeyError::SeveralClients)),
            ("b", two, Some(KeyError::Malformed)),
            ("c", one, Some(KeyError::UnknownUser)),
            ("", KEY.into(), Some(KeyError::NoUser)),
            (KEY, KEY.into(), Some(KeyError::BadUser)),
            ("a", KEY[..36].into(), Some(KeyError::Malformed)),
            ("a", String::new(), Some(KeyError::Malformed)),
        ];
        for (user, text, error) in cases {
            let expected = error.map_or(Ok(("client.a".into(), KEY.into())), Err);
            assert_eq!(credentials(user, &text), expected, "{user} {text}");
        }
    }
}

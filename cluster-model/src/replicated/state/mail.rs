//! Defines the settings for alerts by mail.

use serde::{Deserialize, Serialize};

use super::Account;

/// The SMTP server and the recipients of alerts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mail {
    /// A DNS name or an IP address.
    pub host: String,
    pub port: u16,
    pub security: MailSecurity,
    /// If empty, the nodes trust the authorities of their operating system.
    pub ca_pem: String,
    /// If empty, the nodes do not authenticate.
    pub user: String,
    pub password: Option<Account>,
    pub sender: String,
    pub recipients: Vec<String>,
}

/// The encryption of the connection to the SMTP server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MailSecurity {
    /// The connection must be upgraded to TLS before anything else is sent.
    StartTls,
    Tls,
    None,
}

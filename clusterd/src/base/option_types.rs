//! Types of configuration values that both `config` and higher layers use.

pub mod accel;
mod fabrics;
pub(crate) mod tls_names;
mod uid_range;
mod web_certificate;
mod webhook;

pub(crate) use fabrics::Fabric;
pub use fabrics::Fabrics;
pub use uid_range::{BROKER_UIDS, MONITOR_UIDS, UidRange};
pub(crate) use web_certificate::server_config;
pub use web_certificate::{CertificateError, OwnCertificate};
pub use webhook::WebhookConfig;

//! The clients of directory and mail servers.
//!
//! | Module | Purpose |
//! |---|---|
//! | `secrets` | Decrypts the stored secrets for external servers |
//! | `ldap` | Finds accounts and groups in a directory |
//! | `smtp` | Sends one mail |

pub(crate) mod ldap;
pub(crate) mod secrets;
pub(crate) mod smtp;

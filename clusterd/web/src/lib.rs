//! The HTTPS server of `clusterd`: the REST API, sign-in and the web console.
//!
//! ```text
//!  server ──► headers ──► assets            the console's files
//!                    ├──► sign_in           sign-in by password, token, link or OIDC; the cookie is an access token
//!                    └──► rest ──► grpc ──► the node's gRPC services, in this process
//! ```
//! This crate decides nothing about the cluster. Every REST request becomes a gRPC call with the caller's token, so both
//! APIs share their handlers, authorization and audit.
//!
//! | Module | Purpose |
//! |---|---|
//! | `backend` | The interface to the node |
//! | `wording` | Rewords messages that were written for the command line |
//! | `error` | Error responses |
//! | `headers` | Security headers, cookies and origin checks |
//! | `forwarded` | The client and origin behind a reverse proxy |
//! | `body` | Request and response bodies |
//! | [`http_client`] | The client for outgoing requests |
//! | `grpc` | In-process gRPC calls |
//! | `spool` | Temporary files for uploads |
//! | `session` | This node's sessions, sign-in links and the OIDC client |
//! | `state` | The state that handlers share |
//! | `caller` | Identifies the caller of a request |
//! | `assets` | The console's files |
//! | `rest` | The REST API and its OpenAPI document |
//! | [`download`] | Fetches an image from a URL, under the rules for uploads |
//! | `sign_in` | The routes for signing in and out |
//! | `server` | Connections and routing |

#![forbid(unsafe_code)]

mod assets;
mod backend;
mod body;
mod caller;
pub mod download;
mod error;
mod forwarded;
mod grpc;
mod headers;
pub mod http_client;
mod rest;
mod server;
mod session;
mod sign_in;
mod spool;
mod state;
mod wording;

pub use backend::{Backend, LocalViewer, Origin, RoleCheck};
pub use forwarded::client_address;
pub use rest::openapi;
pub use server::{Options, Protocol, Server, StartError};
pub use session::links::{Grant, SignInLinks};
pub use session::oidc::{
    OidcClient, OidcConfig, OidcConfigError, OidcError, OidcUser, is_secure_issuer,
};
pub use session::throttle::{ClientKey, Throttle};

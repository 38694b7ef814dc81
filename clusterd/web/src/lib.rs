//! The HTTPS server of `clusterd`: the REST API, sign-in and the web console.
//!
//! ```text
//!  server ──► headers ──► assets            the console's files
//!                    ├──► session           sign-in by token, link or OIDC; the cookie stands for an access token
//!                    └──► rest ──► grpc ──► the node's gRPC services, in this process
//! ```
//! This crate decides nothing about the cluster. Every REST request becomes a gRPC call with the caller's token, so both
//! APIs share their handlers, authorization and audit.

#![forbid(unsafe_code)]

mod assets;
mod backend;
mod body;
mod error;
mod grpc;
mod headers;
pub mod http_client;
mod rest;
mod server;
mod session;

pub use backend::{Backend, Origin};
pub use rest::openapi;
pub use server::{Options, Protocol, Server, StartError};
pub use session::links::{Grant, SignInLinks};
pub use session::oidc::{OidcConfig, OidcConfigError};

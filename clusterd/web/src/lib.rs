//! The HTTPS server of `clusterd`: the REST API, sign-in and the web console.

#![forbid(unsafe_code)]

pub mod http_client;

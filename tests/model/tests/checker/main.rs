//! Tests of the protocol model and its command line.

mod command_line;
mod properties;
mod rules;

//! The lifecycle test; see `tests::lifecycle`.

use std::process::ExitCode;

use clap::Parser;
use tests::lifecycle::{self, Options};

fn main() -> ExitCode {
    match lifecycle::run(&Options::parse()) {
        Ok(summary) => {
            println!("{summary}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

//! Reads passwords from a file, standard input or the terminal. No option takes a password, because other users can see
//! arguments.

use std::io::IsTerminal;
use std::path::{Path, PathBuf};

use crate::client::CliError;
use crate::{prompt, text_file};

/// The longest secret that the cluster accepts fits, even as UTF-16.
const FILE_BYTES_MAX: u64 = 4 << 10;
const STANDARD_INPUT: &str = "-";
const WITHOUT_TERMINAL: &str = "--password-file FILE, or --password-stdin";

/// The source of a user's password. The default is a prompt.
#[derive(Debug, clap::Args)]
pub(crate) struct PasswordArgs {
    /// Read the password from this file.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Read the password from standard input.
    #[arg(long, conflicts_with = "password_file")]
    password_stdin: bool,
}

impl PasswordArgs {
    pub(crate) fn is_given(&self) -> bool {
        self.path().is_some()
    }

    /// Reads an existing password.
    pub(crate) fn read(&self) -> Result<String, CliError> {
        read("password", self.path(), WITHOUT_TERMINAL)
    }

    /// Reads a new password.
    pub(crate) fn read_new(&self) -> Result<String, CliError> {
        read_new(self.path(), WITHOUT_TERMINAL)
    }

    fn path(&self) -> Option<&Path> {
        let stdin = self.password_stdin.then_some(Path::new(STANDARD_INPUT));
        self.password_file.as_deref().or(stdin)
    }
}

/// Reads the secret called `name` from a file, or else prompts for it. Without a terminal, the error suggests `instead`.
pub(crate) fn read(name: &str, path: Option<&Path>, instead: &str) -> Result<String, CliError> {
    let secret = match file(path) {
        Some(path) => only_line(&text_file::read(path, FILE_BYTES_MAX)?)
            .ok_or_else(|| {
                let path = path.display();
                CliError::Local(format!("{path} must hold only the {name}, on one line"))
            })?
            .to_owned(),
        None => prompt::password(&format!("{name} (not shown)"), instead)?,
    };
    if secret.is_empty() {
        Err(CliError::Local(format!("the {name} is empty")))
    } else {
        Ok(secret)
    }
}

/// Like [`read`], but a typed password must be repeated.
pub(crate) fn read_new(path: Option<&Path>, instead: &str) -> Result<String, CliError> {
    let password = read("new password", path, instead)?;
    if file(path).is_none() && prompt::password("repeat the new password", instead)? != password {
        return Err(CliError::local("the passwords differ; nothing was changed"));
    }
    Ok(password)
}

/// A terminal is not read as a file, because it would echo the password.
fn file(path: Option<&Path>) -> Option<&Path> {
    path.filter(|path| *path != Path::new(STANDARD_INPUT) || !std::io::stdin().is_terminal())
}

/// Removes the line end. Spaces may belong to a password.
fn only_line(text: &str) -> Option<&str> {
    Some(text.trim_end_matches(['\r', '\n'])).filter(|line| !line.contains(['\r', '\n']))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from_file(bytes: &[u8]) -> Result<String, CliError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        read_new(Some(file.path()), "")
    }

    #[test]
    fn a_saved_password_keeps_its_spaces_but_not_its_line_end() {
        let password = " grüne  Äpfel\t ";
        for (start, end) in [("", ""), ("", "\n"), ("", "\r\n"), ("\u{feff}", "\r\n\r\n")] {
            let saved = format!("{start}{password}{end}");
            assert_eq!(from_file(saved.as_bytes()).unwrap(), password);
        }
        let utf16 = format!("\u{feff}{password}\r\n");
        let utf16: Vec<u8> = utf16.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(from_file(&utf16).unwrap(), password);
    }

    #[test]
    fn other_files_are_refused_without_being_quoted() {
        let long = "hidden".repeat(1_000);
        for (saved, words) in [
            ("\r\n", "is empty"),
            ("ann\nhidden\n", "on one line"),
            (long.as_str(), "larger than 4 KiB"),
        ] {
            let error = from_file(saved.as_bytes()).unwrap_err().to_string();
            assert!(
                error.contains(words) && !error.contains("hidden"),
                "{error}"
            );
        }
    }
}

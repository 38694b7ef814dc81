//! Prompts on the terminal. Secrets are read without echo.

use std::io::{IsTerminal, Read, Write};

use nix::sys::termios::{self, LocalFlags, SetArg, Termios};

use crate::client::{CliError, TOKEN_BYTES_MAX};

/// Ctrl-C and Ctrl-D.
const CANCEL_KEYS: [u8; 2] = [0x03, 0x04];
/// Backspace and Delete.
const ERASE_KEYS: [u8; 2] = [0x08, 0x7f];
/// Ctrl-U.
const ERASE_LINE_KEY: u8 = 0x15;

/// Whether a user can answer prompts.
pub(crate) fn is_possible() -> bool {
    std::io::stdin().is_terminal()
}

/// Prompts for a visible answer. Without a terminal, the error suggests `instead`.
pub(crate) fn text(question: &str, instead: &str) -> Result<String, CliError> {
    if !is_possible() {
        return Err(CliError::Local(format!(
            "cannot prompt for the {question}, because standard input is not a terminal; try: {instead}"
        )));
    }
    eprint!("{question}: ");
    let mut answer = String::new();
    match std::io::stdin().read_line(&mut answer)? {
        0 => Err(CliError::Interrupted("nothing was done".into())),
        _ => Ok(answer.trim().to_owned()),
    }
}

/// Prompts for a token or a key, and removes the spaces that pasting may add.
pub fn secret(question: &str, instead: &str) -> Result<String, CliError> {
    Ok(password(question, instead)?.trim().to_owned())
}

/// Prompts for a secret, and keeps its spaces. Without a terminal, the error suggests `instead`.
pub(crate) fn password(question: &str, instead: &str) -> Result<String, CliError> {
    let stdin = std::io::stdin();
    if !stdin.is_terminal() {
        return Err(CliError::Local(format!(
            "cannot prompt for a secret, because standard input is not a terminal; try: {instead}"
        )));
    }
    // Before the prompt: a quick answer would otherwise be echoed and then discarded.
    let quiet = HiddenInput::enter()?;
    eprint!("{question}: ");
    std::io::stderr().flush()?;
    let line = line(stdin.lock().bytes());
    drop(quiet);
    eprintln!();
    line
}

/// Reads one line, and applies the erase keys.
fn line(typed: impl Iterator<Item = std::io::Result<u8>>) -> Result<String, CliError> {
    let mut bytes = Vec::new();
    for byte in typed {
        match byte? {
            b'\r' | b'\n' => break,
            byte if CANCEL_KEYS.contains(&byte) => {
                return Err(CliError::Interrupted("nothing was done".into()));
            }
            byte if ERASE_KEYS.contains(&byte) => {
                // Erases a whole character, including the continuation bytes of UTF-8.
                while bytes.pop().is_some_and(|last: u8| last & 0xc0 == 0x80) {}
            }
            ERASE_LINE_KEY => bytes.clear(),
            _ if bytes.len() >= TOKEN_BYTES_MAX => {
                return Err(CliError::Local(format!(
                    "the input is longer than {TOKEN_BYTES_MAX} characters"
                )));
            }
            byte => bytes.push(byte),
        }
    }
    String::from_utf8(bytes)
        .map_err(|_| CliError::Local("the input is not UTF-8 text; paste it again".into()))
}

/// Disables echo, signals and line editing, which limits lines to 4,096 bytes, until it is dropped.
struct HiddenInput {
    before: Termios,
}

impl HiddenInput {
    fn enter() -> Result<HiddenInput, CliError> {
        let stdin = std::io::stdin();
        let before = termios::tcgetattr(&stdin).map_err(CliError::local)?;
        let mut quiet = before.clone();
        quiet
            .local_flags
            .remove(LocalFlags::ECHO | LocalFlags::ECHONL | LocalFlags::ICANON | LocalFlags::ISIG);
        termios::tcsetattr(&stdin, SetArg::TCSAFLUSH, &quiet).map_err(CliError::local)?;
        Ok(HiddenInput { before })
    }
}

impl Drop for HiddenInput {
    fn drop(&mut self) {
        let _ = termios::tcsetattr(std::io::stdin(), SetArg::TCSAFLUSH, &self.before);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn typed(text: &str) -> Result<String, CliError> {
        line(text.bytes().map(Ok))
    }

    #[test]
    fn line_ends_at_return_and_applies_erase() {
        assert_eq!(typed(" BT1.ax\x7fbc \rmore").expect("a line"), " BT1.abc ");
        assert_eq!(typed("old\x15ä☃\x7fb").expect("a line"), "äb");
        assert_eq!(typed("\x7f\x7fa").expect("a line"), "a");
    }

    #[test]
    fn cancel_keys_and_long_input_fail() {
        assert!(matches!(typed("BT1\x03"), Err(CliError::Interrupted(_))));
        assert!(matches!(typed("\x04"), Err(CliError::Interrupted(_))));
        assert!(typed(&"x".repeat(TOKEN_BYTES_MAX + 1)).is_err());
    }
}

//! Repeats a sign-in with the codes that the cluster asks for, and shows a new second factor.

use std::io::Write;

use proto::admin::{PasswordProof, SignInReply};
use qrcodegen::{QrCode, QrCodeEcc};

use crate::client::{CliError, SignInClient};
use crate::{output, prompt};

/// The password, the new secret, the old factor's code, and a few mistyped codes.
const REQUESTS_MAX: usize = 8;
/// The blank border that a QR code needs, in modules.
const BORDER: i32 = 4;
/// Scanners expect dark on light, whatever the terminal's theme.
const BLACK_ON_WHITE: &str = "\x1b[30;107m";
const DEFAULT_COLORS: &str = "\x1b[0m";

/// Returns the reply that has the session.
pub(super) async fn sign_in(
    client: &mut SignInClient,
    mut proof: PasswordProof,
) -> Result<SignInReply, CliError> {
    for _ in 0..REQUESTS_MAX {
        let reply = match client.sign_in(&proof).await {
            // A mistyped code must not cost the secret that the user has just scanned.
            Err(error) if error.has_code("E-INVALID") && !proof.totp_secret.is_empty() => {
                eprintln!("{error}");
                proof.totp_code = new_code()?;
                continue;
            }
            reply => reply?,
        };
        match reply.step.as_str() {
            "done" => return Ok(reply),
            "code" if !prompt::is_possible() => {
                return Err(refused(
                    "this account has a second factor\n  try: --code CODE",
                ));
            }
            "code" => {
                let question = if proof.totp_secret.is_empty() {
                    "one-time code or recovery code"
                } else {
                    "code of the previous second factor, or a recovery code"
                };
                proof.code = prompt::text(question, "--code CODE")?;
            }
            "totp" if !prompt::is_possible() => {
                return Err(refused(
                    "a second factor must be set up first\n  try: clusterctl login on a terminal, or the web console",
                ));
            }
            "totp" => {
                show_secret(&reply)?;
                proof.totp_secret = reply.totp_secret;
                proof.totp_code = new_code()?;
            }
            step => {
                return Err(CliError::Local(format!(
                    "the cluster asks for the unknown sign-in step `{step}`; upgrade clusterctl"
                )));
            }
        }
    }
    Err(refused("no valid code was entered"))
}

/// Lists new recovery codes, if there are any.
pub(super) fn recovery_notice(codes: &[String]) -> String {
    if codes.is_empty() {
        return String::new();
    }
    format!(
        "✔ set up the second factor\n  store these recovery codes safely; each replaces a one-time code once, and they are not shown again:\n\n      {}\n\n",
        codes.join("\n      ")
    )
}

fn refused(message: &str) -> CliError {
    CliError::Refused {
        code: "E-SIGNIN".into(),
        message: message.to_owned(),
    }
}

fn new_code() -> Result<String, CliError> {
    prompt::text("code that the app now shows", "a terminal")
}

fn show_secret(reply: &SignInReply) -> Result<(), CliError> {
    eprintln!("Add this account to an authenticator app:");
    if output::interactive()
        && let Ok(code) = QrCode::encode_text(&reply.totp_uri, QrCodeEcc::Low)
    {
        for line in draw(&code) {
            // `eprintln!` would escape the colors.
            writeln!(std::io::stderr(), "{BLACK_ON_WHITE}{line}{DEFAULT_COLORS}")?;
        }
    }
    eprintln!("  secret  {}", reply.totp_secret);
    eprintln!("  URI     {}", reply.totp_uri);
    Ok(())
}

/// Draws two rows of modules on each line, which makes them about square.
fn draw(code: &QrCode) -> Vec<String> {
    let span = || -BORDER..code.size() + BORDER;
    let cell = |x, y| match (code.get_module(x, y), code.get_module(x, y + 1)) {
        (true, true) => '█',
        (true, false) => '▀',
        (false, true) => '▄',
        (false, false) => ' ',
    };
    let line = |y: i32| span().map(|x| cell(x, y)).collect::<String>();
    span().step_by(2).map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drawn_code_has_its_border_and_finder_pattern() {
        let lines = draw(&QrCode::encode_text("a", QrCodeEcc::Low).unwrap());
        assert!(lines.len() == 15 && lines.iter().all(|line| line.chars().count() == 29));
        assert!(lines[..2].concat().trim().is_empty());
        for (line, start) in lines[2..].iter().zip(["█▀▀▀▀▀█ ", "█ ███ █ ", "█ ▀▀▀ █ "])
        {
            assert!(line.starts_with(&format!("    {start}")), "{line}");
        }
    }
}

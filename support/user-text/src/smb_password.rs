//! Reads a file with an SMB password: either only the password, or the credentials file of mount.cifs(8), which
//! Proxmox VE writes too.

/// The names that make a single line a setting. mount.cifs takes any name that begins with `pass`, but `Passw0rd=1`
/// is more likely a password.
const SINGLE_LINE_NAMES: [&str; 4] = ["password", "PASSWORD", "pass", "username"];

/// No variant quotes the file.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PasswordFileError {
    #[error(
        "it must hold only the password, on one line, or a `password=VALUE` line as for mount.cifs"
    )]
    NoPassword,
    #[error("it has no `username=NAME` line; add --user NAME")]
    NoUser,
}

/// Returns the user, with its domain if there is one, and the password. `user` overrides the file's.
pub fn parse(text: &str, user: Option<&str>) -> Result<(String, String), PasswordFileError> {
    // Spaces may belong to a password.
    let text = text.trim_end_matches(['\r', '\n']);
    let first_name = text.split_once('=').map_or("", |(name, _)| name.trim());
    let [named, domain, password] =
        if text.contains('\n') || SINGLE_LINE_NAMES.contains(&first_name) {
            settings(text)
        } else {
            ["", "", text]
        };
    if password.is_empty() {
        return Err(PasswordFileError::NoPassword);
    }
    let user = match user.unwrap_or(named) {
        "" => return Err(PasswordFileError::NoUser),
        user if domain.is_empty() || user.contains(['\\', '@']) => user.to_owned(),
        user => format!("{domain}\\{user}"),
    };
    Ok((user, password.to_owned()))
}

/// Returns the last user, domain and password. A value has no quotes or comments, and all other lines are skipped.
fn settings(text: &str) -> [&str; 3] {
    let [mut user, mut domain, mut password] = [""; 3];
    for (name, value) in text.lines().filter_map(|line| line.split_once('=')) {
        let name = name.trim_start().to_ascii_lowercase();
        let is_alternative = name.starts_with("pass2") || name.starts_with("password2");
        if name.starts_with("user") {
            user = value.trim();
        } else if name.starts_with("dom") {
            domain = value.trim();
        } else if name.starts_with("pass") && !is_alternative {
            // `password = VALUE` is the form of smbclient's authentication file.
            password = if name.ends_with(' ') {
                value.trim_start()
            } else {
                value
            };
        }
    }
    [user, domain, password]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bare_passwords_and_credentials_files_are_read() {
        for (text, option, user, password) in [
            (" a b \r\n\r\n", Some("me"), "me", " a b "),
            ("Passw0rd=1\n", Some("me"), "me", "Passw0rd=1"),
            ("password=a\n", Some("me"), "me", "a"),
            ("password=password=a", Some("me"), "me", "password=a"),
            ("user=ann\npass= \"a\" #b\\\n", None, "ann", " \"a\" #b\\"),
            ("\tUserName=ann\r\nPassword=a\r\ndom=X", None, "X\\ann", "a"),
            (
                "user=ann\npass=a\npass=b\n#pass=c\npassword2=d",
                None,
                "ann",
                "b",
            ),
            ("username = ann\npassword = a", None, "ann", "a"),
            ("user=ann\npass=a\ndomain=X", Some("me@Y"), "me@Y", "a"),
        ] {
            let expected = (user.to_owned(), password.to_owned());
            assert_eq!(parse(text, option), Ok(expected), "{text}");
        }
    }

    #[test]
    fn an_incomplete_file_is_refused() {
        for text in ["a\nb", "username=ann", "password=", "\n"] {
            assert_eq!(parse(text, Some("me")), Err(PasswordFileError::NoPassword));
        }
        assert_eq!(parse("password=a", None), Err(PasswordFileError::NoUser));
    }
}

//! Hashes a guest user's password, so that neither the cluster nor the guest's seed disk stores it.

use ring::rand::{SecureRandom, SystemRandom};
use sha_crypt::{PasswordHasher, PasswordVerifier, ShaCrypt};

use super::OptionsError;
use crate::admin::CloudInitOptions;

/// The cost of the hash grows with the square of the length.
const BYTES_MAX: usize = 256;
/// Gives the 16 characters that SHA-crypt uses.
const SALT_BYTES: usize = 12;
/// The methods that cloud-init recognizes. It takes any other hash for the password itself.
const METHODS: [&str; 5] = ["1", "2a", "2y", "5", "6"];
const UNRECOGNIZED_METHODS: [&str; 4] = ["y", "gy", "2b", "7"];

/// Returns a password unchanged, and a hash without the white space around it.
///
/// # Errors
/// If a hash is incomplete or part of a longer text, either of which would lock the user out.
pub fn check(password: &str) -> Result<&str, OptionsError> {
    let text = user_text::pasted::trim(password);
    // `hash` refuses an unrecognized method with its own advice.
    if is_complete(text) || method(text).is_some_and(|it| UNRECOGNIZED_METHODS.contains(&it)) {
        return Ok(text);
    }
    let mut parts = text.split([':', '!', '"', '\'', ' ']);
    if is_hash(text) || text.starts_with("$6$") || parts.any(is_complete) {
        return Err(OptionsError::Combination(
            "the password hash is truncated, damaged or has other text around it; copy only the hash, as `openssl passwd -6` prints it",
        ));
    }
    Ok(password)
}

/// Whether the text is a whole hash of one of the [`METHODS`], as crypt(5) describes them.
fn is_complete(text: &str) -> bool {
    let is_number = |text: &str| text.parse::<u32>().is_ok();
    let mut fields: Vec<&str> = text.split('$').collect();
    if let ["", "5" | "6", rounds, _, _] = fields[..]
        && rounds.strip_prefix("rounds=").is_some_and(is_number)
    {
        fields.remove(2);
    }
    let (salt, salt_max, digest, length) = match fields[..] {
        ["", "1", salt, digest] => (salt, 8, digest, 22),
        ["", "2a" | "2y", cost, digest] if is_number(cost) => (cost, 2, digest, 53),
        ["", "5", salt, digest] => (salt, 16, digest, 43),
        ["", "6", salt, digest] => (salt, 16, digest, 86),
        _ => return false,
    };
    (1..=salt_max).contains(&salt.len())
        && salt.bytes().all(|it| it.is_ascii_graphic() && it != b':')
        && digest.len() == length
        && digest
            .bytes()
            .all(|it| it.is_ascii_alphanumeric() || b"./".contains(&it))
}

/// Returns a SHA-512 crypt hash with a random salt. A hash is returned unchanged.
pub(super) fn hash(password: &str) -> Result<String, OptionsError> {
    let refuse = OptionsError::Combination;
    if password.len() > BYTES_MAX || password.contains(char::is_control) {
        return Err(refuse("the password may have up to 256 bytes, on one line"));
    }
    match method(password) {
        Some(method) if METHODS.contains(&method) => return Ok(password.to_owned()),
        Some(method) if UNRECOGNIZED_METHODS.contains(&method) => {
            return Err(refuse(
                "this kind of password hash is not supported; use a $6$ hash, or the password itself",
            ));
        }
        _ => {}
    }
    let mut salt = [0; SALT_BYTES];
    let filled = SystemRandom::new().fill(&mut salt).ok();
    filled
        .and_then(|()| with_salt(password, &salt))
        .ok_or(refuse("the password could not be hashed"))
}

/// Replaces the password with the hash in the `stored` user data if they match, so that repeating a request changes nothing.
pub fn reuse(options: &mut CloudInitOptions, stored: &str) {
    let Some(password) = options.password.as_mut().filter(|it| it.len() <= BYTES_MAX) else {
        return;
    };
    let Some(stored) = super::read::login(stored).and_then(|login| login.password) else {
        return;
    };
    // A hash with its own number of rounds could take minutes to verify.
    let has_default_cost = stored.starts_with("$6$") && stored.matches('$').count() == 3;
    let verify = || ShaCrypt::SHA512.verify_password(password.as_bytes(), stored.as_str());
    if has_default_cost && verify().is_ok() {
        *password = stored;
    }
}

/// Whether the `stored` user data has the password of the options, or they have none.
pub fn is_stored(options: &CloudInitOptions, stored: &str) -> bool {
    let mut options = options.clone();
    reuse(&mut options, stored);
    let given = options.password();
    let given = check(given).unwrap_or(given);
    given.is_empty() || super::read::login(stored).is_some_and(|it| it.password() == given)
}

/// Whether the text is a hash that [`hash`] leaves unchanged.
pub(super) fn is_hash(text: &str) -> bool {
    method(text).is_some_and(|method| METHODS.contains(&method))
}

/// The method of a text in the form `$METHOD$SALT$HASH`.
fn method(text: &str) -> Option<&str> {
    let (method, rest) = text.strip_prefix('$')?.split_once('$')?;
    let (salt, digest) = rest.split_once('$')?;
    (!salt.is_empty() && !digest.is_empty()).then_some(method)
}

/// Omits the default number of rounds, as `openssl passwd` does.
fn with_salt(password: &str, salt: &[u8]) -> Option<String> {
    let hash = ShaCrypt::SHA512.hash_password_with_salt(password.as_bytes(), salt);
    Some(hash.ok()?.as_str().replacen("$rounds=5000$", "$", 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From `openssl passwd -6 -salt pepper 'grüne Äpfel'`.
    const KNOWN: &str = "$6$pepper$BfeydAxEeCrC6ELFBjd7w6jcP1p/eakeqnZQUwjehvDkgZms.KWxewHkqDRv.vqZLXXayhyh5esofcspelHRv.";

    fn reused(password: &str, stored_hash: &str) -> String {
        let with = |password: &str| CloudInitOptions {
            password: Some(password.into()),
            ..CloudInitOptions::default()
        };
        let stored = super::super::user_data(&with(stored_hash)).unwrap();
        let mut options = with(password);
        reuse(&mut options, &stored);
        options.password().to_owned()
    }

    #[test]
    fn a_repeated_password_keeps_its_hash() {
        assert_eq!(reused("grüne Äpfel", KNOWN), KNOWN);
        assert_eq!(reused("other", KNOWN), "other");
        let own = hash("other").unwrap();
        assert!(is_complete(&own), "{own}");
        assert_eq!(reused("other", &own), own);
    }

    #[test]
    fn a_hash_with_its_own_cost_is_not_verified() {
        let explicit = KNOWN.replace("$6$", "$6$rounds=5000$");
        assert_eq!(reused("grüne Äpfel", &explicit), "grüne Äpfel");
    }

    #[test]
    fn only_a_usable_password_is_hashed() {
        let hashed = hash("$ecret").unwrap();
        assert!(is_hash(&hashed) && !hashed.contains("$ecret"), "{hashed}");
        for bad in ["two\nlines", "$y$j9T$salt$digest", &"x".repeat(257)] {
            assert!(!hash(bad).unwrap_err().to_string().contains(bad));
        }
    }

    #[test]
    fn a_pasted_hash_is_trimmed_and_checked_in_full() {
        assert_eq!(check(&format!(" {KNOWN}\u{a0}\r\n")).unwrap(), KNOWN);
        for kept in [
            " two words ",
            "$5$bill",
            &KNOWN.replace("$6$", "$6$rounds=9000$"),
        ] {
            assert_eq!(check(kept).unwrap(), kept);
        }
        assert!((3..KNOWN.len()).all(|end| check(&KNOWN[..end]).is_err()));
        for form in ["#x", "#:19000", "root:#:19000::", "'#'", "!#"] {
            assert!(check(&form.replace('#', KNOWN)).is_err(), "{form}");
        }
    }
}

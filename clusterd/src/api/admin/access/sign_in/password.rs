//! Hashes the passwords of local users with Argon2id, on one thread that yields to all other work.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};

use argon2::{Algorithm, Argon2, Params, Version};
use cluster_model::access::Sha256;
use cluster_model::replicated::state::sign_in::PasswordHash;
use tonic::{Code, Status};

use crate::api::admin::access::tokens::no_randomness;
use crate::api::admin::error::{invalid, status};
use crate::resources::certificates::{self, SealingKey};

/// The parameters that OWASP recommends.
const MEMORY_KIB: u32 = 19 << 10;
const PASSES: u32 = 2;
const CHARACTERS: std::ops::RangeInclusive<usize> = 12..=256;
/// Hashes that may wait. About a second's work.
const QUEUE_MAX: usize = 32;
/// Low, but not so low that sign-in starves on a busy host.
const NICE: i32 = 10;

type Job = Box<dyn FnOnce() + Send>;

static HASHER: LazyLock<SyncSender<Job>> = LazyLock::new(|| {
    let (sender, jobs) = sync_channel::<Job>(QUEUE_MAX);
    let thread = std::thread::Builder::new().name("passwords".into());
    // If the thread does not start, each hash fails as if the queue were full.
    let _ = thread.spawn(move || {
        // Linux applies this to the calling thread alone.
        let _ = rustix::process::setpriority_process(None, NICE);
        jobs.into_iter().for_each(|job| job());
    });
    sender
});
/// The duration of the last hash.
static HASH_US: AtomicU64 = AtomicU64::new(30_000);

/// Checks a new password.
pub(in crate::api::admin::access) fn check(user: &str, password: &str) -> Result<(), Status> {
    if !CHARACTERS.contains(&password.chars().count()) || password.contains(char::is_control) {
        let (min, max) = CHARACTERS.into_inner();
        return Err(invalid(format!(
            "a password has {min} to {max} characters, and no control characters"
        )));
    }
    if password.eq_ignore_ascii_case(user) {
        Err(invalid("the password must differ from the user's name"))
    } else {
        Ok(())
    }
}

/// Hashes a new password, and returns the key that it protects.
pub(in crate::api::admin::access) async fn hash(
    password: &str,
) -> Result<(PasswordHash, SealingKey), Status> {
    let salt: [u8; 16] = certificates::random().map_err(no_randomness)?;
    let mut hash = PasswordHash {
        memory_kib: MEMORY_KIB,
        passes: PASSES,
        salt: hex::encode(salt),
        verifier: Sha256([0; 32]),
    };
    let (verifier, key) = derive(&hash, password).await?;
    hash.verifier = verifier;
    Ok((hash, key))
}

/// Returns the key that the password protects, if the password is right.
pub(in crate::api::admin::access) async fn verify(
    hash: &PasswordHash,
    password: &str,
) -> Result<Option<SealingKey>, Status> {
    let (verifier, key) = derive(hash, password).await?;
    Ok(verifier.matches(&hash.verifier).then_some(key))
}

/// Takes as long as a hash, without its cost, so that unknown names neither stand out nor load the node.
pub(super) async fn pretend() {
    tokio::time::sleep(Duration::from_micros(HASH_US.load(Ordering::Relaxed))).await;
}

async fn derive(hash: &PasswordHash, password: &str) -> Result<(Sha256, SealingKey), Status> {
    let (hash, password) = (hash.clone(), password.to_owned());
    let (answer, answered) = tokio::sync::oneshot::channel();
    let job = move || {
        let (started, mut output) = (Instant::now(), [0; 32]);
        let done = Params::new(hash.memory_kib, hash.passes, 1, None).and_then(|params| {
            let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
            argon2.hash_password_into(password.as_bytes(), hash.salt.as_bytes(), &mut output)
        });
        HASH_US.store(started.elapsed().as_micros() as u64, Ordering::Relaxed);
        let _ = answer.send(done.map(|()| output));
    };
    let busy = || {
        status(
            Code::Unavailable,
            "E-BUSY",
            "too many sign-ins at once; try again",
        )
    };
    HASHER.try_send(Box::new(job)).map_err(|_| busy())?;
    let output = answered.await.map_err(|_| busy())?;
    let output = output.map_err(|error| status(Code::Internal, "E-INTERNAL", error.to_string()))?;
    let key = SealingKey::derived(&output, b"second factor");
    Ok((Sha256(proto::tls::sha256(&output)), key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_right_password_gives_the_key() {
        let (stored, key) = hash("correct horse ☃").await.unwrap();
        assert_ne!(stored, hash("correct horse ☃").await.unwrap().0);
        let sealed = key.seal("ann", b"secret").unwrap();
        let again = verify(&stored, "correct horse ☃").await.unwrap().unwrap();
        assert_eq!(again.open("ann", &sealed).unwrap(), b"secret");
        for wrong in ["", "correct horse", "Correct horse ☃"] {
            assert!(verify(&stored, wrong).await.unwrap().is_none());
        }
        let from_state = SealingKey::derived(&stored.verifier.0, b"second factor");
        assert!(from_state.open("ann", &sealed).is_err());
    }
}

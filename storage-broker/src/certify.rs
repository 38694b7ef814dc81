//! Tests with a scratch file whether a storage server enforces fencing. The daemon runs this when it adopts a volume.
//!
//! A file's group encodes its fencing token. The server must let only that token's holder write, and only the broker
//! *swap* the token. A *flood* of WRITEs during swaps then measures how late an old write can complete. That determines
//! the *settle time*, for which a failover waits between changing the token and starting the VM.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cluster_model::ids::Token;
use cluster_model::ownership::settle::certified_ms;
use cluster_model::replicated::settings::{SETTLE_MS_MAX, SETTLE_MS_MIN};
use futures::stream::{FuturesUnordered, StreamExt};

use storage_disk::fence::{DISK_MODE, claimant, create_file, data_credential};
use storage_disk::nfs::client::SetAttributes;
use storage_disk::nfs::{Credential, FileHandle, NfsClient, NfsError, Stable, Status};
use storage_disk::store::{ConnectionPair, VolumeError};

/// The strength of a volume's fencing, strongest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FenceClass {
    /// The storage server checks the token on every call.
    GidToken,
    /// The storage does not enforce tokens.
    None,
}

impl FenceClass {
    /// Returns the name used in the Raft log and on the command line.
    pub const fn as_str(self) -> &'static str {
        match self {
            FenceClass::GidToken => "gid-token",
            FenceClass::None => "none",
        }
    }
}

/// The result of the fencing test.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    pub class: FenceClass,
    /// The minimum time that a takeover waits for late writes.
    pub settle_ms: u32,
    /// One line per check.
    pub report: String,
    /// Whether the server answered throughout. If not, the result must not downgrade a known volume.
    pub is_whole: bool,
    /// Why VMs cannot open their disks on this volume.
    pub obstacle: Option<String>,
}

/// The test uses the highest tokens, which no VM will ever reach.
pub(crate) const OLD: Token = Token(Token::LIMIT - 3);
const NEW: Token = Token(Token::LIMIT - 2);

/// The number of swaps when a volume is added, which keeps the user waiting for a second or two. So few can miss a
/// delay that occurs once in a hundred swaps, so the settle time is ten times the longest delay seen, and has a
/// minimum.
pub const FLOOD_ROUNDS: u32 = 12;

/// The number of swaps for a background test: enough to see a delay that occurs once in a hundred.
pub const FLOOD_ROUNDS_THOROUGH: u32 = 200;

const FLOOD_IN_FLIGHT: usize = 32;

/// The time for which a flood continues after the swap.
const FLOOD_AFTER: Duration = Duration::from_millis(60);

/// Returns the certificate for a directory. It ignores watchdogs, because a broker cannot know which hosts have one.
pub fn certify_directory() -> Certificate {
    Certificate {
        class: FenceClass::None,
        settle_ms: SETTLE_MS_MIN,
        report: "a directory does not enforce fencing tokens: VMs fail over automatically only if every host that mounts it has a watchdog (clusterd --watchdog)".into(),
        is_whole: true,
        obstacle: None,
    }
}

/// Returns the certificate for a device, which accepts writes from any host that opens it. This host's watchdog cannot
/// stop those.
pub fn certify_device(is_unique: bool) -> Certificate {
    let mut report =
        "a device accepts writes from every host that can access it, regardless of ownership: manual failover only".to_owned();
    if !is_unique {
        report.push_str(
            "\nWARNING: the device has no world-wide name (WWN): make sure that this path is the same device on every node that uses it",
        );
    }
    Certificate {
        class: FenceClass::None,
        settle_ms: SETTLE_MS_MIN,
        report,
        is_whole: true,
        obstacle: None,
    }
}

/// Tests an export's fencing with `flood_rounds` swaps.
///
/// # Errors
/// If the scratch file cannot be created. The certificate reports all other failures.
pub async fn certify_export(
    sides: &ConnectionPair,
    flood_rounds: u32,
) -> Result<Certificate, VolumeError> {
    let (owner, holder) = (&sides.owner_side, &sides.holder_side);
    certify(owner, holder, sides.broker_uid, flood_rounds)
        .await
        .map_err(|error| sides.failed("create a file for the fencing test", error))
}

/// Like [`certify_export`], for two separate connections to the same export.
///
/// # Errors
/// If the scratch file cannot be created. The certificate reports all other failures.
pub async fn certify(
    owner_side: &NfsClient,
    holder_side: &NfsClient,
    broker_uid: u32,
    flood_rounds: u32,
) -> Result<Certificate, NfsError> {
    let name = format!(".baton-certify-{:016x}", rand::random::<u64>());
    let directory = owner_side.root();
    let file = create_file(owner_side, directory, &name, broker_uid, OLD).await?;
    let mut trial = FenceTest {
        owner_side,
        holder_side,
        broker_uid,
        flood_rounds,
        file,
        ok: true,
        report: String::new(),
    };
    let mut obstacle = None;
    let ended = match trial.open(&name).await {
        Ok(()) => trial.run().await,
        Err(error) => {
            obstacle = is_denial(&error).then(|| format!(
                "VMs could not open their disks ({error}), because each node uses its own user ID; let all users search the exported directory: chmod o+x"
            ));
            Err(error)
        }
    };
    let is_whole = ended.is_ok();
    let lag = match ended {
        Ok(lag) => lag,
        Err(error) => {
            trial.note(false, &format!("a test did not complete: {error}"));
            Duration::ZERO
        }
    };
    let broker = Credential {
        uid: broker_uid,
        gid: broker_uid,
    };
    let linked = format!("{name}-linked");
    let link = owner_side
        .link(broker, &trial.file, directory, &linked)
        .await;
    let said = link.as_ref().err().map(|error| format!(": {error}"));
    let said = said.unwrap_or_default();
    let what = format!("the server supports hard links (LINK), which new disks need{said}");
    trial.note(link.is_ok(), &what);
    if link.is_ok()
        && let Err(error) = owner_side.remove(broker, directory, &linked).await
    {
        trial.note(
            true,
            &format!("cannot remove the test file `{linked}`: {error}"),
        );
    }
    if let Err(error) = owner_side.remove(broker, directory, &name).await {
        trial.note(
            true,
            &format!("cannot remove the test file `{name}`: {error}"),
        );
    }
    Ok(Certificate {
        is_whole,
        obstacle,
        ..certificate(trial.ok, lag, trial.report)
    })
}

/// Derives the certificate. A server whose WRITEs complete too late cannot fence, even if all its permission checks are
/// correct.
fn certificate(ok: bool, lag: Duration, mut report: String) -> Certificate {
    let lag_us = u64::try_from(lag.as_micros()).unwrap_or(u64::MAX);
    let (class, settle_ms) = match certified_ms(lag_us) {
        Ok(settle_ms) if ok => (FenceClass::GidToken, settle_ms),
        Ok(settle_ms) => (FenceClass::None, settle_ms),
        Err(needed_ms) => {
            let _ = writeln!(
                report,
                "FAIL a failover would have to wait {needed_ms} ms for late WRITEs, which exceeds the limit of {SETTLE_MS_MAX} ms: manual failover only"
            );
            (FenceClass::None, SETTLE_MS_MAX)
        }
    };
    Certificate {
        class,
        settle_ms,
        report,
        is_whole: true,
        obstacle: None,
    }
}

fn is_denial(error: &NfsError) -> bool {
    matches!(
        error.status(),
        Some(Status::NFS3ERR_ACCES | Status::NFS3ERR_PERM)
    )
}

struct FenceTest<'a> {
    owner_side: &'a NfsClient,
    holder_side: &'a NfsClient,
    broker_uid: u32,
    flood_rounds: u32,
    file: FileHandle,
    ok: bool,
    report: String,
}

impl FenceTest<'_> {
    fn note(&mut self, ok: bool, what: &str) {
        self.ok &= ok;
        let _ = writeln!(self.report, "{} {what}", if ok { "ok  " } else { "FAIL" });
    }

    fn holder(&self, token: Token) -> Credential {
        data_credential(self.broker_uid, token)
    }

    async fn write(&self, token: Token) -> Result<(), NfsError> {
        let data = Bytes::from_static(&[0x5a; 512]);
        let stable = Stable::UNSTABLE;
        self.holder_side
            .write(self.holder(token), &self.file, 0, &data, stable)
            .await
            .map(|_| ())
    }

    async fn set(&self, credential: Credential, attributes: SetAttributes) -> Result<(), NfsError> {
        self.owner_side
            .setattr(credential, &self.file, attributes)
            .await
    }

    async fn swap(&self, token: Token) -> Result<(), NfsError> {
        let group = SetAttributes {
            gid: Some(token.gid()),
            ..SetAttributes::default()
        };
        self.set(claimant(self.broker_uid, token), group).await
    }

    /// Records whether a call succeeded (if `done`) or else failed with ACCES or PERM. An unanswered call proves
    /// nothing and ends the test.
    fn expect(
        &mut self,
        done: bool,
        what: &str,
        result: Result<(), NfsError>,
    ) -> Result<(), NfsError> {
        let answer = match &result {
            Ok(()) => "done".to_owned(),
            Err(NfsError::Status { status, .. }) => status.to_string(),
            Err(_) => return result,
        };
        let refused = result.as_ref().is_err_and(is_denial);
        let good = if done { result.is_ok() } else { refused };
        self.note(good, &format!("{what}: {answer}"));
        Ok(())
    }

    /// Finds the file as a monitor does, under the holder's identity.
    async fn open(&mut self, name: &str) -> Result<(), NfsError> {
        let (client, holder) = (self.holder_side, self.holder(OLD));
        self.file = client.lookup(holder, client.root(), name).await?;
        client.getattr(holder, &self.file).await?;
        client.fsinfo(holder).await.map(drop)
    }

    /// Runs the permission checks and then the flood. Returns the longest delay of an old WRITE.
    async fn run(&mut self) -> Result<Duration, NfsError> {
        let found = self
            .owner_side
            .getattr(claimant(self.broker_uid, OLD), &self.file)
            .await?;
        let kept = (found.uid, found.gid, found.mode) == (self.broker_uid, OLD.gid(), DISK_MODE);
        let facts = format!(
            "owner {}, group {:#x}, mode {:o}",
            found.uid, found.gid, found.mode
        );
        self.note(
            kept,
            &format!("the server preserves owner, group and mode: {facts}"),
        );

        let result = self.write(OLD).await;
        self.expect(true, "the fencing token's holder can write", result)?;
        let result = self.write(NEW).await;
        self.expect(false, "another token's holder is refused", result)?;
        let result = self.swap(NEW).await;
        self.expect(
            true,
            "the broker can change the file's fencing token",
            result,
        )?;
        let result = self.write(OLD).await;
        self.expect(false, "the old token's holder is refused", result)?;
        let result = self.write(NEW).await;
        self.expect(true, "the new token's holder can write", result)?;

        let group = SetAttributes {
            gid: Some(OLD.gid()),
            ..SetAttributes::default()
        };
        let mode = SetAttributes {
            mode: Some(0o666),
            ..SetAttributes::default()
        };
        for (who, credential) in [
            ("the current holder", self.holder(NEW)),
            ("a former holder", self.holder(OLD)),
        ] {
            let result = self.set(credential, group).await;
            self.expect(false, &format!("{who} cannot change the group"), result)?;
            let result = self.set(credential, mode).await;
            self.expect(false, &format!("{who} cannot change the mode"), result)?;
        }

        let data = Bytes::from_static(&[0x5a; 512]);
        let holder = self.holder(NEW);
        let stable = Stable::UNSTABLE;
        let wrote = self
            .holder_side
            .write(holder, &self.file, 0, &data, stable)
            .await?;
        let committed = self.holder_side.commit(holder, &self.file).await?;
        let same = wrote.verifier == committed.verifier;
        self.note(same, "WRITE and COMMIT return the same verifier");
        if !self.ok {
            return Ok(Duration::ZERO);
        }
        let lag = self.flood().await?;
        self.note(
            true,
            &format!(
                "{} token changes under load: the last old WRITE was answered {lag:?} after the change",
                self.flood_rounds
            ),
        );
        // No process of Baton acts as root, so this weakens the export's security, but not the fence.
        if self.set(Credential { uid: 0, gid: 0 }, mode).await.is_ok() {
            self.report += "WARNING: root on any admitted host can take over all files of the export; turn root_squash on\n";
        }
        Ok(lag)
    }

    /// Swaps tokens while the old holder writes at full speed. Returns the longest time from a swap's reply to the
    /// successful reply of an old WRITE.
    async fn flood(&mut self) -> Result<Duration, NfsError> {
        let mut longest = Duration::ZERO;
        let mut old = NEW;
        for round in 0..self.flood_rounds {
            let new = if round % 2 == 0 { OLD } else { NEW };
            let credential = self.holder(old);
            let data = Bytes::from(vec![round as u8; 64 << 10]);
            let mut offset = 0;
            let mut next = || {
                offset = (offset + data.len() as u64) % (4 << 20);
                self.holder_side
                    .write(credential, &self.file, offset, &data, Stable::UNSTABLE)
            };
            let mut flood = FuturesUnordered::new();
            (0..FLOOD_IN_FLIGHT).for_each(|_| flood.push(next()));
            // The server is busy once a full window of WRITEs has been answered.
            for _ in 0..FLOOD_IN_FLIGHT {
                if let Some(answer) = flood.next().await {
                    answer?;
                }
                flood.push(next());
            }
            let swap = self.swap(new);
            tokio::pin!(swap);
            let mut swapped: Option<Instant> = None;
            while !flood.is_empty() {
                tokio::select! {
                    answer = &mut swap, if swapped.is_none() => {
                        answer?;
                        swapped = Some(Instant::now());
                    }
                    Some(answer) = flood.next() => {
                        match (answer, swapped) {
                            (Ok(_), Some(at)) => longest = longest.max(at.elapsed()),
                            (Err(error), _) if error.status().is_none() => return Err(error),
                            _ => {}
                        }
                        if swapped.is_none_or(|at| at.elapsed() < FLOOD_AFTER) {
                            flood.push(next());
                        }
                    }
                }
            }
            old = new;
        }
        Ok(longest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excessive_write_delay_fails_certification() {
        let good = certificate(true, Duration::from_millis(108), String::new());
        assert_eq!((good.class, good.settle_ms), (FenceClass::GidToken, 1_080));
        assert_eq!(good.report, "");

        let slowest = certificate(true, Duration::from_secs(60), String::new());
        assert_eq!(
            (slowest.class, slowest.settle_ms),
            (FenceClass::GidToken, SETTLE_MS_MAX)
        );

        let late = certificate(true, Duration::from_secs(61), "ok   a trial\n".into());
        assert_eq!(
            (late.class, late.settle_ms),
            (FenceClass::None, SETTLE_MS_MAX)
        );
        assert!(
            late.report.starts_with("ok   a trial\nFAIL "),
            "{}",
            late.report
        );
        assert!(late.report.contains("610000 ms"), "{}", late.report);

        let lax = certificate(false, Duration::ZERO, String::new());
        assert_eq!((lax.class, lax.settle_ms), (FenceClass::None, 1_000));
    }
}

//! A client for the QEMU guest agent (docs/interop/qemu-ga-ref.rst in QEMU). The guest controls the replies, so they are bounded and
//! validated, and every wait has a timeout.

use std::net::IpAddr;
use std::time::Duration;

use migration_core::HostError;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::sync::Mutex;

use crate::clock;

/// An agent that takes longer to synchronize is hung, however long the command itself may take.
const SYNC_TIMEOUT: Duration = Duration::from_secs(20);
/// The longest line that is read.
const LINE_BYTES_MAX: u64 = 256 << 10;
/// The limit for reported addresses, which are part of every heartbeat.
const ADDRESSES_MAX: usize = 8;
/// A byte that is invalid in JSON, and makes either side discard a partial message.
const SYNC_DELIMITER: u8 = 0xff;

/// The agent's port. It is connectionless, so it may still contain data from an earlier command, even one sent on
/// another node.
#[derive(Debug)]
pub(super) struct Agent(Mutex<BufReader<UnixStream>>);

impl Agent {
    pub fn new(port: UnixStream) -> Agent {
        Agent(Mutex::new(BufReader::new(port)))
    }

    /// Sends a command and waits for its reply.
    pub async fn ask(
        &self,
        command: &str,
        arguments: Value,
        timeout: Duration,
    ) -> Result<Value, HostError> {
        let answer = self.give(command, arguments, timeout).await?;
        answer.ok_or_else(|| format!("the guest agent did not respond to `{command}`").into())
    }

    /// Like [`Self::ask`], but returns `None` if the command was sent and the reply timed out.
    pub async fn give(
        &self,
        command: &str,
        arguments: Value,
        timeout: Duration,
    ) -> Result<Option<Value>, HostError> {
        let until = tokio::time::Instant::now() + timeout;
        let pending = tokio::time::timeout(timeout.min(SYNC_TIMEOUT), async {
            let mut port = self.0.lock().await;
            // Send commands only to an agent that has just answered, so that one that starts later finds no stale
            // shutdown.
            let id = clock::monotonic_ns() % (1 << 53);
            port.write_all(&[SYNC_DELIMITER]).await?;
            write_command(&mut port, "guest-sync-delimited", json!({ "id": id })).await?;
            while read_reply(&mut port).await?["return"] != id {}
            write_command(&mut port, command, arguments).await?;
            Ok::<_, HostError>(port)
        });
        let mut port = pending
            .await
            .map_err(|_| "the guest agent is not responding")??;
        let Ok(answer) = tokio::time::timeout_at(until, read_reply(&mut port)).await else {
            return Ok(None);
        };
        let answer = answer?.get_mut("return").map(Value::take);
        answer
            .map(Some)
            .ok_or_else(|| Refused(command.to_owned()).into())
    }
}

/// The agent replied with an error.
#[derive(Debug, thiserror::Error)]
#[error("the guest agent refused `{0}`")]
pub(super) struct Refused(String);

async fn write_command(
    port: &mut BufReader<UnixStream>,
    command: &str,
    arguments: Value,
) -> std::io::Result<()> {
    let message = json!({ "execute": command, "arguments": arguments });
    port.write_all(format!("{message}\n").as_bytes()).await
}

/// Reads the next line. Invalid JSON becomes `null`.
async fn read_reply(port: &mut BufReader<UnixStream>) -> Result<Value, HostError> {
    let mut line = Vec::new();
    if port
        .take(LINE_BYTES_MAX)
        .read_until(b'\n', &mut line)
        .await?
        == 0
    {
        return Err("QEMU has closed the agent's port".into());
    }
    let message = line
        .rsplit(|byte| *byte == SYNC_DELIMITER)
        .next()
        .unwrap_or_default();
    Ok(serde_json::from_slice(message).unwrap_or_default())
}

/// Extracts the externally reachable addresses from the reply to `guest-network-get-interfaces`.
pub(super) fn addresses(reply: &Value) -> Vec<IpAddr> {
    let interfaces = reply.as_array().into_iter().flatten();
    let all = interfaces
        .filter_map(|interface| interface["ip-addresses"].as_array())
        .flatten();
    let all = all.filter_map(|address| address["ip-address"].as_str()?.parse().ok());
    let is_local = |address: &IpAddr| match address {
        IpAddr::V4(address) => address.is_loopback() || address.is_link_local(),
        IpAddr::V6(address) => address.is_loopback() || address.is_unicast_link_local(),
    };
    all.filter(|address| !is_local(address))
        .take(ADDRESSES_MAX)
        .collect()
}

#[cfg(test)]
mod tests {
    use host_util::testing::PATIENCE;

    use super::*;

    #[tokio::test]
    async fn stale_and_invalid_replies_are_skipped() {
        let (near, far) = UnixStream::pair().unwrap();
        tokio::spawn(async move {
            let mut far = BufReader::new(far);
            let id = read_reply(&mut far).await.unwrap()["arguments"]["id"].take();
            let before = format!("{{\"return\": 3}}\n[]\n{}", "x".repeat(600_000));
            let answers = format!("{{\"return\": {id}}}\n{{\"return\": \"thawed\"}}\n");
            far.write_all(&[before.as_bytes(), &[SYNC_DELIMITER], answers.as_bytes()].concat())
                .await
                .unwrap();
            read_reply(&mut far).await.unwrap();
        });
        let answer = Agent::new(near)
            .ask("guest-fsfreeze-status", json!({}), PATIENCE)
            .await;
        assert_eq!(answer.unwrap(), "thawed");
    }

    #[tokio::test]
    async fn silent_agent_is_sent_no_command() {
        let (near, mut far) = UnixStream::pair().unwrap();
        let pending = Agent::new(near)
            .give("guest-shutdown", json!({}), Duration::from_millis(20))
            .await;
        assert!(pending.is_err());
        let mut left = Vec::new();
        far.read_to_end(&mut left).await.unwrap();
        assert!(!String::from_utf8_lossy(&left).contains("shutdown"));
    }

    #[test]
    fn only_reachable_addresses_are_reported() {
        let reply =
            ["127.0.0.1", "fe80::1", "\x1b[2J", "10.0.0.5"].map(|it| json!({ "ip-address": it }));
        assert_eq!(
            addresses(&json!([{ "ip-addresses": reply }, 7])),
            [IpAddr::from([10, 0, 0, 5])]
        );
    }
}

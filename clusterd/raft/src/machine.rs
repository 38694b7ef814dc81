//! The trait for the pure state machine that the log drives.

use std::fmt::Debug;

use cluster_model::{ClusterState, Envelope, LogIndex, Reply, json};
use serde::Serialize;
use serde::de::DeserializeOwned;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::level0;

/// A replicated state: the same commands in the same order give the same state on every node.
///
/// `apply` must not fail, panic, or read anything but its arguments. Nodes may apply a command more than
/// once to different copies of the state.
pub trait Machine:
    Clone + Debug + Default + Serialize + DeserializeOwned + Send + Sync + 'static
{
    type Command: Clone + Debug + Serialize + DeserializeOwned + Send + Sync + 'static;
    type Reply: Clone + Debug + Serialize + DeserializeOwned + Send + Sync + 'static;

    /// Applies the command of the entry at `index`.
    fn apply(&mut self, index: u64, command: &Self::Command) -> Self::Reply;

    /// Checks that every node can read the command. Otherwise returns the reason, and the command is not written.
    fn may_write(&self, _command: &Self::Command) -> Result<(), String> {
        Ok(())
    }

    /// Decodes the command of a log entry, which any earlier release may have written.
    ///
    /// # Errors
    /// If the format is unknown.
    fn decode_command(json: &[u8]) -> serde_json::Result<Self::Command> {
        json::decode(json)
    }

    /// Converts a state in an earlier format. Returns `None` for any other input.
    fn convert(_json: &[u8]) -> Option<Self> {
        None
    }

    /// A hash of the whole state; equal states have equal digests on every node.
    fn digest(&self) -> u64 {
        digest_json(self)
    }
}

/// The hash of a value's JSON, without building the JSON in memory.
pub fn digest_json(value: &impl Serialize) -> u64 {
    struct Sink(Xxh3);
    impl std::io::Write for Sink {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.update(bytes);
            Ok(bytes.len())
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    let mut sink = Sink(Xxh3::new());
    match serde_json::to_writer(&mut sink, value) {
        Ok(()) => sink.0.digest(),
        // The sink takes everything, so only a value that has no JSON comes here; it has no snapshot
        // either, and the error's text is as deterministic as the value.
        Err(error) => xxh3_64(error.to_string().as_bytes()),
    }
}

impl Machine for ClusterState {
    type Command = Envelope;
    type Reply = Reply;

    fn apply(&mut self, index: u64, command: &Envelope) -> Reply {
        ClusterState::apply(self, LogIndex(index), command)
    }

    fn decode_command(json: &[u8]) -> serde_json::Result<Envelope> {
        json::decode(json).or_else(|error| level0::envelope(json).ok_or(error))
    }

    fn convert(json: &[u8]) -> Option<ClusterState> {
        level0::state(json)
    }

    fn may_write(&self, envelope: &Envelope) -> Result<(), String> {
        ClusterState::may_write(self, &envelope.command).map_err(|refusal| refusal.to_string())
    }
}

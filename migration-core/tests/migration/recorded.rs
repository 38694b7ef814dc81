//! Tests that recorded streams of earlier levels are still accepted. `tests/levels/N.stream.zst` is one compressed
//! connection from a level N source.

use crate::clock;
use crate::fake::Fake;
use crate::rig::{credentials, network, receive_options};
use migration_core::{Connector, receive};
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;

/// The nonzero pages of the recorded VM.
const FULL: [(usize, u64); 6] = [(0, 0), (0, 3), (0, 11), (1, 5), (1, 6), (1, 19)];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_of_earlier_levels_are_accepted() {
    for packed in [&include_bytes!("../levels/1.stream.zst")[..]] {
        let bytes = zstd::decode_all(packed).unwrap();
        let sink = Fake::new();
        let (caller, port, _) = network(1, crate::rig::Cut::Never);
        let receiving = clock::RUNTIME.spawn(receive(
            port,
            credentials(),
            Arc::clone(&sink),
            receive_options(),
            watch::Sender::default(),
            Default::default(),
        ));
        let (mut answers, mut source) = tokio::io::split(caller.connect(0).await.unwrap());
        let sending = tokio::spawn(async move {
            source.write_all(&bytes).await.unwrap();
            source
        });
        let mut heard = Vec::new();
        answers.read_to_end(&mut heard).await.unwrap();
        receiving.await.unwrap().unwrap();
        drop(sending.await.unwrap());

        let as_it_was = Fake::new();
        for (region, page) in FULL {
            for word in 0..512 {
                as_it_was.guest_write(region, page, word, (page + 1) * 1_000 + word);
            }
        }
        // Draining and saving each wrote one word.
        as_it_was.device_write(0, 3, 0xd15c);
        as_it_was.device_write(1, 2998, 0xc10c);
        assert_eq!(as_it_was.difference(&sink), None);
        assert!(sink.loaded.lock().unwrap().is_some());
    }
}

//! Passes questions to a pool's Ceph cluster, with the volume's newest key.

use std::time::{Duration, Instant};

use cluster_model::ceph::{CephAnswer, CephRequest};
use host_util::lock::MutexExt;
use rbd_store::Inquirer;

use super::SessionServer;

/// The time that a tested key has to arrive through the log.
const EXPECTED_KEY_LIFE: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Inquirers {
    current: Option<Inquirer>,
    /// Uses a key that is about to replace the current one, and was tested at this time.
    expected: Option<(Instant, Inquirer)>,
}

impl Inquirers {
    pub(super) fn new(current: Option<Inquirer>) -> Inquirers {
        Inquirers {
            current,
            expected: None,
        }
    }

    fn choose(&mut self, request: &CephRequest) -> Option<Inquirer> {
        self.expected
            .take_if(|(tested, _)| tested.elapsed() >= EXPECTED_KEY_LIFE);
        match (&self.expected, request) {
            (Some((_, expected)), CephRequest::Report) => Some(expected.clone()),
            _ => self.current.clone(),
        }
    }
}

impl SessionServer {
    pub(crate) async fn ask_ceph(&self, request: CephRequest) -> CephAnswer {
        let inquirer = self.inquirers.locked().choose(&request);
        match inquirer {
            Some(inquirer) => inquirer.ask(request).await,
            None => CephAnswer::Unknown("this node has no Ceph key for the volume".into()),
        }
    }

    /// Makes reports describe another server's key, because `volume set` asks for one before that key arrives here.
    pub(crate) fn expect_key_of(&self, tested: &SessionServer) {
        let inquirer = tested.inquirers.locked().current.clone();
        self.inquirers.locked().expected = inquirer.map(|it| (Instant::now(), it));
    }
}

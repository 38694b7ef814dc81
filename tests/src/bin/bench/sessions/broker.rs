//! A disk that this program opens as a monitor does: through a storage broker in another process.

use std::process::Command;

use anyhow::{Context, ensure};
use cluster_model::Token;
use proto::broker::broker_client::BrokerClient;
use proto::broker::luns_client::LunsClient;
use proto::broker::{AdoptVolumeRequest, CreateDiskRequest, SignInRequest, Volume};
use storage_disk::disk::DiskSpec;
use storage_disk::relay::Relay;
use tempfile::TempDir;
use test_servers::host;
use tests::storage_bench::{Process, program, qemu_img};
use uuid::Uuid;

use super::server::Server;

const NAME: &str = "disk.raw";
const UID: u32 = 60_001;
const TOKEN: Token = Token(1);

/// An open disk, and its broker, which is killed when this is dropped.
pub struct BrokeredDisk {
    pub served: qemu_img::ServedDisk,
    _broker: Process,
    _directory: TempDir,
}

impl BrokeredDisk {
    pub async fn create(server: &Server, size_mib: u32) -> anyhow::Result<BrokeredDisk> {
        let directory = tempfile::tempdir()?;
        let socket = directory.path().join("broker.sock");
        let mut command = Command::new(program("storage-broker")?);
        command.args(["serve", "--socket"]).arg(&socket);
        let mut broker = Process(command.env("RUST_LOG", "warn").spawn()?);
        host::wait_until("the broker's socket", || {
            socket.exists() || !matches!(broker.0.try_wait(), Ok(None))
        });
        ensure!(socket.exists(), "the storage broker did not start");
        let channel = proto::unix::channel(socket);

        let (url, account) = server.create_io_place()?;
        let sign_in = SignInRequest {
            url: url.clone(),
            account: Some(account),
            writes: true,
        };
        let reply = LunsClient::new(channel.clone()).sign_in(sign_in).await;
        let relay = reply.context("cannot sign in")?.into_inner().relay;
        let relay = relay.context("the broker offers no relay")?;
        let volume = Volume {
            url: url.clone(),
            cluster_id: Uuid::nil().to_string(),
            broker_uid: UID,
            relay: Some(relay.clone()),
            ..Volume::default()
        };
        let adopt = AdoptVolumeRequest {
            volume: Some(volume.clone()),
            volume_uuid: Uuid::nil().to_string(),
            swaps: 0,
        };
        let create = CreateDiskRequest {
            volume: Some(volume),
            path: NAME.into(),
            size_bytes: u64::from(size_mib) << 20,
            token: TOKEN.0,
            ..CreateDiskRequest::default()
        };
        let mut client = BrokerClient::new(channel);
        let adopted = client.adopt_volume(adopt).await;
        adopted.context("cannot adopt the volume")?;
        let created = client.create_disk(create).await;
        created.context("cannot create the disk")?;

        let relay = Relay::parse(&relay.address, &relay.certificate, &relay.ticket)?;
        let spec = DiskSpec {
            relay: Some(relay),
            ..DiskSpec::new(url.parse()?, NAME.parse()?, UID, TOKEN)
        };
        Ok(BrokeredDisk {
            served: qemu_img::ServedDisk::open(&spec).await?,
            _broker: broker,
            _directory: directory,
        })
    }

    /// Runs `qemu-img bench` on the disk, and returns requests per second.
    pub async fn rate(&self, count: u32, how: &str) -> anyhow::Result<f64> {
        let input = self.served.connect()?;
        qemu_img::rate(qemu_img::BY_NBD, input, count, how).await
    }
}

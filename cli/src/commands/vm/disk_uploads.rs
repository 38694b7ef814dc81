//! Creates a VM whose disks are copies of local files. The data goes straight into the VM's own disks, and is no image.

use proto::admin::{Change, DiskSpec, VmCreateRequest, VmImportRequest, VmSpec};

use crate::client::{self, CliError, Connection};
use crate::upload::{self, DiskSource, LocalImage};
use crate::{Context, operations};

/// The cluster ends the operation after this long without a report.
const CLIENT_TIMEOUT_S: u32 = 60;

/// A VM to create.
pub(super) struct NewVm<'a> {
    pub name: &'a str,
    pub spec: VmSpec,
    pub start: bool,
    /// The contents of disks, by their numbers. Each of those disks gets its file's size.
    pub files: Vec<(usize, LocalImage)>,
    /// Whether one of the other disks is a block device.
    pub has_device: bool,
}

impl NewVm<'_> {
    /// Uploads the files, and waits until the VM exists. `change` identifies the upload.
    pub(super) async fn create(
        mut self,
        c: &Context,
        connection: &mut Connection,
        change: Option<Change>,
    ) -> Result<(), CliError> {
        // The operation creates every disk itself, so it cannot attach anything.
        let is_new = |disk: &DiskSpec| !disk.existing && disk.image.is_empty();
        let attaches = self.has_device || !self.spec.disks.iter().all(is_new);
        if self.files.is_empty() || attaches {
            return self.create_in_steps(c, connection).await;
        }
        let volume = self.spec.disks[self.files[0].0].volume.clone();
        let sizes = self.spec.disks.iter().map(|disk| disk.size_bytes);
        let mut disks: Vec<_> = sizes
            .map(|size_bytes| DiskSource::Blank { size_bytes })
            .collect();
        for (position, (number, local)) in self.files.into_iter().enumerate() {
            let warnings = local.warnings(position == 0);
            warnings.into_iter().for_each(client::warn);
            self.spec.disks[number].size_bytes = local.disk_bytes();
            disks[number] = DiskSource::File(local.into());
        }
        let request = VmImportRequest {
            change,
            name: self.name.to_owned(),
            spec: Some(self.spec),
            start: self.start,
            client_key: operations::client_key(&self.name),
            data_bytes: DiskSource::data_bytes(&disks, connection, &volume).await?,
        };
        let started = connection.operations.vm_import(request).await?.into_inner();
        // Slow storage may accept no data for longer than the timeout.
        let heartbeats = operations::keep_alive(connection.clone(), &started, CLIENT_TIMEOUT_S);
        tokio::select! {
            ended = operations::upload(c, connection, started.clone(), &disks) => ended.map(drop),
            never = heartbeats => match never {},
        }
    }

    /// Uploads each disk, and then creates the VM. If this process is killed, the complete disks remain as kept files.
    async fn create_in_steps(
        mut self,
        c: &Context,
        connection: &mut Connection,
    ) -> Result<(), CliError> {
        let numbers: Vec<usize> = self.files.iter().map(|(number, _)| *number).collect();
        let source = |(number, local): (usize, LocalImage)| {
            let volume = self.spec.disks[number].volume.clone();
            Ok((DiskSource::File(local.into()), volume))
        };
        let sources: Vec<_> = self.files.into_iter().map(source).collect();
        let uploaded = upload::sources(c, connection, self.name, sources.into_iter()).await?;
        for (number, file) in numbers.into_iter().zip(&uploaded) {
            let disk = &mut self.spec.disks[number];
            (disk.path, disk.size_bytes, disk.existing) =
                (file.path.clone(), file.size_bytes, true);
        }
        let request = VmCreateRequest {
            change: c.change(),
            name: self.name.to_owned(),
            spec: Some(self.spec),
            start: self.start,
        };
        if let Err(status) = connection.api.vm_create(request).await {
            upload::delete_disks(c, connection, &uploaded).await;
            return Err(status.into());
        }
        Ok(())
    }
}

//! Compares the cloud-init password of a repeated request with the stored one, because the request's digest omits it.

use proto::admin::vm_spec::Boot;
use proto::admin::{CloudInit, VmSpec};
use proto::cloud_init::password;
use tonic::Status;

use crate::api::admin::pipeline::other_secret;
use crate::api::admin::service::{AdminService, ChangeRequest};
use crate::api::admin::views;

pub(in crate::api::admin) fn cloud_init_of(spec: Option<&VmSpec>) -> Option<&CloudInit> {
    match &spec?.boot {
        Some(Boot::Disk(boot)) => boot.cloud_init.as_ref(),
        _ => None,
    }
}

impl AdminService {
    /// Refuses a repeated request whose password is not that of the VM `name`, which an operation may still be creating.
    pub(in crate::api::admin) fn check_repeated_password(
        &self,
        change: &ChangeRequest<'_>,
        name: &str,
        written: Option<&CloudInit>,
    ) -> Result<(), Status> {
        let Some(options) = written.and_then(|it| it.options.as_ref()) else {
            return Ok(());
        };
        let state = self.state();
        let own = state
            .open_operations()
            .filter(|it| it.actor == change.actor);
        let mut targets = own.filter_map(|it| it.task.target());
        let spec = match targets.find(|it| it.name.as_str() == name) {
            Some(target) => Some(target.spec.clone()),
            None => views::vm_named(&state, name)
                .filter(|vm| change.principal.sees(vm))
                .map(|vm| vm.wanted().spec),
        };
        let stored = spec
            .as_ref()
            .and_then(|it| it.boot.pc()?.cloud_init.as_ref());
        match stored {
            Some(stored) if !password::is_stored(options, &stored.user_data) => Err(other_secret()),
            _ => Ok(()),
        }
    }
}

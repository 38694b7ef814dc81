//! The stages before a handler. Each consumes the previous one, and only the last releases the caller.

use cluster_model::Call;
use cluster_model::access::{Activity, Sha256};
use futures::future::BoxFuture;
use proto::token::{normalize_bearer, parse_bearer};
use tonic::{Code, Request, Status};

use super::exit::Exit;
use super::targets::{Target, Targeted};
use super::{limits, redaction, schema, scope};
use crate::api::admin::error::status;
use crate::api::admin::principal::Principal;
use crate::api::admin::service::AdminService;
use crate::api::admin::{BackendError, vm};
use crate::resources::net::Caller;

/// The argument without which no [`Principal`] can be created. Only this module can construct it.
pub(in crate::api::admin) struct AuthenticationKey(());

/// A call whose caller is identified.
pub(super) struct Authenticated(Progress);

/// A call that the caller's role allows.
pub(super) struct Permitted(Progress);

/// A request that is within its limits.
pub(super) struct Validated<'r>(Progress, Target<'r>);

/// A request whose target is within the caller's scope, and that a handler may serve.
pub(in crate::api::admin) struct Admitted {
    pub(in crate::api::admin) principal: Principal,
    pub(in crate::api::admin) exit: Exit,
}

struct Progress {
    /// The request's metadata.
    head: Request<()>,
    exit: Exit,
}

impl Authenticated {
    pub(super) fn new<'s>(
        service: &'s AdminService,
        name: &'static str,
        head: Request<()>,
    ) -> BoxFuture<'s, Result<Authenticated, Status>> {
        Box::pin(async move {
            let undefined = || Status::internal(format!("no access rule is defined for {name}"));
            let call = Call::parse(name).ok_or_else(undefined)?;
            let method = schema::method(call).ok_or_else(undefined)?;
            let principal = identify(service, call, &head).await?;
            let exit = Exit::new(service, principal, (call, method), &head);
            Ok(Authenticated(Progress { head, exit }))
        })
    }

    /// The target is only noted, for the audit record of a refusal.
    pub(super) fn check_role(self, target: Target<'_>) -> Result<Permitted, Status> {
        let Authenticated(mut progress) = self;
        progress.exit.object = target.label();
        let exit = &mut progress.exit;
        if let Err(refusal) = exit.principal.may_call() {
            // A caller without a token causes no lookup.
            if exit.principal.who().role().is_some() {
                let state = exit.service.state();
                exit.resolve(&state, target);
            }
            return Err(exit.error(refusal));
        }
        Ok(Permitted(progress))
    }
}

impl Permitted {
    pub(super) fn validate(self, request: &dyn Targeted) -> Result<Validated<'_>, Status> {
        let Permitted(mut progress) = self;
        let checked = progress.validate(&request.encoded(), request.target());
        checked.map_err(|error| progress.exit.error(error))?;
        Ok(Validated(progress, request.target()))
    }
}

impl Validated<'_> {
    pub(super) async fn check_scope(self) -> Result<Admitted, Status> {
        let Validated(Progress { head, mut exit }, target) = self;
        // A read must see the tags that a quorum has confirmed.
        let confirmed = exit.service.unconfirmed(exit.call, &exit.principal, &head);
        exit.unconfirmed_since_ms = confirmed.await?;
        let state = exit.service.state();
        exit.resolve(&state, target);
        let checked = scope::check(&exit.principal, exit.call, &state, target);
        exit.vm = checked.map_err(|refusal| exit.refusal(refusal))?;
        Ok(Admitted {
            principal: exit.principal.clone(),
            exit,
        })
    }
}

impl Progress {
    fn validate(&mut self, request: &[u8], target: Target<'_>) -> Result<(), Status> {
        let exit = &mut self.exit;
        let (input, state) = (exit.method.input(), exit.service.state());
        exit.object = target.label();
        limits::check(&input, request)?;
        super::pasted_tokens::check(&input, request)?;
        if exit.principal.narrowed_to().is_some() {
            exit.mentioned = redaction::mentioned_vms(&state, &input, request);
        }
        if exit.call.changes() && !exit.method.is_client_streaming() {
            exit.principal.set_content(request);
        }
        // An existing VM may have a value that is no longer accepted, so its handler checks only what changes.
        match target {
            Target::NewVm(_, Some(spec)) if exit.call == Call::VmImport => {
                vm::validation::check_import(spec)
            }
            Target::NewVm(_, Some(spec)) => vm::validation::check_input(spec),
            Target::ImportedVm(_, Some(spec)) => vm::validation::check_import(spec),
            Target::AppliedVm(name, Some(spec)) if scope::is_new(&state, name) => {
                vm::validation::check_input(spec)
            }
            _ => Ok(()),
        }
    }
}

/// A node that has just restarted, or lags, may not know a valid token yet, so a token is refused only on state that a
/// quorum has confirmed.
async fn identify(
    service: &AdminService,
    call: Call,
    head: &Request<()>,
) -> Result<Principal, Status> {
    let backend = &service.backend;
    backend.started().await;
    let prove = || {
        let key = AuthenticationKey(());
        Principal::prove(key, call, head, &service.state(), backend.wall_ms())
    };
    match prove() {
        Err(_) if head.metadata().contains_key("authorization") => {}
        proved => return proved,
    }
    let _permit = service.token_checks.acquire().await;
    let confirmed = backend.confirm().await;
    prove().map_err(|refusal| match confirmed {
        Err(BackendError::NoQuorum(_)) => status(
            Code::Unavailable,
            "E-NOQUORUM",
            "this node is not ready: it cannot verify the access token until it has caught up with the cluster; try again, or use another node: clusterctl --server HOST:PORT",
        ),
        _ => {
            backend.record(refused_token(service, call, head, &refusal));
            refusal
        }
    })
}

/// Describes a refused token. Only one with the right secret is named, because anyone can send another user's ID.
fn refused_token(
    service: &AdminService,
    call: Call,
    head: &Request<()>,
    refusal: &Status,
) -> Activity {
    let header = head.metadata().get("authorization");
    let header = header.and_then(|value| value.to_str().ok());
    let header = normalize_bearer(header.unwrap_or_default());
    let state = service.state();
    let expired = parse_bearer(&header).and_then(|(id, secret)| {
        let known = state.trust.access_tokens.get(id)?;
        let is_proved = state.bearer(id, &Sha256(secret.hash()), 0).is_ok();
        is_proved.then(|| (known.user.to_string(), id.to_owned()))
    });
    let (actor, token) = expired.unwrap_or_else(|| ("nobody".to_owned(), String::new()));
    let caller = head.extensions().get::<Caller>();
    Activity {
        actor,
        token,
        from: caller.map(|it| it.from.clone()).unwrap_or_default(),
        method: call.to_string(),
        object: String::new(),
        target: None,
        reason: String::new(),
        refused: refusal.message().to_owned(),
    }
}

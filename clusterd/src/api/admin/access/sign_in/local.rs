//! Verifies a local user's password and second factor, and changes them on request.

use cluster_model::replicated::state::sign_in::{Realm, Totp, UserRecord};
use proto::admin::{PasswordProof, SignInReply};
use tonic::{Code, Status};

use super::{Step, Verified, password, totp, wrong_password};
use crate::api::admin::access::tokens::no_randomness;
use crate::api::admin::error::{invalid, status};
use crate::member::NodeHandle;
use crate::resources::certificates::SealingKey;

pub(super) async fn verify(
    name: &str,
    known: &UserRecord,
    proof: &PasswordProof,
    node: &NodeHandle,
) -> Result<Step, Status> {
    let mut user = known.user.clone();
    let key = password::verify(&user.password, &proof.password).await?;
    let mut key = key.filter(|_| !user.disabled).ok_or_else(wrong_password)?;
    let changes_password = !proof.new_password.is_empty();
    if changes_password {
        password::check(name, &proof.new_password)?;
    }
    let needs_setup = proof.set_up_totp || (user.require_totp && user.totp.is_none());
    if needs_setup && proof.totp_secret.is_empty() {
        return setup(name, node);
    }
    let now_ms = node.clock().wall_ms();
    let mut secret = None;
    if let Some(factor) = &mut user.totp {
        if proof.code.trim().is_empty() {
            return Ok(more(SignInReply {
                step: "code".into(),
                ..SignInReply::default()
            }));
        }
        let opened = open(&key, name, factor)?;
        use_code(factor, &opened, &proof.code, now_ms)?;
        secret = changes_password.then_some(opened);
    }
    let mut recovery_codes = Vec::new();
    if !proof.totp_secret.is_empty() {
        let new = totp::parse_secret(&proof.totp_secret)
            .ok_or_else(|| invalid("totp_secret: send the value of the previous reply"))?;
        // The client knows this secret, so a wrong code is no guess.
        let last_step = totp::step_of(&new, &proof.totp_code, 0, now_ms).ok_or_else(|| {
            invalid("the code does not match the new secret; check the device's clock, and enter its current code")
        })?;
        recovery_codes = totp::new_recovery_codes().map_err(no_randomness)?;
        user.totp = Some(Totp {
            sealed_secret: String::new(),
            last_step,
            recovery_codes: recovery_codes.iter().map(|it| totp::hash(it)).collect(),
        });
        secret = Some(new);
    }
    if changes_password {
        (user.password, key) = password::hash(&proof.new_password).await?;
    }
    if let (Some(factor), Some(secret)) = (&mut user.totp, secret) {
        factor.sealed_secret = hex::encode(key.seal(name, &secret).map_err(no_randomness)?);
    }
    let mut verified = Verified::new(Realm::Local, name, name, user.grant.clone());
    verified.local_user = Some((known.revision, user));
    verified.recovery_codes = recovery_codes;
    Ok(Step::Done(Box::new(verified)))
}

fn setup(name: &str, node: &NodeHandle) -> Result<Step, Status> {
    let (state, secret) = (node.state(), totp::new_secret().map_err(no_randomness)?);
    let cluster = state.cluster.as_ref().map_or("", |it| it.name.as_str());
    Ok(more(SignInReply {
        step: "totp".into(),
        totp_uri: totp::uri(cluster, name, &secret),
        totp_secret: secret,
        ..SignInReply::default()
    }))
}

fn more(reply: SignInReply) -> Step {
    Step::More(Box::new(reply))
}

fn open(key: &SealingKey, name: &str, factor: &Totp) -> Result<Vec<u8>, Status> {
    let sealed = hex::decode(&factor.sealed_secret).unwrap_or_default();
    key.open(name, &sealed).map_err(|_| {
        let message = format!(
            "the stored second factor is damaged; an admin can remove it: clusterctl user set {name} --reset-totp"
        );
        status(Code::DataLoss, "E-DAMAGED", message)
    })
}

/// Accepts a one-time code or a recovery code, and marks it as used.
fn use_code(factor: &mut Totp, secret: &[u8], code: &str, now_ms: u64) -> Result<(), Status> {
    let given = totp::hash(code);
    if let Some(step) = totp::step_of(secret, code, factor.last_step, now_ms) {
        factor.last_step = step;
    } else if let Some(at) = factor
        .recovery_codes
        .iter()
        .position(|it| it.matches(&given))
    {
        factor.recovery_codes.remove(at);
    } else {
        let message = "the code is wrong or was already used; wait for the next one, or enter a recovery code";
        return Err(status(Code::Unauthenticated, "E-SIGNIN", message));
    }
    Ok(())
}

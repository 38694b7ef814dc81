//! The error for a failed KVM call.

/// KVM refused something, and what.
#[derive(Clone, Debug, thiserror::Error)]
#[error("KVM refused {what}: {source}")]
pub struct KvmError {
    /// What was asked.
    pub what: &'static str,
    /// Its answer.
    pub source: kvm_ioctls::Error,
}

/// Names what KVM was asked, for its error.
pub(crate) fn kvm_error(what: &'static str) -> impl Fn(kvm_ioctls::Error) -> KvmError {
    move |source| KvmError { what, source }
}

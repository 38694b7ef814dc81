//! The error for a failed KVM call.

/// A failed KVM call.
#[derive(Clone, Debug, thiserror::Error)]
#[error("KVM refused {what}: {source}")]
pub struct KvmError {
    /// The subject of the call.
    pub what: &'static str,
    pub source: kvm_ioctls::Error,
}

/// Returns a function that adds the call's subject to an error.
pub(crate) fn kvm_error(what: &'static str) -> impl Fn(kvm_ioctls::Error) -> KvmError {
    move |source| KvmError { what, source }
}

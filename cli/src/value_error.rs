//! The errors of the parsers for option values. clap prints them after the option's name.

use user_text::quantity::{FieldError, QuantityError};

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ValueError {
    #[error(transparent)]
    Quantity(#[from] QuantityError),
    #[error(transparent)]
    Field(#[from] FieldError),
    #[error(transparent)]
    SanName(#[from] cluster_model::replicated::state::InvalidSanName),
    /// The value does not have the described form.
    #[error("expected {0}")]
    Expected(&'static str),
    #[error("expected a device's number and a value, such as {example}")]
    DeviceValue { example: &'static str },
    /// A property of a device, and its allowed values.
    #[error("the {0} must be {1}")]
    Property(&'static str, &'static str),
    #[error(
        "unknown option `{0}`; expected mac, vlan, mtu, link, model, trunks, rate, trusted, guards, addresses, rules or network"
    )]
    UnknownNicOption(String),
    #[error("`{0}` is too large")]
    TooLarge(String),
    #[error("`{0}` is too long")]
    TooLong(String),
    #[error("`{0}` is zero; use a duration such as 30m, 1h or 7d")]
    ZeroDuration(String),
    #[error("`{0}` is out of range; use 1s to 1d")]
    TimeoutRange(String),
    #[error("the interval is at most 366d")]
    IntervalTooLong,
}

//! The `fields` parameter, which selects parts of a response.

use std::collections::BTreeMap;

use prost_reflect::MessageDescriptor;

use crate::error::{ApiError, quoted};
use crate::rest::contract::{self, Source};

/// Selected members, each with its own selection. An empty mask selects everything.
#[derive(Debug, Default)]
pub struct Mask(BTreeMap<&'static str, Mask>);

impl Mask {
    /// Parses comma-separated dotted paths into `message`.
    pub fn parse(text: &str, message: &MessageDescriptor) -> Result<Mask, ApiError> {
        let mut paths: Vec<&str> = text.split(',').map(str::trim).collect();
        paths.retain(|path| !path.is_empty());
        // Longest first, so that `spec` replaces `spec.tags`.
        paths.sort_by_key(|path| std::cmp::Reverse(path.len()));
        let mut mask = Mask::default();
        for path in paths {
            mask.add(path, message.clone()).ok_or_else(|| {
                ApiError::invalid(format!(
                    "fields: the response has no field {}",
                    quoted(path)
                ))
            })?;
        }
        Ok(mask)
    }

    fn add(&mut self, path: &str, message: MessageDescriptor) -> Option<()> {
        let (mut mask, mut message) = (self, Some(message));
        for name in path.split('.') {
            let members = contract::members(&message?);
            let member = members.iter().find(|member| member.name == name)?;
            mask = mask.0.entry(&member.name).or_default();
            message = match &member.source {
                Source::Field(field) => contract::message_of(field),
                Source::Oneof(_) => None,
            };
        }
        mask.0.clear();
        Some(())
    }

    /// The selection within a member, or `None` if the member is not selected.
    pub(super) fn of(&self, name: &str) -> Option<&Mask> {
        if self.0.is_empty() {
            Some(self)
        } else {
            self.0.get(name)
        }
    }
}

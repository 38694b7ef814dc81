//! Removes the names and numbers of other VMs from what a caller with tags receives.
//!
//! Messages about a caller's VM can name any other: the owner of a MAC address, the partner in a rule, the cause of a
//! preemption. They are worded in many places, and some are stored, so they are filtered here and not at their sources.
//!
//! The filter knows only the current names. A stored message can still name a VM that has since been deleted or renamed,
//! and an ordinary word is replaced if another team's VM has that name. Alerts and events carry their objects, so
//! [`super::Recipient`] selects and words them instead.

use std::collections::BTreeSet;

use cluster_model::{CallerIdentity, ClusterState, Name};
use prost::{DecodeError, Message};
use prost_reflect::{DynamicMessage, MessageDescriptor, ReflectMessage, Value};

use super::schema;

/// Replaces the name of a VM. It is ASCII, as warnings must be.
const PLACEHOLDER: &str = "[another VM]";
/// Replaces a number of VMs.
const SOME: &str = "some";

/// Fields whose values are names of VMs. A list loses the elements that name a hidden VM in one of them.
const VM_FIELDS: [&str; 7] = [
    "vm",
    "vms",
    "subject",
    "serves",
    "waiting",
    "stranded",
    "returning",
];

/// Messages that hold the caller's own data, which must arrive unchanged because clients write it back, and those
/// that are already worded for the caller.
const VERBATIM_MESSAGES: [&str; 10] = [
    "Alert",
    "EventView",
    "SnapshotView",
    "BackupFilesSession",
    "BackupFilesListReply",
    "BackupFileChunk",
    "CloudInit",
    "VmDiskView",
    "VmSpec",
    "VmBackupView",
];
/// Fields that can contain spaces without being sentences.
const VERBATIM_FIELDS: [&str; 4] = ["path", "url", "cpu_model", "certificate_pem"];

/// A number before one of these words counts VMs.
const COUNTED: [&str; 5] = ["VM", "VMs", "move", "moves", "more"];
/// These words can stand between the number and the noun.
const QUALIFIERS: [&str; 4] = ["running", "stopped", "held", "other"];

/// The digits of the time in a backup's name.
const BACKUP_TIME_DIGITS_MIN: usize = 14;

pub(super) struct Redactor<'a> {
    state: &'a ClusterState,
    who: &'a CallerIdentity,
    /// Names from the request stay in sentences. Replacing them would tell the caller that they belong to a VM.
    mentioned: &'a BTreeSet<String>,
}

/// Returns the names of VMs that occur in an encoded request.
pub(super) fn mentioned_vms(
    state: &ClusterState,
    message: &MessageDescriptor,
    request: &[u8],
) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    schema::visit_texts(message, request, &mut |text| {
        let words = text.split(|it| !is_in_word(it));
        let candidates = words.flat_map(|word| prefixes(word).chain([word]));
        let is_vm = |word: &&str| Name::new(*word).is_ok_and(|it| state.vm_named(&it).is_some());
        names.extend(candidates.filter(is_vm).map(str::to_owned));
    });
    names
}

impl<'a> Redactor<'a> {
    pub(super) fn new(
        state: &'a ClusterState,
        who: &'a CallerIdentity,
        mentioned: &'a BTreeSet<String>,
    ) -> Redactor<'a> {
        Redactor {
            state,
            who,
            mentioned,
        }
    }

    /// Filters an encoded reply. Returns `None` if it needs no change.
    pub(super) fn reply(
        &self,
        descriptor: MessageDescriptor,
        reply: &[u8],
    ) -> Result<Option<Vec<u8>>, DecodeError> {
        let mut reply = DynamicMessage::decode(descriptor, reply)?;
        Ok(self.message(&mut reply).then(|| reply.encode_to_vec()))
    }

    /// Filters a sentence.
    pub(super) fn text(&self, text: &str) -> String {
        replace_words(text, |word, after| {
            let name = self.reveals_vm(word, after).then_some(PLACEHOLDER);
            name.or_else(|| counts_vms(word, after).then_some(SOME))
        })
    }

    pub(super) fn without_names(&self, text: &str) -> String {
        replace_words(text, |word, after| {
            self.reveals_vm(word, after).then_some(PLACEHOLDER)
        })
    }

    /// Returns whether it changed the message.
    fn message(&self, message: &mut DynamicMessage) -> bool {
        if VERBATIM_MESSAGES.contains(&message.descriptor().name()) {
            return false;
        }
        let mut is_changed = false;
        for (field, value) in message.fields_mut() {
            is_changed |= self.value(field.name(), value);
        }
        is_changed
    }

    fn value(&self, field: &str, value: &mut Value) -> bool {
        match value {
            Value::Message(message) => self.message(message),
            Value::List(elements) => {
                let count = elements.len();
                elements.retain(|element| !self.is_about_hidden_vm(field, element));
                let is_shorter = elements.len() < count;
                let changes = elements.iter_mut().map(|it| self.value(field, it));
                changes.fold(is_shorter, |any, is_changed| any | is_changed)
            }
            Value::String(name) if VM_FIELDS.contains(&field) && self.is_hidden_object(name) => {
                PLACEHOLDER.clone_into(name);
                true
            }
            // A single word is a state, or the name of another kind of object, even if a VM has the same name.
            Value::String(text) if text.contains(' ') && !VERBATIM_FIELDS.contains(&field) => {
                self.rewrite(text)
            }
            _ => false,
        }
    }

    fn rewrite(&self, text: &mut String) -> bool {
        let filtered = self.text(text);
        let is_changed = filtered != *text;
        *text = filtered;
        is_changed
    }

    fn is_about_hidden_vm(&self, field: &str, value: &Value) -> bool {
        match value {
            Value::String(name) => VM_FIELDS.contains(&field) && self.is_hidden_object(name),
            Value::Message(message) => {
                let descriptor = message.descriptor();
                !VERBATIM_MESSAGES.contains(&descriptor.name())
                    && message.fields().any(|(field, value)| match value {
                        Value::String(_) => self.is_about_hidden_vm(field.name(), value),
                        _ => false,
                    })
            }
            _ => false,
        }
    }

    fn is_hidden_object(&self, object: &str) -> bool {
        self.is_hidden(object.strip_prefix("vm/").unwrap_or(object)) == Some(true)
    }

    /// Returns `None` if no VM has this name.
    fn is_hidden(&self, name: &str) -> Option<bool> {
        let vm = self.state.vm_named(&Name::new(name).ok()?)?;
        Some(!self.who.sees(vm))
    }

    /// Whether a word is the name of a hidden VM, or of one of its files or backups. The longest name of a VM decides.
    fn reveals_vm(&self, word: &str, after: &str) -> bool {
        let extension = after.strip_prefix('.');
        let is_file = extension.is_some_and(|it| it.starts_with(is_in_word));
        let is_backup = word.rsplit_once('-').is_some_and(|(_, time)| {
            time.len() >= BACKUP_TIME_DIGITS_MIN && time.bytes().all(|it| it.is_ascii_digit())
        });
        let shorter = prefixes(word).rev().filter(|_| is_file || is_backup);
        let mut names = [word].into_iter().chain(shorter);
        let found = names.find_map(|name| Some((name, self.is_hidden(name)?)));
        found.is_some_and(|(name, is_hidden)| is_hidden && !self.is_known(name))
    }

    /// Whether the caller knows this name anyway.
    fn is_known(&self, name: &str) -> bool {
        let state = self.state;
        self.mentioned.contains(name)
            || Name::new(name).is_ok_and(|name| {
                state.node_named(&name).is_some()
                    || state.volume_named(&name).is_some()
                    || state.networks.contains_key(&name)
                    || state.images.contains_key(&name)
                    || (self.who.narrowed_to()).is_some_and(|tags| tags.contains(&name))
            })
    }
}

pub(super) fn without_counts(text: &str) -> String {
    replace_words(text, |word, after| counts_vms(word, after).then_some(SOME))
}

/// `replacement` receives each word and the text after it.
fn replace_words(text: &str, replacement: impl Fn(&str, &str) -> Option<&'static str>) -> String {
    let (mut filtered, mut rest) = (String::with_capacity(text.len()), text);
    while let Some(start) = rest.find(is_in_word) {
        let (before, from_word) = rest.split_at(start);
        let end = from_word.find(|it| !is_in_word(it));
        let (word, after) = from_word.split_at(end.unwrap_or(from_word.len()));
        filtered.push_str(before);
        filtered.push_str(replacement(word, after).unwrap_or(word));
        rest = after;
    }
    filtered + rest
}

fn is_in_word(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '-'
}

/// Lists the parts of a word before each hyphen, up to the length of a name.
fn prefixes(word: &str) -> impl DoubleEndedIterator<Item = &str> {
    let start = &word[..word.len().min(cluster_model::ids::NAME_BYTES_MAX + 1)];
    start.match_indices('-').map(move |(at, _)| &word[..at])
}

fn counts_vms(word: &str, after: &str) -> bool {
    if word == "0" || !word.bytes().all(|it| it.is_ascii_digit()) {
        return false;
    }
    let next = after.strip_prefix(' ').unwrap_or_default();
    let noun = (next.split(|it| !is_in_word(it))).find(|it| !QUALIFIERS.contains(it));
    noun.is_some_and(|noun| COUNTED.contains(&noun))
}

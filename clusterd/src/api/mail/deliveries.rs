//! Tracks delivery for each recipient, because a server can accept a mail for some and defer or refuse it for others.

use std::collections::BTreeMap;
use std::time::Instant;

use super::outbox::Outbox;
use crate::api::webhook::tracker::{Notification, Role};
use crate::clients::smtp::{Letter, Refusals, SendError};

/// Fewer failed attempts, as during a restart of the server, are no fault.
const FAILURES_TOLERATED: u32 = 3;

/// The recipients, by address.
#[derive(Default)]
pub(super) struct Deliveries(BTreeMap<String, Recipient>);

struct Recipient {
    outbox: Outbox,
    fault: Option<String>,
}

/// One mail for all recipients who wait for the same notifications.
pub(super) struct Delivery {
    pub(super) letter: Letter,
    pub(super) recipients: Vec<String>,
    /// The number of the mail's last notification in each recipient's outbox.
    numbers: Vec<u64>,
}

impl Deliveries {
    /// Replaces the recipients. A new one may be the correction of a wrong address, so it inherits the longest backlog.
    pub(super) fn set_recipients(&mut self, addresses: &[String]) {
        for address in addresses {
            if self.0.contains_key(address) {
                continue;
            }
            let longest = self.0.values().max_by_key(|it| it.outbox.backlog());
            let outbox = longest.map(|it| it.outbox.clone()).unwrap_or_default();
            self.0.insert(
                address.clone(),
                Recipient {
                    outbox,
                    fault: None,
                },
            );
        }
        self.0.retain(|address, _| addresses.contains(address));
    }

    pub(super) fn add(&mut self, role: Role, notifications: &[Notification], now: Instant) {
        for recipient in self.0.values_mut() {
            recipient.outbox.add(role, notifications.to_vec(), now);
            if recipient.outbox.is_empty() {
                recipient.fault = None;
            }
        }
    }

    pub(super) fn retry_now(&mut self) {
        for recipient in self.0.values_mut() {
            recipient.outbox.retry_now();
        }
    }

    /// Returns a mail to send now.
    pub(super) fn due(&self, node: &str, now: Instant) -> Option<Delivery> {
        let mut due = (self.0.iter())
            .filter_map(|(address, it)| Some((address.clone(), it.outbox.due(node, now)?)));
        let (address, (number, letter)) = due.next()?;
        let (mut recipients, mut numbers) = (vec![address], vec![number]);
        for (address, (number, own)) in due {
            if own == letter {
                recipients.push(address);
                numbers.push(number);
            }
        }
        Some(Delivery {
            letter,
            recipients,
            numbers,
        })
    }

    /// Records the result of an attempt.
    pub(super) fn finish(
        &mut self,
        delivery: &Delivery,
        sent: &Result<Refusals, SendError>,
        now: Instant,
    ) {
        for (address, number) in delivery.recipients.iter().zip(&delivery.numbers) {
            let Some(recipient) = self.0.get_mut(address) else {
                continue;
            };
            let error = match sent {
                Ok(refusals) => refusals.get(address),
                Err(error) => Some(error),
            };
            if let Some(error) = error {
                let failures = recipient.outbox.failed(now);
                if error.is_permanent() || failures > FAILURES_TOLERATED {
                    recipient.fault = Some(error.to_string());
                }
            } else {
                recipient.outbox.delivered(*number, now);
                recipient.fault = None;
            }
        }
    }

    /// The reason why some recipient gets no mail.
    pub(super) fn fault(&self) -> Option<String> {
        self.0.values().find_map(|it| it.fault.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// Sends an alert that the server accepts for Ann but not for Bob, and returns a time at which a retry is due.
    fn refused_for_bob(is_permanent: bool) -> (Deliveries, Instant) {
        let (mut deliveries, start) = (Deliveries::default(), Instant::now());
        deliveries.set_recipients(&["ann".into(), "bob".into()]);
        let alert = Notification {
            kind: "node-lost",
            is_firing: true,
            count: 1,
            messages: Vec::new(),
            started_at_ms: 1_000,
            at_ms: 2_000,
        };
        deliveries.add(Role::Leader(1), &[alert], start);
        let first = deliveries.due("n1", start + MINUTE).unwrap();
        assert_eq!(first.recipients, ["ann", "bob"]);
        let error = SendError::Server {
            server: "mail".into(),
            cause: "not bob".into(),
            is_permanent,
        };
        let refusals = Refusals::from([("bob".to_owned(), error)]);
        deliveries.finish(&first, &Ok(refusals), start + MINUTE);
        (deliveries, start + 2 * MINUTE)
    }

    #[test]
    fn only_a_deferred_recipient_gets_the_mail_again() {
        let (mut deliveries, now) = refused_for_bob(false);
        assert_eq!(deliveries.fault(), None);
        let retry = deliveries.due("n1", now).unwrap();
        assert_eq!(retry.recipients, ["bob"]);
        deliveries.finish(&retry, &Ok(Refusals::new()), now);
        assert!(deliveries.due("n1", now + MINUTE).is_none());
    }

    #[test]
    fn a_refused_address_is_a_fault_until_it_is_corrected() {
        let (mut deliveries, now) = refused_for_bob(true);
        assert_eq!(deliveries.fault().unwrap(), "mail: not bob");
        deliveries.set_recipients(&["ann".into(), "rob".into()]);
        assert_eq!(deliveries.fault(), None);
        assert_eq!(deliveries.due("n1", now).unwrap().recipients, ["rob"]);
    }
}

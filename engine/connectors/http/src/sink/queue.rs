//! Gathers messages and sends them together: concurrently, but those of one lane in order.

use std::collections::HashMap;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use tiderace_base::error::Result;
use tiderace_connect::connect::refusals::Refused;

use super::message::Message;
use super::sender::Sender;
use crate::client::block_on_with;

/// A queue is full when it reaches one of these limits.
const MESSAGES_MAX: usize = 4096;
const BYTES_MAX: usize = 16 << 20;

#[derive(Default)]
pub(super) struct Queue {
    messages: Vec<Message>,
    bytes: usize,
}

impl Queue {
    pub(super) fn push(&mut self, message: Message) {
        self.bytes += message.body.len() + message.values.values().map(String::len).sum::<usize>();
        self.messages.push(message);
    }

    pub(super) fn is_full(&self) -> bool {
        self.messages.len() >= MESSAGES_MAX || self.bytes >= BYTES_MAX
    }

    pub(super) fn take(&mut self) -> Vec<Message> {
        std::mem::take(self).messages
    }

    /// Returns when each message has an outcome. `meanwhile` is called from time to time until then.
    pub(super) fn send(&mut self, sender: &Arc<Sender>, meanwhile: impl FnMut() -> Result<()>) -> Result<Refused> {
        let settings = &sender.settings;
        let none = Refused::new(settings.refusals.policy);
        if self.messages.is_empty() {
            return Ok(none);
        }

        let mut lanes = Vec::<Vec<Message>>::new();
        let mut positions = HashMap::new();
        for message in self.take() {
            let at = message.lane.map_or(lanes.len(), |lane| *positions.entry(lane).or_insert(lanes.len()));
            match lanes.get_mut(at) {
                Some(lane) => lane.push(message),
                None => lanes.push(vec![message]),
            }
        }

        let own = sender.clone();
        let sends = stream::iter(lanes).map(move |lane| own.clone().send_lane(lane)).buffer_unordered(settings.concurrency);
        let all = sends.try_fold(none, |mut all, refused| std::future::ready(all.append(refused).map(|()| all)));
        let refused = block_on_with(&sender.run, all, meanwhile)??;

        settings.progress.note_available();
        settings.refusals.note(&refused);
        Ok(refused)
    }
}

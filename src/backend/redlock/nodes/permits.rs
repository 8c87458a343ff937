//! Reads all locks of a semaphore in one round trip.

use std::sync::Arc;

use futures_util::stream::{FuturesUnordered, StreamExt};
use redis::Value;

use super::cluster::Cluster;
use crate::proto::semaphore::{Sighting, Size, Survey, permit_name, queue_name};
use crate::proto::waitlist::scripts::TURN_PREFIX;

impl Cluster {
    pub(crate) async fn survey_permits(&self, semaphore: &str, size: Size) -> Survey {
        let prefixed = self.namespace().lock(format!("{}{semaphore}", self.settings.prefix));
        let queue = queue_name(&prefixed);
        let turn = self.namespace().own(&format!("{TURN_PREFIX}{queue}"));
        let mut commands = Vec::new();
        for key in (0..size.get()).map(|index| permit_name(&prefixed, index)).chain([queue, turn]) {
            redis::cmd("GET").arg(key).write_packed_command(&mut commands);
        }
        let (commands, count) = (Arc::<[u8]>::from(commands), size.get() as usize + 2);
        let mut answers = FuturesUnordered::new();
        for node in self.nodes.iter() {
            let (asked, commands) = (Arc::clone(node), Arc::clone(&commands));
            answers.push(self.within(node, async move {
                let read = |connection: crate::backend::redlock::transport::Connection, _| async move {
                    connection.ask_all(&commands, count).await
                };
                asked.link.with_connection(read).await.ok()
            }));
        }
        let mut survey = Survey::new(size, self.settings.quorum);
        while !survey.is_decided()
            && let Some(answer) = answers.next().await
        {
            let Ok(Some(values)) = answer else { continue };
            let mut sightings: Vec<_> = values.iter().map(sighting).collect();
            // Between two holders of the queue, only the turn shows that there are waiters.
            if let (Some(Sighting::Taken(_)), Some(queue @ Sighting::Free)) =
                (sightings.pop(), sightings.last_mut())
            {
                *queue = Sighting::Taken(None);
            }
            survey.note(sightings);
        }
        survey
    }
}

/// An error counts as free, so that an attempt meets it and reports it.
fn sighting(value: &Value) -> Sighting {
    match value {
        Value::BulkString(owner) => {
            let owner = std::str::from_utf8(owner).ok().and_then(|owner| owner.parse().ok());
            Sighting::Taken(owner.and_then(Size::recorded))
        }
        _ => Sighting::Free,
    }
}

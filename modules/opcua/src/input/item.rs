//! What a listener knows of a monitored item, and when it takes one for dead. Pure.
//!
//! A download to a controller deletes nodes and creates them anew. Their items then stay in the subscription, and on many
//! servers report nothing more, not even an error. Only a read shows that.

use std::time::{Duration, Instant};

use opcua_types::StatusCode;

use crate::ua::{Sample, without_flags};

#[derive(Default)]
pub(super) struct Item {
    /// `None` while the server does not have it.
    pub id: Option<u32>,
    /// The digest of what it has reported last, and whether that was good.
    reported: Option<(u64, bool)>,
    /// Whether it has reported since the last look.
    pub is_active: bool,
    /// Since when reads have disagreed with it.
    doubted_at: Option<Instant>,
}

impl Item {
    pub fn created(id: u32) -> Self {
        Self { id: Some(id), ..Self::default() }
    }

    pub fn report(&mut self, sample: &Sample) {
        self.reported = Some((sample.digest(), sample.status.is_good()));
        self.is_active = true;
        self.doubted_at = None;
    }

    /// Whether a read shows no change that the item should have reported. With a filter, it need not report each value.
    pub fn agrees_with(&self, read: &Sample, has_filter: bool) -> bool {
        match self.reported {
            Some((_, true)) if has_filter => read.status.is_good(),
            Some((digest, _)) => digest == read.digest(),
            None => false,
        }
    }

    /// Takes the result of a read, and returns whether the item is dead: it has not reported a change within `patience`,
    /// although the server has had nothing else to send at `drained_at`.
    pub fn is_dead(
        &mut self,
        read: &Sample,
        has_filter: bool,
        patience: Duration,
        drained_at: Instant,
    ) -> bool {
        // Any other status may be that of the read alone.
        let is_telling = read.status.is_good() || without_flags(read.status) == StatusCode::BadNodeIdUnknown;
        if !is_telling || self.agrees_with(read, has_filter) {
            self.doubted_at = None;
            return false;
        }
        drained_at > *self.doubted_at.get_or_insert_with(Instant::now) + patience
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ua::{Content, Scalar, Value};

    fn good(number: i64) -> Sample {
        Sample {
            value: Value { kind: None, content: Content::Scalar(Scalar::Signed(number)) },
            ..Sample::default()
        }
    }

    #[test]
    fn an_item_is_dead_if_it_keeps_a_change_to_itself() {
        let unknown = Sample::bad(StatusCode::BadNodeIdUnknown);
        let patience = Duration::from_mins(1);
        for (reported, read, has_filter, is_dead) in [
            (good(1), good(1), false, false),
            (good(1), good(2), false, true),
            (good(1), good(2), true, false),
            (good(1), unknown.clone(), true, true),
            (unknown.clone(), good(1), true, true),
            (unknown.clone(), unknown.clone(), false, false),
            (good(1), Sample::bad(StatusCode::BadNotReadable), false, false),
        ] {
            let mut item = Item::created(1);
            item.report(&reported);
            assert!(
                !item.is_dead(&read, has_filter, patience, Instant::now()),
                "its notification may be on its way"
            );
            assert_eq!(
                item.is_dead(&read, has_filter, patience, Instant::now() + 2 * patience),
                is_dead,
                "{read:?}"
            );
        }
    }
}

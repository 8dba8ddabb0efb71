//! Follows the numbers of a subscription's messages, and tells which ones were lost on their way. Pure.

use std::collections::VecDeque;

#[derive(Default)]
pub(super) struct Sequence {
    /// The number of the last message or keep-alive, and whether it was a message.
    last: Option<(u32, bool)>,
    /// Whether the server has repeated a keep-alive's number.
    follows_standard: bool,
    /// Whether a message is lost for good.
    pub has_gap: bool,
}

impl Sequence {
    /// Records the number of a message or a keep-alive. Returns those of the earlier messages that have not arrived, and are
    /// `available` on the server.
    ///
    /// By the standard, the next message repeats a keep-alive's number; a server that counts on instead has lost nothing either.
    pub fn record(&mut self, number: u32, is_message: bool, available: &[u32]) -> VecDeque<u32> {
        // The numbers begin with 1, also when they wrap. So 0 only shows a response.
        if number == 0 {
            return VecDeque::new();
        }
        let last = self.last.replace((number, is_message));
        let first = last.map_or(1, |(last, was_message)| last.saturating_add(was_message.into()));
        let mut missing =
            Vec::from_iter(available.iter().copied().filter(|other| (first..number).contains(other)));
        missing.sort_unstable();
        missing.dedup();
        self.follows_standard |= last == Some((number, false));
        if let Some((last, _)) = last {
            let owed = if self.follows_standard { first } else { last.saturating_add(1) };
            let skipped = number.saturating_sub(owed);
            self.has_gap |= missing.iter().filter(|other| **other >= owed).count() < skipped as usize;
        }
        missing.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_skipped_number_is_a_gap() {
        for (numbers, has_gap) in [
            (&[1, 2, 2, 2, 3][..], false),
            (&[u32::MAX, 1, 2], false),
            (&[0, 7, 0, 8], false),
            (&[1, 3, 4], true),
        ] {
            let mut sequence = Sequence::default();
            for number in numbers {
                assert!(sequence.record(*number, true, &[]).is_empty());
            }
            assert_eq!(sequence.has_gap, has_gap, "{numbers:?}");
        }
    }

    #[test]
    fn the_message_after_a_keep_alive_is_missed_if_the_server_repeats_numbers() {
        for (keep_alives, has_gap) in [(&[5, 5][..], true), (&[4, 5], false)] {
            let mut sequence = Sequence::default();
            keep_alives.iter().for_each(|number| _ = sequence.record(*number, false, &[]));
            sequence.record(6, true, &[]);
            assert_eq!(sequence.has_gap, has_gap, "{keep_alives:?}");
        }
    }

    #[test]
    fn what_the_server_still_has_is_fetched_once() {
        for (was_message, available, missing, has_gap) in [
            (true, &[5, 7, 6, 8][..], &[6, 7][..], false),
            (false, &[5, 6, 7, 8], &[5, 6, 7], false),
            (true, &[7, 8], &[7], true),
        ] {
            let mut sequence = Sequence::default();
            sequence.record(5, was_message, &[]);
            assert_eq!(sequence.record(8, true, available), missing);
            assert_eq!(sequence.has_gap, has_gap);
            assert!(sequence.record(9, true, available).is_empty());
        }
    }
}

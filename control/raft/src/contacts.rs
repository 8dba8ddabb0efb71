//! When each member was last heard.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::types::MemberId;

/// See the module's description.
#[derive(Default)]
pub(crate) struct Contacts(Mutex<BTreeMap<MemberId, Contact>>);

#[derive(Default)]
struct Contact {
    heard_at: Option<Instant>,
    /// When the first pre-vote since then was sent.
    asked_at: Option<Instant>,
}

impl Contacts {
    /// `member` has just been heard.
    pub(crate) fn record(&self, member: MemberId) {
        self.0.lock().insert(member, Contact { heard_at: Some(Instant::now()), asked_at: None });
    }

    /// `member` is being asked.
    pub(crate) fn record_request(&self, member: MemberId) {
        self.0.lock().entry(member).or_default().asked_at.get_or_insert_with(Instant::now);
    }

    /// For how long `member` has not shown itself; `None` where it never has.
    pub(crate) fn silence(&self, member: MemberId) -> Option<Duration> {
        Some(self.0.lock().get(&member)?.heard_at?.elapsed())
    }

    /// Whether `member` has owed a response for so long. Only a leader asks all the time, so for others silence means nothing.
    pub(crate) fn is_overdue(&self, member: MemberId, limit: Duration) -> bool {
        self.0
            .lock()
            .get(&member)
            .and_then(|contact| contact.asked_at)
            .is_some_and(|at| at.elapsed() >= limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn silence_is_counted_for_each_member_from_its_last_answer() {
        let heard = Contacts::default();
        heard.record(1);
        tokio::time::advance(Duration::from_millis(30)).await;
        heard.record(2);
        tokio::time::advance(Duration::from_millis(10)).await;
        assert_eq!(heard.silence(1), Some(Duration::from_millis(40)));
        assert_eq!(heard.silence(2), Some(Duration::from_millis(10)));
        assert_eq!(heard.silence(3), None);
        heard.record(1);
        assert_eq!(heard.silence(1), Some(Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_member_that_was_asked_is_overdue() {
        let (heard, second) = (Contacts::default(), Duration::from_secs(1));
        heard.record(1);
        heard.record_request(2);
        tokio::time::advance(second).await;
        heard.record_request(2);
        assert_eq!([1, 2].map(|member| heard.is_overdue(member, second)), [false, true]);
        heard.record(2);
        assert!(!heard.is_overdue(2, second));
    }
}

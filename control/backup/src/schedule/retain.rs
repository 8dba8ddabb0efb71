//! Which backups are deleted.

use std::num::NonZeroUsize;
use std::str::FromStr;

use super::{Schedule, Stored};
use crate::BackupError;

/// How many backups are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// So many, the newest.
    pub count: NonZeroUsize,
}

impl Default for Retention {
    /// Five.
    fn default() -> Self {
        Self { count: const { NonZeroUsize::new(5).unwrap() } }
    }
}

impl FromStr for Retention {
    type Err = BackupError;

    fn from_str(text: &str) -> Result<Self, BackupError> {
        let count = text.trim().parse().map_err(|_| {
            BackupError::setting(format!("invalid number of backups to keep \"{text}\": expected at least 1"))
        })?;
        Ok(Self { count })
    }
}

/// A backup that can go, and the newer one that has everything of it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Surplus<'a> {
    pub(super) backup: &'a Stored,
    pub(super) successor: &'a Stored,
}

/// Which of this cluster's backups can go if the newest `count` stay, oldest first. One that has a part which all newer ones lack
/// stays too, so the last sound one always does. One that was not sound, and was repeated for the same time of the schedule, does not count.
///
/// The newer one has the higher revision, or, at the same revision, the later time: revisions never go back, but clocks do.
pub(super) fn surplus<'a>(
    backups: &'a [Stored],
    count: NonZeroUsize,
    schedule: &Schedule,
) -> Vec<Surplus<'a>> {
    let mut own: Vec<&Stored> = backups.iter().filter(|backup| backup.is_own).collect();
    own.sort_by_key(|backup| {
        std::cmp::Reverse((backup.listed.revision, backup.listed.time, &backup.listed.name))
    });
    let mut kept: Vec<&Stored> = Vec::new();
    let mut surplus = Vec::new();
    for backup in own {
        let has_all = |newer: &&&Stored| !backup.has_parts || newer.lacks.is_subset(&backup.lacks);
        let is_repetition = |newer: &&&Stored| {
            let has_same_time = schedule.next(newer.listed.time) == schedule.next(backup.listed.time);
            // A clock that is not set shows the same times after each boot.
            !backup.is_sound() && has_same_time && sampan_clock::is_set(backup.listed.time)
        };
        let is_too_old = kept.len() >= count.get();
        match kept.iter().filter(has_all).find(|newer| is_too_old || is_repetition(newer)) {
            Some(successor) => surplus.push(Surplus { backup, successor }),
            None => kept.push(backup),
        }
    }
    surplus.reverse();
    surplus
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BackupName, Listed};
    use sampan_store::Revision;

    fn stored(time: &str, revision: u64, lacks: &str) -> Stored {
        let name = BackupName::new("n", time.parse().unwrap(), Revision(revision));
        let listed = Listed {
            name: name.to_string(),
            node: name.node,
            time: name.time,
            revision: name.revision,
            size: 1,
        };
        Stored { listed, is_own: true, has_parts: true, lacks: lacks.chars().map(String::from).collect() }
    }

    fn deleted(backups: &[Stored], count: usize) -> Vec<Stored> {
        surplus(backups, count.try_into().unwrap(), &"@daily".parse().unwrap())
            .iter()
            .map(|surplus| surplus.backup.clone())
            .collect()
    }

    #[test]
    fn the_newest_stay_and_so_does_the_last_with_each_part() {
        // What each backup lacks, the oldest first; how many stay; the positions of those that go.
        let table: [(&[&str], usize, &[usize]); 7] = [
            (&["", "", "", "", ""], 1, &[0, 1, 2, 3]),
            (&["", "", "", "", ""], 3, &[0, 1]),
            (&["", ""], 5, &[]),
            (&[], 1, &[]),
            (&["", "", "a", "a", "a"], 2, &[0, 2]),
            (&["", "b", "a"], 1, &[]),
            (&["ab", "a", ""], 1, &[0, 1]),
        ];
        for (lacks, count, expected) in table {
            let of_day =
                |(day, lacks): (u64, &&str)| stored(&format!("2026-11-{day:02}T00:00:00Z"), day, lacks);
            let all: Vec<Stored> = (1..).zip(lacks).map(of_day).collect();
            let expected: Vec<Stored> = expected.iter().map(|position| all[*position].clone()).collect();
            assert_eq!(deleted(&all, count), expected, "{lacks:?} {count}");
        }
    }

    #[test]
    fn a_clock_that_was_wrong_does_not_cost_the_newest_backup() {
        let wrong = stored("2099-01-01T00:00:00Z", 10, "");
        let before = stored("1970-01-01T00:00:00Z", 12, "");
        let same = stored("2026-11-21T00:00:00Z", 12, "");
        let all = [wrong.clone(), before.clone(), same];
        assert_eq!(deleted(&all, 1), [wrong.clone(), before]);
        assert_eq!(deleted(&all, 2), [wrong]);
    }

    #[test]
    fn a_repetition_replaces_an_incomplete_backup_unless_the_clock_is_not_set() {
        for (year, expected) in [(2099, 1), (1970, 0)] {
            let all = [1, 2].map(|hour| stored(&format!("{year}-01-01T0{hour}:00:00Z"), hour, "a"));
            assert_eq!(deleted(&all, 5), all[..expected], "{year}");
        }
    }

    #[test]
    fn numbers_of_backups_to_keep_are_at_least_one() {
        assert_eq!("7".parse::<Retention>().unwrap().count.get(), 7);
        assert_eq!(Retention::default().count.get(), 5);
        for text in ["0", "-1", "", "many", "1.5"] {
            let refusal = text.parse::<Retention>().unwrap_err().to_string();
            assert!(refusal.contains("at least 1"), "{refusal}");
        }
    }
}

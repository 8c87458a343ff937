//! A sorted set whose scores are whole numbers.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;

use bytes::Bytes;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct SortedSet {
    scores: BTreeMap<Bytes, u64>,
    order: BTreeSet<(u64, Bytes)>,
}

impl SortedSet {
    pub(crate) fn len(&self) -> usize {
        self.scores.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.scores.is_empty()
    }

    pub(crate) fn score(&self, member: &[u8]) -> Option<u64> {
        self.scores.get(member).copied()
    }

    /// Sets a member's score, or removes the member.
    pub(crate) fn set(&mut self, member: &[u8], score: Option<u64>) {
        let member = Bytes::copy_from_slice(member);
        if let Some(old) = self.scores.remove(&member) {
            self.order.remove(&(old, member.clone()));
        }
        if let Some(score) = score {
            self.scores.insert(member.clone(), score);
            self.order.insert((score, member));
        }
    }

    /// Iterates in the order of scores, then of members.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &(u64, Bytes)> {
        self.order.iter()
    }

    /// The member's position. It is computed from the end, because new waiters are there.
    pub(crate) fn rank(&self, member: &[u8]) -> Option<usize> {
        let (member, score) = self.scores.get_key_value(member)?;
        Some(self.len() - self.order.range((*score, member.clone())..).count())
    }

    /// Iterates in the order of members. As in Redis, this is meaningful only if all scores are equal.
    pub(crate) fn by_member<R: RangeBounds<Bytes>>(
        &self,
        range: R,
    ) -> impl Iterator<Item = &Bytes> + use<'_, R> {
        self.scores.range(range).map(|(member, _)| member)
    }
}

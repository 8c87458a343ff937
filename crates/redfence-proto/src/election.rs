//! Decides which server is the primary, from what the Sentinels or the members of a cluster report.
//!
//! The host asks all of [`Election::members`] at once and passes each answer to [`Election::hear`]. Once
//! [`Election::has_enough`], it waits only briefly for the others. [`Election::result`] is valid at any time.
//! [`replication`](crate::replication) says when a primary must be confirmed in this way.

/// Who is asked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Electorate {
    /// A primary under Sentinel does not know that it was replaced, so all Sentinels that answer must agree.
    Sentinels,
    /// A cluster redirects a client that is wrong, so the primary that most members name wins.
    Cluster,
}

/// Why they are asked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// One voter is enough: a confirmation follows under Sentinel, and a cluster redirects.
    Discovery,
    /// Waits for a majority of the voters.
    Confirmation,
}

/// What one member reports. `A` is an address, and `D` whatever else the host learns with it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum View<A, D> {
    /// This server is the primary.
    Primary(A, D),
    /// This Sentinel is replacing this primary.
    Replacing(A),
}

/// The primary.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Elected<A, D> {
    /// Its address.
    pub primary: A,
    /// From the last member that named it.
    pub detail: D,
    /// Whether a majority of all voters named it.
    pub by_majority: bool,
}

/// Why there is no primary.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Undecided<A> {
    /// No member has reported anything.
    Silence,
    /// Every server that was named is being replaced.
    Failover,
    /// Both are reported as the primary.
    Rivals(A, A),
}

/// One round of questions.
#[derive(Debug)]
pub struct Election<A, D> {
    electorate: Electorate,
    purpose: Purpose,
    /// The voters come first.
    members: Vec<A>,
    voters: usize,
    /// Each view, and whether it is a voter's.
    views: Vec<(bool, View<A, D>)>,
}

impl<A: Clone + PartialEq, D> Election<A, D> {
    /// The voters are the cluster's known `primaries`, or else the configured `seeds`. The others are asked too.
    pub fn new(
        electorate: Electorate,
        purpose: Purpose,
        seeds: &[A],
        primaries: &[A],
        replicas: &[A],
    ) -> Self {
        let mut members = if primaries.is_empty() { seeds } else { primaries }.to_vec();
        let voters = members.len();
        for member in replicas.iter().chain(seeds) {
            if !members.contains(member) {
                members.push(member.clone());
            }
        }
        Self { electorate, purpose, members, voters, views: Vec::new() }
    }

    /// Whom to ask.
    pub fn members(&self) -> &[A] {
        &self.members
    }

    /// Takes the answer of one member.
    pub fn hear(&mut self, member: &A, view: View<A, D>) {
        self.views.push((self.members[..self.voters].contains(member), view));
    }

    /// Whether enough voters have named a primary, not necessarily the same one.
    pub fn has_enough(&self) -> bool {
        let answers = self.named().filter(|(is_voter, ..)| *is_voter).count();
        match self.purpose {
            Purpose::Discovery => answers > 0,
            Purpose::Confirmation => answers * 2 > self.voters,
        }
    }

    /// The primary according to the answers so far.
    ///
    /// # Errors
    /// Why they do not determine one.
    pub fn result(&self) -> Result<Elected<&A, &D>, Undecided<&A>> {
        let is_replaced = |primary| {
            self.views.iter().any(|(_, view)| matches!(view, View::Replacing(old) if old == primary))
        };
        let named: Vec<_> = self.named().filter(|(_, primary, _)| !is_replaced(*primary)).collect();
        let mentions = |primary| named.iter().filter(|(_, other, _)| *other == primary).count();
        let Some(&(_, primary, detail)) = named.iter().max_by_key(|(_, primary, _)| mentions(*primary))
        else {
            return Err(if self.views.is_empty() { Undecided::Silence } else { Undecided::Failover });
        };
        let is_rival =
            |other| self.electorate == Electorate::Sentinels || mentions(other) == mentions(primary);
        if let Some(&(_, other, _)) = named.iter().find(|(_, other, _)| *other != primary && is_rival(*other))
        {
            return Err(Undecided::Rivals(primary, other));
        }
        let votes = named.iter().filter(|(is_voter, other, _)| *is_voter && *other == primary).count();
        Ok(Elected { primary, detail, by_majority: votes * 2 > self.voters })
    }

    fn named(&self) -> impl Iterator<Item = (bool, &A, &D)> {
        self.views.iter().filter_map(|(is_voter, view)| match view {
            View::Primary(primary, detail) => Some((*is_voter, primary, detail)),
            View::Replacing(_) => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Electorate::{Cluster, Sentinels};
    use super::*;

    /// Members 1 to 3 vote and 4 does not. The detail of a view is its member, and a negative address is a
    /// primary that is being replaced.
    fn after(electorate: Electorate, purpose: Purpose, views: &[(i8, i8)]) -> Election<i8, i8> {
        let mut election = Election::new(electorate, purpose, &[1], &[1, 2, 3], &[4]);
        for &(member, named) in views {
            let view = if named < 0 { View::Replacing(-named) } else { View::Primary(named, member) };
            election.hear(&member, view);
        }
        election
    }

    #[test]
    fn r19_sentinels_must_agree_and_report_no_failover() {
        let elected = |primary, detail, by_majority| Ok(Elected { primary, detail, by_majority });
        for (views, expected) in [
            (&[][..], Err(Undecided::Silence)),
            (&[(1, 7)], elected(&7, &1, false)),
            (&[(1, 7), (2, 7)], elected(&7, &2, true)),
            (&[(1, 7), (2, 7), (3, 8)], Err(Undecided::Rivals(&7, &8))),
            (&[(1, 7), (2, 7), (3, -7)], Err(Undecided::Failover)),
            (&[(1, 7), (2, -7), (3, 8)], elected(&8, &3, false)),
        ] {
            assert_eq!(after(Sentinels, Purpose::Confirmation, views).result(), expected, "{views:?}");
        }
    }

    #[test]
    fn r19_most_members_of_a_cluster_decide_but_only_primaries_make_a_majority() {
        let elected = |primary, detail, by_majority| Ok(Elected { primary, detail, by_majority });
        for (views, expected) in [
            (&[(1, 7), (2, 7), (3, 8)][..], elected(&7, &2, true)),
            (&[(1, 7), (4, 7), (3, 8)], elected(&7, &4, false)),
            (&[(1, 7), (2, 8)], Err(Undecided::Rivals(&8, &7))),
        ] {
            assert_eq!(after(Cluster, Purpose::Confirmation, views).result(), expected, "{views:?}");
        }
    }

    #[test]
    fn a_discovery_waits_for_one_voter_and_a_confirmation_for_a_majority() {
        for (views, expected) in [
            (&[(4, 7), (1, -7)][..], [false, false]),
            (&[(4, 7), (1, 7)], [true, false]),
            (&[(1, 7), (2, 8)], [true, true]),
        ] {
            let has_enough = |purpose| after(Cluster, purpose, views).has_enough();
            assert_eq!([Purpose::Discovery, Purpose::Confirmation].map(has_enough), expected, "{views:?}");
        }
    }

    #[test]
    fn the_seeds_vote_until_primaries_are_known_and_half_is_no_majority() {
        let new = |primaries| Election::new(Cluster, Purpose::Confirmation, &[1, 2], primaries, &[4, 3]);
        for (primaries, members, is_majority) in
            [(&[][..], [1, 2, 4, 3], true), (&[3, 2], [3, 2, 4, 1], false)]
        {
            let mut election = new(primaries);
            assert_eq!(election.members(), members);
            election.hear(&1, View::Primary(7, ()));
            election.hear(&2, View::Primary(7, ()));
            assert_eq!(
                (election.has_enough(), election.result().unwrap().by_majority),
                (is_majority, is_majority)
            );
        }
    }
}

//! Decides which server is the primary, from what the Sentinels or the members of a cluster report.
//!
//! The host asks all of [`Election::members`] at once and passes each reply to [`Election::hear`]. Once
//! [`Election::has_enough`], it waits only briefly for the others. [`Election::result`] is valid at any time.
//! [`replication`](crate::connection::replication) says when a primary must be confirmed in this way.
//!
//! One server can have several addresses, so servers are compared as [`Server`] describes.

/// The kind of servers that report the primary.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Electorate {
    /// A primary under Sentinel does not know that it was replaced, so all Sentinels that answer must agree.
    Sentinels,
    /// A cluster redirects a client that is wrong, so the primary that most members name wins.
    Cluster,
}

/// Why the client needs to know the primary.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// To find a server to connect to. One voter's reply is enough, because a wrong result is corrected: by a
    /// later confirmation under Sentinel, and by a redirection in a cluster.
    Discovery,
    /// To verify that a server is still the primary. This waits for a majority of the voters.
    Confirmation,
}

/// A server, as one member describes it. `A` is an address.
///
/// Two descriptions are of the same server if they have the same ID, or if they have the same address, or if
/// other descriptions link them in these ways. The address counts because a Sentinel learns an ID late: it
/// has none just after a failover, and an outdated one just after a restart. In a cluster, IDs are always
/// current, so different IDs mean different servers, even at one address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Server<A> {
    /// The server's address.
    pub address: A,
    /// Its run ID or cluster node ID. Empty if unknown.
    pub id: String,
}

impl<A: PartialEq> Server<A> {
    /// A server whose ID is unknown.
    pub const fn at(address: A) -> Self {
        Self { address, id: String::new() }
    }

    /// Whether two descriptions share an address or an ID. [`Election::are_one`] decides whether they
    /// describe the same server.
    pub fn is(&self, other: &Self) -> bool {
        self.address == other.address || (!self.id.is_empty() && self.id == other.id)
    }
}

/// What one member reports. `A` is an address, and `D` whatever else the host learns with it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum View<A, D> {
    /// This server is the primary.
    Primary(Server<A>, D),
    /// This Sentinel is replacing this primary.
    Replacing(Server<A>),
}

/// The primary.
#[derive(PartialEq, Eq, Debug)]
pub struct Elected<'a, A, D> {
    /// The primary's most frequently reported address and ID.
    pub primary: &'a Server<A>,
    /// The detail from the last member that reported that address and ID.
    pub detail: &'a D,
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

/// One round of requests for the current primary.
#[derive(Debug)]
pub struct Election<A, D> {
    electorate: Electorate,
    purpose: Purpose,
    /// The addresses to query, with the voters first.
    members: Vec<A>,
    /// The number of voters' addresses.
    voter_addresses: usize,
    /// The voters that have answered, each once.
    replied: Vec<Server<A>>,
    /// The number of voters: `voter_addresses`, less those addresses that reached an already counted voter.
    voters: usize,
    /// Each view, and whether it is a vote.
    views: Vec<(bool, View<A, D>)>,
}

/// One member's report that a server is the primary.
struct Report<'a, A, D> {
    is_vote: bool,
    primary: &'a Server<A>,
    detail: &'a D,
}

impl<A: Clone + PartialEq, D> Election<A, D> {
    /// Begins a round. The voters are the cluster's known `primaries`, or the configured `seeds` if none is
    /// known. The `replicas` and any other seeds are queried too, but do not vote.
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
        Self {
            electorate,
            purpose,
            members,
            voter_addresses: voters,
            replied: Vec::new(),
            voters,
            views: Vec::new(),
        }
    }

    /// The addresses to query.
    pub fn members(&self) -> &[A] {
        &self.members
    }

    /// Takes the reply of one member. A voter that answers at two addresses has one vote.
    pub fn hear(&mut self, member: Server<A>, view: View<A, D>) {
        let is_voter = self.members[..self.voter_addresses].contains(&member.address);
        let has_voted = self.replied.iter().any(|earlier| earlier.is(&member));
        let has_voted_at_this_address = self.replied.iter().any(|earlier| earlier.address == member.address);
        let is_vote = is_voter && !has_voted;
        if is_vote {
            self.replied.push(member);
        } else if is_voter && !has_voted_at_this_address {
            // Two of the addresses reach one voter, so there is one voter fewer.
            self.voters = self.replied.len().max(self.voters - 1);
        }
        self.views.push((is_vote, view));
    }

    /// Whether enough voters have named a primary, not necessarily the same one.
    pub fn has_enough(&self) -> bool {
        let votes = self.reports().filter(|report| report.is_vote).count();
        match self.purpose {
            Purpose::Discovery => votes > 0,
            Purpose::Confirmation => votes * 2 > self.voters,
        }
    }

    /// The primary according to the replies so far.
    ///
    /// # Errors
    /// The reason why the replies determine no primary.
    pub fn result(&self) -> Result<Elected<'_, A, D>, Undecided<&A>> {
        let reports: Vec<_> =
            self.reports().filter(|report| !self.is_being_replaced(report.primary)).collect();
        let reports_of = |server| reports.iter().filter(move |report| self.are_one(report.primary, server));
        let mentions = |server| reports_of(server).count();
        let identical_mentions = |server| reports.iter().filter(|report| report.primary == server).count();

        // The first count chooses the server, and the second one among its addresses and IDs.
        let most_named = reports
            .iter()
            .max_by_key(|report| (mentions(report.primary), identical_mentions(report.primary)));
        let Some(&Report { primary, detail, .. }) = most_named else {
            return Err(if self.views.is_empty() { Undecided::Silence } else { Undecided::Failover });
        };

        for other in reports.iter().filter(|report| !self.are_one(report.primary, primary)) {
            let is_rival = match self.electorate {
                Electorate::Sentinels => true,
                Electorate::Cluster => mentions(other.primary) == mentions(primary),
            };
            if is_rival {
                return Err(Undecided::Rivals(&primary.address, &other.primary.address));
            }
        }
        let votes = reports_of(primary).filter(|report| report.is_vote).count();
        Ok(Elected { primary, detail, by_majority: votes * 2 > self.voters })
    }

    /// Whether both describe the same server, given the replies so far.
    pub fn are_one(&self, one: &Server<A>, other: &Server<A>) -> bool {
        if self.electorate == Electorate::Cluster && !one.id.is_empty() && !other.id.is_empty() {
            return one.id == other.id;
        }
        // Search for a chain from `one` to `other` in which each link is a shared address or ID.
        let mut unvisited: Vec<_> =
            self.views.iter().map(|(_, View::Primary(server, _) | View::Replacing(server))| server).collect();
        let mut linked = vec![one];
        while let Some(next) = linked.pop() {
            if next.is(other) {
                return true;
            }
            linked.extend(unvisited.extract_if(.., |server| server.is(next)));
        }
        false
    }

    fn is_being_replaced(&self, server: &Server<A>) -> bool {
        self.views.iter().any(|(_, view)| matches!(view, View::Replacing(old) if self.are_one(old, server)))
    }

    fn reports(&self) -> impl Iterator<Item = Report<'_, A, D>> {
        self.views.iter().filter_map(|(is_vote, view)| match view {
            View::Primary(primary, detail) => Some(Report { is_vote: *is_vote, primary, detail }),
            View::Replacing(_) => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Electorate::{Cluster, Sentinels};
    use super::*;

    /// The last digit of `code` is the address. The digit before it, if any, is the ID.
    fn server(code: i8) -> Server<i8> {
        Server { address: code % 10, id: if code < 10 { String::new() } else { (code / 10).to_string() } }
    }

    /// Members 1 to 3 vote and 4 does not. The detail of a view is its member, and a negative server is a
    /// primary that is being replaced.
    fn election_with(electorate: Electorate, purpose: Purpose, views: &[(i8, i8)]) -> Election<i8, i8> {
        let mut election = Election::new(electorate, purpose, &[1], &[1, 2, 3], &[4]);
        for &(member, named) in views {
            let view = if named < 0 {
                View::Replacing(server(-named))
            } else {
                View::Primary(server(named), member)
            };
            election.hear(server(member), view);
        }
        election
    }

    type Outcome<'a> = Result<(&'a i8, &'a i8, bool), Undecided<&'a i8>>;

    fn outcome(election: &Election<i8, i8>) -> Outcome<'_> {
        election.result().map(|elected| (&elected.primary.address, elected.detail, elected.by_majority))
    }

    #[test]
    fn r19_a_primary_is_one_server_under_all_its_addresses() {
        for (views, expected) in [
            (&[(1, 17), (2, 17), (3, 18)][..], Ok((&7, &2, true))),
            (&[(1, 17), (2, 18)], Ok((&8, &2, true))),
            // One Sentinel has no ID yet, or one from before a restart.
            (&[(1, 7), (2, 17), (3, 18)], Ok((&8, &3, true))),
            (&[(1, 27), (2, 17), (3, 18)], Ok((&8, &3, true))),
            (&[(1, 17), (2, 17), (3, 28)], Err(Undecided::Rivals(&7, &8))),
            (&[(1, 17), (2, 17), (3, 8)], Err(Undecided::Rivals(&7, &8))),
            (&[(1, 17), (2, 17), (3, -18)], Err(Undecided::Failover)),
            (&[(1, 7), (2, 17), (3, -18)], Err(Undecided::Failover)),
        ] {
            assert_eq!(
                outcome(&election_with(Sentinels, Purpose::Confirmation, views)),
                expected,
                "{views:?}"
            );
        }
        let cluster = election_with(Cluster, Purpose::Confirmation, &[(1, 17), (2, 18), (3, 29)]);
        assert_eq!(outcome(&cluster), Ok((&8, &2, true)));
        let is_elected = |known| cluster.are_one(&server(known), cluster.result().unwrap().primary);
        assert_eq!([7, 16, 9, 26, 6].map(is_elected), [true, true, false, false, false]);
    }

    #[test]
    fn r19_in_a_cluster_two_ids_at_one_address_are_two_servers() {
        for (views, expected) in [
            (&[(1, 17), (2, 27)][..], Err(Undecided::Rivals(&7, &7))),
            (&[(1, 17), (2, 27), (4, 27)], Ok((&7, &4, false))),
            (&[(1, 17), (2, 27), (3, 28)], Ok((&8, &3, true))),
        ] {
            assert_eq!(outcome(&election_with(Cluster, Purpose::Confirmation, views)), expected, "{views:?}");
        }
        // The address of the old primary has passed to the new one.
        let cluster = election_with(Cluster, Purpose::Confirmation, &[(1, 27), (2, 28), (3, 28)]);
        assert!(!cluster.are_one(&server(17), cluster.result().unwrap().primary));
    }

    #[test]
    fn r19_a_voter_with_two_addresses_has_one_vote() {
        for (views, expected) in [
            (&[(11, 7), (12, 7)][..], Ok((&7, &12, false))),
            (&[(11, 7), (11, 7), (11, 7)], Ok((&7, &11, false))),
            (&[(11, 7), (12, 7), (23, 7)], Ok((&7, &23, true))),
            (&[(11, 7), (12, 7), (13, 7)], Ok((&7, &13, true))),
            (&[(11, 7), (12, -7), (23, 7)], Err(Undecided::Failover)),
        ] {
            assert_eq!(
                outcome(&election_with(Sentinels, Purpose::Confirmation, views)),
                expected,
                "{views:?}"
            );
        }
    }

    #[test]
    fn r19_sentinels_must_agree_and_report_no_failover() {
        let elected = |primary, detail, by_majority| Ok((primary, detail, by_majority));
        for (views, expected) in [
            (&[][..], Err(Undecided::Silence)),
            (&[(1, 7)], elected(&7, &1, false)),
            (&[(1, 7), (2, 7)], elected(&7, &2, true)),
            (&[(1, 7), (2, 7), (3, 8)], Err(Undecided::Rivals(&7, &8))),
            (&[(1, 7), (2, 7), (3, -7)], Err(Undecided::Failover)),
            (&[(1, 7), (2, -7), (3, 8)], elected(&8, &3, false)),
        ] {
            assert_eq!(
                outcome(&election_with(Sentinels, Purpose::Confirmation, views)),
                expected,
                "{views:?}"
            );
        }
    }

    #[test]
    fn r19_most_members_of_a_cluster_decide_but_only_primaries_make_a_majority() {
        let elected = |primary, detail, by_majority| Ok((primary, detail, by_majority));
        for (views, expected) in [
            (&[(1, 7), (2, 7), (3, 8)][..], elected(&7, &2, true)),
            (&[(1, 7), (4, 7), (3, 8)], elected(&7, &4, false)),
            (&[(1, 7), (2, 8)], Err(Undecided::Rivals(&8, &7))),
        ] {
            assert_eq!(outcome(&election_with(Cluster, Purpose::Confirmation, views)), expected, "{views:?}");
        }
    }

    #[test]
    fn a_discovery_waits_for_one_voter_and_a_confirmation_for_a_majority() {
        for (views, expected) in [
            (&[(4, 7), (1, -7)][..], [false, false]),
            (&[(4, 7), (1, 7)], [true, false]),
            (&[(1, 7), (2, 8)], [true, true]),
        ] {
            let has_enough = |purpose| election_with(Cluster, purpose, views).has_enough();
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
            election.hear(server(1), View::Primary(server(7), ()));
            election.hear(server(2), View::Primary(server(7), ()));
            assert_eq!(
                (election.has_enough(), election.result().unwrap().by_majority),
                (is_majority, is_majority)
            );
        }
    }
}

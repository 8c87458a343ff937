//! Defects of etcd releases that affect locks, from etcd's changelogs.

use std::collections::BTreeMap;

use super::status::Member;
use crate::doctor::finding::{Finding, Severity, finding};

/// Major, minor and patch number.
type Version = [u32; 3];

struct Defect {
    what: &'static str,
    /// The first release of each branch with the fix. Later branches have it, and earlier ones do not.
    fixed: &'static [Version],
}

/// In descending order of severity.
const DEFECTS: [Defect; 2] = [
    // etcd-io/etcd#15247
    Defect { what: "can revoke live leases after its leader stalls", fixed: &[[3, 4, 31], [3, 5, 13]] },
    // etcd-io/etcd#20590
    Defect {
        what: "can confirm the renewal of a revoked lease",
        fixed: &[[3, 4, 38], [3, 5, 23], [3, 6, 5]],
    },
];

impl Defect {
    fn affects(&self, version: Version) -> bool {
        let fix = self.fixed.iter().find(|fix| fix[..2] >= version[..2]);
        fix.is_some_and(|fix| version < *fix)
    }
}

/// One finding for each affected version.
pub(super) fn check(members: &[Member]) -> Vec<Finding> {
    let mut servers = BTreeMap::<&str, Vec<String>>::new();
    for member in members {
        if let Ok(status) = &member.status {
            servers.entry(&status.server).or_default().push(member.address.clone());
        }
    }
    let found = |(server, nodes)| {
        let what = format!("{server} {}", defect(server)?);
        let why =
            "a second holder can start before the first learns of its loss; fencing tokens stay ordered";
        let next = "upgrade etcd to 3.4.38, 3.5.23, 3.6.5 or a later release of its branch";
        Some(Finding { nodes, ..finding(Severity::Warning, "version", what, why, next) })
    };
    servers.into_iter().filter_map(found).collect()
}

fn defect(server: &str) -> Option<&'static str> {
    let numbers = server.strip_prefix("etcd ")?.split(['-', '+']).next()?.split('.');
    let numbers: Vec<_> = numbers.map(|number| number.parse().ok()).collect::<Option<_>>()?;
    let version = numbers.try_into().ok()?;
    DEFECTS.iter().find(|defect| defect.affects(version)).map(|defect| defect.what)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_branch_is_affected_until_its_fix() {
        let [revokes, confirms] = DEFECTS.map(|defect| Some(defect.what));
        let table = [
            (revokes, &["3.3.27", "3.4.23", "3.4.30", "3.5.0-rc.1", "3.5.12"][..]),
            (confirms, &["3.4.31", "3.4.37", "3.5.13", "3.5.22", "3.6.0", "3.6.4"]),
            (None, &["3.4.38", "3.5.23", "3.5.100", "3.6.5", "3.7.0", "4.0.0", "", "3.5", "devel"]),
        ];
        for (expected, versions) in table {
            for version in versions {
                assert_eq!(defect(&format!("etcd {version}")), expected, "{version}");
            }
        }
        assert_eq!(defect("ZooKeeper 3.4.6"), None);
    }
}

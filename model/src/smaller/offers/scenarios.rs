//! Scenarios of the write that offers its lease.

use crate::checker::described::adapt;
use crate::checker::entry::{Entry, Model, mutant_assumption};
use crate::checker::finding::expect_violations;
use crate::smaller::offers::{self, Mutant, OffersModel};

const OFFERS: Model = Model {
    name: "offers",
    title: "Offered leases",
    about: "No resent write or late release ends the lease that an update has inherited at a server.",
};

const HEIR_KEEPS_LEASE: &str = "heir-keeps-lease";

pub(crate) fn entries() -> Vec<Entry> {
    const PROXY: OffersModel =
        OffersModel { sends: 3, has_old_server: false, has_resending_proxy: true, mutant: None };
    const MIXED: OffersModel = OffersModel { has_old_server: true, has_resending_proxy: false, ..PROXY };
    let scenario = |title, model: OffersModel, violated: &[&'static str]| {
        let system = adapt(model, |before, action, after| offers::describe(before, *action, after));
        let expect = expect_violations(violated).unwrap_or_else(|| system.expect_satisfied());
        let old_server = if model.has_old_server { ", a server of 0.9.0" } else { "" };
        let proxy = if model.has_resending_proxy { ", a proxy that resends" } else { "" };
        let mutant = mutant_assumption(model.mutant);
        let assumptions_text = format!("{} sends, 1 restart{old_server}{proxy}{mutant}", model.sends);
        Entry::new(OFFERS, title, assumptions_text, system, expect)
    };
    let caught =
        |title, mutant| scenario(title, OffersModel { mutant: Some(mutant), ..MIXED }, &[HEIR_KEEPS_LEASE]);
    vec![
        scenario(("offer-resent", "no copy of a request ends an heir's lease"), PROXY, &[])
            .with_states(89_748),
        scenario(("offer-old-server", "a server that ignores the offer ends no heir's lease"), MIXED, &[])
            .with_states(53_134),
        scenario(
            ("offer-old-server-proxy", "a proxy resends the write to a server that ignores the offer"),
            OffersModel { has_resending_proxy: true, ..MIXED },
            &[HEIR_KEEPS_LEASE],
        )
        .excluded_by("unbroken-leases"),
        caught(("offer-only-new-id", "a late release reaches another server"), Mutant::OnlyNewId),
        caught(
            ("offer-withdrawn-early", "a write is applied after its offer was withdrawn"),
            Mutant::WithdrawsEarly,
        ),
        caught(("offer-repetition-releases", "a resent write releases again"), Mutant::RepetitionReleases),
        caught(
            ("offer-repetition-passes-on", "a resent write passes on a lease that was released"),
            Mutant::RepetitionPassesOn,
        ),
        caught(
            (
                "offer-releases-after-resending",
                "the client releases a lease that its first copy has passed on",
            ),
            Mutant::ReleasesAfterResending,
        ),
        caught(
            ("offer-forgets-passing", "two requests overlap at the granting server"),
            Mutant::ForgetsPassing,
        ),
    ]
}

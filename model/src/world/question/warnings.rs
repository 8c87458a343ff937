//! Says why a verdict may prove less than it seems to.

use redfence_proto::redlock::Mode;

use super::validation::data_losses;
use crate::checker::Control;
use crate::checker::finding::Finding;
use crate::checker::replay::{Discovery, find_run};
use crate::world::scenario::Verdict;
use crate::world::{Fault, Faults, Guard, Property, Settings, Time, UNLIMITED, Workload};

pub(super) fn warnings(settings: &Settings, found: &[Finding], control: &Control) -> Vec<String> {
    let mut warnings = Vec::new();
    if found.iter().any(|finding| finding.verdict == Verdict::Holds) {
        warnings.extend(untested_faults(settings, found, control));
    }
    warnings.extend(unprotected_store(settings, found).map(str::to_owned));
    warnings
}

/// The faults that may happen, but not without limit.
pub(super) fn limited_faults(settings: &Settings) -> impl Iterator<Item = Fault> {
    let budgets = Fault::ALL.iter().copied().zip(settings.faults.counts());
    budgets.filter(|(_, count)| (1..UNLIMITED).contains(count)).map(|(fault, _)| fault)
}

fn untested_faults(settings: &Settings, found: &[Finding], control: &Control) -> Vec<String> {
    let mut warnings = Vec::new();
    let has_rival = settings.clients - settings.agents > 1;
    if !has_rival {
        warnings.push("only one client asks for the lock, so nobody competes with it".to_owned());
    }
    if data_losses(settings) > 1 && !settings.joiners.is_empty() && !settings.total_loss {
        warnings.push("a node loses its data only while a majority has kept theirs".to_owned());
    }
    for fault in limited_faults(settings) {
        let name = fault.name();
        if verdict(found, Property::Happens(fault)) == Some(Verdict::Unreached) {
            warnings.push(format!("the fault `{name}` never happens in these settings"));
        } else if has_rival {
            let awaiting = Settings { last_client_awaits: Some(fault), ..*settings };
            match find_run(&awaiting, Property::LastClientWins, control) {
                Discovery::Found(_) => {}
                Discovery::Absent => {
                    warnings
                        .push(format!("no client that began after the fault `{name}` was granted the lock"));
                }
                Discovery::Unknown => {
                    warnings.push(format!(
                        "it is unknown whether a client that begins after the fault `{name}` can get the lock"
                    ));
                }
            }
        }
    }
    warnings
}

fn unprotected_store(settings: &Settings, found: &[Finding]) -> Option<&'static str> {
    if settings.workload == Workload::Update(Guard::ReadsAndWrites) {
        return None;
    }
    match verdict(found, Property::NoLostUpdate)? {
        Verdict::Violated if settings.mode == Mode::Fenced => {
            Some("this store does not check every token; redfence needs the fence `reads-and-writes`")
        }
        Verdict::Holds if is_write_instant(settings) => Some(
            "a write takes no time in this question, and this store does not check every token; \
             add the fault `pause` to delay the write and see whether an update is lost",
        ),
        _ => None,
    }
}

/// Whether no time can pass between a holder's check of its lease and the arrival of its write.
fn is_write_instant(settings: &Settings) -> bool {
    let Faults { pause, stop, delay, partition, .. } = settings.faults;
    settings.time != Time::Untimed && [pause, stop, delay, partition] == [0; 4]
}

fn verdict(found: &[Finding], property: Property) -> Option<Verdict> {
    found.iter().find(|finding| finding.property == property.as_str()).map(|finding| finding.verdict)
}

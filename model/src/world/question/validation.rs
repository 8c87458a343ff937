//! Refuses the questions that the model cannot answer truthfully, and completes those with restarts.

use redfence_proto::redlock::Mode;

use super::setting::Setting;
use crate::world::{Guard, JoinTask, SIZES, Settings, Time, Topology, Workload};

/// Checks the settings of a question that has changed `base`.
pub(super) fn validate(base: &Settings, settings: &Settings) -> Result<(), String> {
    let Settings { nodes, clients, .. } = *settings;
    if !SIZES.contains(&(nodes, clients)) {
        let sizes: Vec<String> = SIZES.iter().map(|(nodes, clients)| format!("{nodes}/{clients}")).collect();
        return Err(format!(
            "the model has no size with {nodes} nodes and {clients} clients; its sizes, as nodes/clients, are {}",
            sizes.join(", ")
        ));
    }
    let shape = [Setting::Nodes, Setting::Clients, Setting::Ttl, Setting::Protocol];
    let reshaped = shape.into_iter().find(|setting| setting.get(base) != setting.get(settings));
    if let Some(setting) = reshaped
        && has_fixed_shape(base)
    {
        return Err(format!(
            "{}: this scenario's steps depend on it; start from `custom` instead",
            setting.label()
        ));
    }
    if let Time::Timed { ttl, margin, fast, slow } = settings.time {
        let lengths = [(Setting::Margin, margin), (Setting::FastNodes, fast), (Setting::SlowClients, slow)];
        if let Some((setting, ticks)) = lengths.into_iter().find(|(_, ticks)| *ticks >= ttl) {
            let name = setting.label();
            return Err(format!("{name} is {ticks}, and must be less than the TTL: at most {}", ttl - 1));
        }
    }
    if settings.counters != base.counters && settings.counters[nodes..].iter().any(|counter| *counter > 0) {
        return Err(format!("counters: there are only {nodes} nodes"));
    }
    let checks_tokens = matches!(settings.workload, Workload::Update(Guard::Writes | Guard::ReadsAndWrites));
    if settings.mode == Mode::Classic && checks_tokens {
        return Err(
            "classic Redlock issues no tokens that the store could check; use the fence `none`".into()
        );
    }
    Ok(())
}

fn has_fixed_shape(base: &Settings) -> bool {
    !base.prefix.is_empty()
        || !base.joiners.is_empty()
        || base.agents > 0
        || base.automatic.is_some()
        || base.topology != Topology::OneNodeEach
}

/// Adds a rejoin for each restart that the question has added. Without one the node would never vote again, and
/// every invariant would hold because nobody could get the lock.
pub(super) fn add_joiners(base: &Settings, settings: &mut Settings) -> Result<(), String> {
    if settings.mode == Mode::Classic {
        return Ok(());
    }
    let is_same_cluster = base.nodes == settings.nodes && base.mode == settings.mode;
    let added = |count: fn(&Settings) -> u8| {
        if is_same_cluster { count(settings).saturating_sub(count(base)) } else { count(settings) }
    };
    let losses = added(data_losses);
    let restarts = losses + added(|settings| settings.faults.restart);
    if losses > 0 && !settings.config().quorum.is_reached_by(settings.nodes - 1) {
        return Err(
            "with fewer than 3 nodes, no majority is left when one loses its data. On real Redis that can give two \
             holders, because a new client takes an empty node for a new one. The model does not cover such a \
             bootstrap: use at least 3 nodes, or the classic protocol"
                .into(),
        );
    }
    if restarts == 0 {
        return Ok(());
    }
    if base.joiners.is_empty() {
        settings.snapshots = true;
        settings.atomic_reads = true;
        settings.in_turn = true;
    }
    let last_epoch = base.joiners.iter().map(|joiner| joiner.epoch).max().unwrap_or(1);
    let joiners = (1..=restarts).map(|number| JoinTask::new(last_epoch + number));
    settings.joiners = base.joiners.iter().copied().chain(joiners).collect::<Vec<_>>().leak();
    Ok(())
}

/// How often a node may lose its token counters.
pub(super) fn data_losses(settings: &Settings) -> u8 {
    let faults = settings.faults;
    faults.wipe.saturating_add(faults.rollback).saturating_add(faults.unrecord)
}

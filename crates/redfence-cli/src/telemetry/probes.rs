//! The process-wide readiness state that `/readyz` reports at the address of `--metrics`.

use std::sync::OnceLock;

use redfence::health::HealthCheck;
use redfence::primitives::Term;
use redfence::sync::Mutex;

static HEALTH: OnceLock<HealthCheck> = OnceLock::new();
static STATE: Mutex<State> = Mutex::new(State::Running);

#[derive(Clone)]
pub(crate) enum State {
    /// Starting, stopping, or waiting for a term.
    NotReady,
    /// Ready if the health check, if any, passes.
    Running,
    /// Ready until the term ends.
    #[cfg_attr(not(unix), allow(dead_code, reason = "only `run` leads"))]
    Leading(Term),
}

pub(crate) fn start(health: HealthCheck, state: State) {
    HEALTH.get_or_init(|| health);
    set(state);
}

pub(crate) fn set(state: State) {
    *STATE.lock() = state;
}

pub(super) async fn is_ready() -> bool {
    let state = STATE.lock().clone();
    match (state, HEALTH.get()) {
        (State::NotReady, _) => false,
        (State::Running, Some(health)) => health.check().await.is_ready(),
        (State::Running, None) => true,
        (State::Leading(term), _) => term.is_leading(),
    }
}

pub(super) async fn refresh_metrics() {
    if let Some(health) = HEALTH.get() {
        health.refresh_metrics().await;
    }
}

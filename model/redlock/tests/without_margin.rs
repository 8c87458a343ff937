//! Without the drift margin, two clients can hold the lock. This complete search shows what the fence still prevents.

use redfence_model_redlock::Redlock;
use stateright::{Checker, Model};

#[test]
fn without_the_drift_margin_tokens_stay_in_order_and_the_fence_loses_no_update() {
    let checker = Redlock { drift_margin: 0, is_fenced: true }.checker().threads(2).spawn_dfs().join();
    checker.assert_any_discovery("mutual-exclusion");
    checker.assert_no_discovery("no-lost-update");
    checker.assert_no_discovery("token-order");
}

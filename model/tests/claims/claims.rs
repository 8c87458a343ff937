//! Each claim's test, scenario and expected result. The program that includes this list defines `claims!`.

claims! {
    all_three_properties_hold_with_five_nodes_and_three_clients: "fact9-five-nodes", Safe;
    five_nodes_lose_an_update_without_fencing: "fact9-no-fence", Without("the token check", NoLostUpdate);
    five_nodes_have_two_holders_with_too_small_a_drift_margin: "fact9-small-margin", Without("the drift margin", MutualExclusion);

    all_three_properties_hold_across_an_empty_restart: "fact10-empty-restart", Safe;
    a_restart_gives_two_holders_without_the_copy: "fact10-no-copy", Without("copying leases to a restarted node", MutualExclusion);

    all_three_properties_hold_with_two_attempts: "fact11-two-attempts", Safe;
    two_attempts_repeat_tokens_without_write_back: "fact11-no-write-back", Without("the confirm round", TokenOrder);
}

//! Each claim's test, scenario, property and verdict. The program that includes this list defines `claims!`.

claims! {
    all_three_properties_hold_with_five_nodes_and_three_clients: "fact9-five-nodes", NoLostUpdate Holds;
    five_nodes_lose_an_update_without_fencing: "fact9-no-fence", NoLostUpdate Violated;
    five_nodes_have_two_holders_with_too_small_a_drift_margin: "fact9-small-margin", MutualExclusion Violated;

    all_three_properties_hold_across_an_empty_restart: "fact10-empty-restart", MutualExclusion Holds;
    a_restart_gives_two_holders_without_the_copy: "fact10-no-copy", MutualExclusion Violated;
    all_three_properties_hold_with_two_attempts: "fact11-two-attempts", TokenOrder Holds;
    two_attempts_repeat_tokens_without_write_back: "fact11-no-write-back", TokenOrder Violated;

    exclusion_holds_under_clock_drift_and_a_gc_pause: "fact8-drift-and-pause", MutualExclusion Holds;
    exclusion_fails_with_too_small_a_drift_margin: "fact8-small-margin", MutualExclusion Violated;
    exclusion_fails_if_the_clock_stops_during_the_pause: "fact8-stopped-clock", MutualExclusion Violated;
    exclusion_holds_when_nodes_and_clients_both_drift: "fact8-both-drift", MutualExclusion Holds;

    exclusion_holds_when_an_extension_spans_a_rejoin: "r2-longer-ttl-repaired", MutualExclusion Holds;
    exclusion_fails_if_that_extension_ignores_epochs: "r2-longer-ttl", MutualExclusion Violated;

    tokens_are_ordered_without_clocks: "fact3-tokens", TokenOrder Holds;
    tokens_repeat_without_write_back: "f3-no-write-back", TokenOrder Violated;

    no_update_is_lost_with_fencing: "fact5-fence", NoLostUpdate Holds;
    an_update_is_lost_without_fencing: "f1-no-token", NoLostUpdate Violated;
    an_update_is_lost_if_only_writes_are_fenced: "f5-fence-on-writes", NoLostUpdate Violated;

    no_update_is_lost_between_any_two_kinds_of_writer: "store-pairs", NoLostUpdate Holds;
    an_update_is_lost_if_a_read_records_no_version: "store-no-read-version", NoLostUpdate Violated;
}

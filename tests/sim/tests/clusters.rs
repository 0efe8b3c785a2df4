//! Simulates clusters of whole nodes with a fixed seed of each short scenario. `scripts/sim cluster` runs more.

mod example;

fn passes(arguments: &[&str], with: &str) {
    let said = example::run("cluster", arguments);
    assert!(said.contains(" digest ") && said.contains(with), "there are no {with}:\n{said}");
}

#[test]
fn short_faults_give_the_same_run_twice() {
    passes(&["11", "--twice"], "faults");
}

#[test]
fn workflows_finish_during_lasting_faults() {
    passes(&["2"], "orders");
}

#[test]
fn nodes_serve_without_replicas() {
    passes(&["21"], "hidden replicas");
}

#[test]
fn slow_disks_on_all_nodes_end_none() {
    passes(&["25"], "signals");
    passes(&["45"], "signals");
}

#[test]
fn a_failing_backup_is_visible_after_a_start_and_an_election() {
    passes(&["907"], "faults");
    passes(&["917"], "faults");
    passes(&["927"], "faults");
    passes(&["955"], "faults");
}

#[test]
fn a_slow_link_is_relayed() {
    passes(&["15"], "orders");
}

#[test]
fn a_leader_behind_a_slow_link_is_replaced() {
    passes(&["35"], "orders");
}

#[test]
fn an_emptied_disk_loses_nothing() {
    passes(&["6"], "signals");
}

#[test]
fn an_old_disk_image_leaves_no_different_replicas() {
    passes(&["7"], "faults");
}

#[test]
fn a_write_acknowledged_just_before_a_crash_outlasts_an_old_image() {
    passes(&["47"], "faults");
}

#[test]
fn the_only_copy_of_a_forgotten_write_is_kept_and_reported() {
    passes(&["37"], "refused removals");
    passes(&["87"], "refused starts");
}

#[test]
fn killed_processes_leave_no_entries_in_doubt() {
    passes(&["77"], "truncations");
}

#[test]
fn an_emptied_first_node_founds_no_second_cluster() {
    passes(&["46"], "signals");
    passes(&["66"], "refused starts");
    passes(&["76"], "refused starts");
}

#[test]
fn a_recovered_first_node_restarts() {
    passes(&["56"], "recoveries");
}

#[test]
fn survivors_find_each_other_at_new_addresses() {
    passes(&["1000087"], "faults");
}

#[test]
fn a_recovery_keeps_no_damaged_replica() {
    passes(&["1000187"], "faults");
    passes(&["1000287"], "faults");
    passes(&["1000387"], "faults");
}

#[test]
fn a_cluster_is_backed_up_after_a_recovery_has_undone_one_of_its_splits() {
    passes(&["1000197"], "faults");
}

#[test]
fn a_survivor_carries_out_its_plan_only_once() {
    passes(&["1000487"], "faults");
}

#[test]
fn an_older_image_does_not_lead_a_shard_alone() {
    passes(&["1000587"], "faults");
    passes(&["1000687"], "faults");
    passes(&["1000987"], "faults");
}

#[test]
fn an_only_voter_waits_for_a_member_until_it_answers_or_is_given_up() {
    passes(&["1000787"], "faults");
    passes(&["1000887"], "faults");
}

#[test]
fn only_the_newest_data_directory_is_accepted() {
    for seed in (1_000_297..=1_000_997).step_by(100).chain([1_000_817, 1_000_907, 1_000_917, 1_000_927, 1_000_977]) {
        passes(&[&seed.to_string()], "faults");
    }
}

#[test]
fn a_recovered_cluster_stops_beside_one_that_would_not() {
    for seed in (1_000_717..=1_000_747).step_by(10) {
        passes(&[&seed.to_string()], "faults");
    }
}

#[test]
fn a_node_that_was_left_behind_neither_stops_nor_seals_its_cluster() {
    for seed in ["1000757", "1000767", "1000777", "1000877"] {
        passes(&[seed], "faults");
    }
}

#[test]
fn a_recovered_replica_catches_up_with_a_sweep_and_a_promotion() {
    passes(&["1000707"], "faults");
    passes(&["1000807"], "promotions");
}

#[test]
fn a_recovered_replica_deletes_the_runs_from_before_an_import() {
    passes(&["1000607"], "faults");
    passes(&["1000617"], "faults");
}

#[test]
fn a_recovered_system_shard_completes_a_deletion() {
    passes(&["1000627"], "faults");
}

#[test]
fn a_shard_without_a_quorum_stops_no_node_and_no_queue() {
    passes(&["1000714"], "faults");
    passes(&["1000814"], "faults");
}

#[test]
fn a_node_that_has_missed_a_pause_hands_out_no_task() {
    passes(&["1000724"], "faults");
}

#[test]
fn the_tasks_and_messages_of_a_shard_without_a_quorum_hold_up_no_others() {
    passes(&["1000924"], "faults");
    passes(&["1000914"], "faults");
    passes(&["1003914"], "faults");
}

#[test]
fn the_seal_of_an_export_outlasts_a_recovery_and_a_restore() {
    for seed in ["1000637", "1000647", "1000657"] {
        passes(&[seed], "faults");
    }
}

#[test]
fn a_node_that_has_missed_the_seal_of_an_export_acknowledges_nothing() {
    passes(&["1000667"], "faults");
}

#[test]
fn a_second_recovery_does_not_run_beside_the_first() {
    for seed in (1_000_827..=1_000_857).step_by(10).chain([1_000_937, 1_000_957, 1_000_967]) {
        passes(&[&seed.to_string()], "faults");
    }
}

#[test]
fn the_last_pod_starts_beside_removed_ones() {
    passes(&["86"], "removals");
}

#[test]
fn nodes_that_a_recovery_gives_up_do_not_write() {
    passes(&["49"], "recoveries");
    passes(&["36"], "recoveries");
    passes(&["916"], "recoveries");
    passes(&["926"], "recoveries");
}

#[test]
fn another_cluster_may_use_the_machines_of_removed_nodes() {
    passes(&["906"], "additions");
}

#[test]
fn one_cluster_writes_after_a_failover() {
    passes(&["8"], "signals");
}

#[test]
fn a_promised_lease_outlasts_other_settings() {
    passes(&["48"], "faults");
}

#[test]
fn a_promotion_needs_a_seal_that_still_holds() {
    for seed in ["58", "68", "78"] {
        passes(&[seed], "promotions");
    }
    passes(&["38"], "faults");
}

#[test]
fn a_promotion_gives_up_writes_in_the_storage_only_when_told_to() {
    for seed in ["908", "918", "928"] {
        passes(&[seed], "faults");
    }
}

#[test]
fn a_standby_falls_behind_a_lost_primary_whose_time_was_ahead() {
    passes(&["998"], "promotions");
}

#[test]
fn a_restore_and_a_promotion_exclude_each_other() {
    passes(&["88"], "faults");
}

#[test]
fn shards_split_and_replicas_move_during_faults() {
    passes(&["1000001"], "splits");
}

#[test]
fn a_resync_outlasts_splits() {
    passes(&["1000614"], "requests for splits");
}

#[test]
fn a_backup_restores_the_moments_of_a_split() {
    passes(&["1000004"], "splits");
}

#[test]
fn a_node_without_room_stops_no_restored_cluster() {
    passes(&["1000014"], "faults");
}

#[test]
fn new_nodes_relieve_full_disks() {
    passes(&["1000124"], "additions");
}

#[test]
fn a_backlog_lacks_no_shard() {
    passes(&["1000034"], "faults");
}

#[test]
fn a_revived_parent_is_reported() {
    passes(&["1000044"], "splits");
    passes(&["1000144"], "splits");
    passes(&["1000184"], "splits");
}

#[test]
fn removed_nodes_that_are_too_old_to_compare_are_reported() {
    passes(&["1000884"], "splits");
}

#[test]
fn a_term_that_was_won_twice_is_noticed_before_its_last_copy_is_deleted() {
    passes(&["1000404"], "faults");
    passes(&["1000504"], "faults");
    passes(&["1000604"], "faults");
    passes(&["1000704"], "faults");
}

#[test]
fn a_node_with_the_only_copy_does_not_leave_in_silence() {
    passes(&["1000104"], "faults");
    passes(&["1000204"], "faults");
    passes(&["1000304"], "faults");
    passes(&["1000114"], "faults");
    passes(&["1000214"], "faults");
    passes(&["1000414"], "faults");
}

#[test]
fn a_node_keeps_its_votes_while_its_successor_is_down() {
    passes(&["1000314"], "faults");
    passes(&["1001514"], "faults");
}

#[test]
fn an_idle_node_notices_that_its_state_stores_hang() {
    passes(&["500"], "faults");
}

#[test]
fn a_standby_catches_up_through_a_slow_bucket() {
    passes(&["39"], "promotions");
}

#[test]
fn a_recovery_undoes_a_split() {
    passes(&["1000097"], "splits");
}

#[test]
fn replicas_move_past_a_hung_leader() {
    passes(&["1000074"], "faults");
}

#[test]
fn moves_leave_no_gap_in_the_backup() {
    passes(&["1000054"], "additions");
}

#[test]
fn a_standby_follows_a_split() {
    passes(&["1000005"], "splits");
}

#[test]
fn several_nodes_recover_their_cluster() {
    passes(&["1000007"], "splits");
}

#[test]
fn settings_reach_every_shard_during_faults() {
    passes(&["2000001"], "changes of settings");
}

#[test]
fn only_a_dead_worker_loses_its_activity() {
    passes(&["6000000"], "dead workers");
}

#[test]
fn concurrency_limits_hold_during_faults() {
    passes(&["3000001"], "held places");
}

#[test]
fn archived_histories_outlast_a_restore_and_a_prune() {
    passes(&["4000000"], "compared histories");
    passes(&["4000001"], "pruned orders");
}

#[test]
fn an_ordinary_day_loses_nothing() {
    passes(&["5000000"], "empty starts");
    passes(&["5000003"], "changes of the policy");
    passes(&["5000005"], "signals");
    passes(&["5000007"], "faults");
    passes(&["5000008"], "evictions");
}

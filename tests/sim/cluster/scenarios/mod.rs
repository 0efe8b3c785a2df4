//! What happens in a run. The seed's last digit chooses the scenario, and the seed all its details.

mod archive;
mod claims;
mod concurrency;
mod dead_workers;
mod exports;
mod failover;
mod growth;
mod last_replicas;
mod lost_disks;
mod member_files;
mod mishaps;
mod missed_sweeps;
mod only_voters;
mod ordinary_days;
mod outages;
mod recoveries;
mod rival_recoveries;
mod settings;

use self::last_replicas::{Ending, Witness};
use crate::faults::{BucketFault, Fault};

/// The seeds from this one on move replicas and split shards.
const FIRST_OF_GROWTH: u64 = 1_000_000;
/// The seeds from this one on do that for hours, with the timers of a cluster over several regions.
const FIRST_OF_LONG_GROWTH: u64 = 1_500_000;
/// The seeds from this one on do that with at most four nodes and two data shards.
const FIRST_OF_SMALL_GROWTH: u64 = 1_600_000;
/// The seeds from this one on change settings.
const FIRST_OF_SETTINGS: u64 = 2_000_000;
/// The seeds from this one on have concurrency limits.
const FIRST_OF_CONCURRENCY: u64 = 3_000_000;
/// The seeds from this one on archive closed workflows.
const FIRST_OF_ARCHIVE: u64 = 4_000_000;
/// The seeds from this one on have an operator's ordinary days.
const FIRST_OF_ORDINARY_DAYS: u64 = 5_000_000;
/// The seeds from this one on have dead workers and hooks.
const FIRST_OF_TROUBLE: u64 = 6_000_000;

pub async fn of_seed(seed: u64) {
    if seed >= FIRST_OF_TROUBLE {
        return dead_workers::under_faults(seed.is_multiple_of(5)).await;
    }
    if seed >= FIRST_OF_ORDINARY_DAYS {
        return of_ordinary_days(seed).await;
    }
    if seed >= FIRST_OF_ARCHIVE {
        return match seed % 10 {
            0 => archive::restored().await,
            1 => archive::pruned().await,
            2..=4 => archive::interrupted_uploads().await,
            5..=8 => archive::under_faults(&[1, 4]).await,
            _ => archive::under_faults(&[4, 25]).await,
        };
    }
    if seed >= FIRST_OF_CONCURRENCY {
        return match seed % 10 {
            0 => concurrency::restored().await,
            1..=4 => concurrency::under_faults(&[1, 4]).await,
            5 | 6 => concurrency::under_faults(&[4, 25]).await,
            _ => concurrency::during_a_fault().await,
        };
    }
    if seed >= FIRST_OF_SETTINGS {
        return settings::under_faults().await;
    }
    if seed >= FIRST_OF_SMALL_GROWTH {
        return growth::small_for_hours().await;
    }
    if seed >= FIRST_OF_LONG_GROWTH {
        return growth::for_hours().await;
    }
    if seed >= FIRST_OF_GROWTH {
        return of_growth(seed).await;
    }
    let hides_replicas = seed / 10 % 3 == 2;
    match seed % 10 {
        0 if seed.is_multiple_of(1000) => mishaps::election_on_a_hung_disk().await,
        0 if seed % 1000 == 500 => mishaps::idle_state_stores_hang().await,
        0 => mishaps::run(&[3600], hides_replicas).await,
        1 => mishaps::run(&[1, 4], hides_replicas).await,
        3 if seed % 20 == 13 => mishaps::busy_workers().await,
        2 | 3 => mishaps::run(&[25], hides_replicas).await,
        4 => mishaps::run(&[4, 60, 400], hides_replicas).await,
        5 if seed % 100 == 15 => mishaps::slow_link_in_the_only_majority().await,
        5 if seed % 100 == 35 => mishaps::slow_link_of_a_leader(1800 + seed / 100 % 5 * 100).await,
        5 if seed % 1000 == 955 => mishaps::failing_backup_changes_hands().await,
        5 => mishaps::slow_disks_everywhere().await,
        6 if seed % 1000 == 926 => lost_disks::founders_start_beside_a_recovered_member().await,
        6 if seed % 1000 == 916 => lost_disks::unknown_members_start_beside_a_recovered_founder().await,
        6 if seed % 1000 == 906 => lost_disks::removed_machines_are_reused().await,
        7 if [907, 917, 927].contains(&(seed % 1000)) => of_restarts_with_a_backup(seed).await,
        6 if seed % 50 == 46 => lost_disks::emptied_first_node().await,
        6 if seed % 100 == 56 => lost_disks::recovered_first_node().await,
        6 if seed % 100 == 66 => lost_disks::first_machine_set_back(seed % 200 == 66).await,
        6 if seed % 100 == 76 => lost_disks::first_volume_set_back(seed % 200 == 176).await,
        6 if seed % 100 == 86 => lost_disks::pods_restart_after_a_shrink().await,
        6 if seed % 100 == 36 => lost_disks::old_pods_start_with_a_recovered_one().await,
        6 => lost_disks::emptied().await,
        7 if seed % 50 == 47 => lost_disks::last_write_set_back().await,
        7 if seed % 100 == 37 => lost_disks::last_write_forgotten(Fault::PoweredOff).await,
        7 if seed % 100 == 87 => lost_disks::last_write_forgotten(Fault::Killed).await,
        7 if seed % 100 == 77 => lost_disks::killed_with_whole_disks().await,
        7 => lost_disks::set_back().await,
        _ => of_standbys(seed).await,
    }
}

async fn of_ordinary_days(seed: u64) {
    match seed % 10 {
        0..=2 => ordinary_days::volumes_come_late().await,
        3 | 4 => ordinary_days::policy_changes().await,
        5 | 6 => ordinary_days::clean_stop().await,
        7 => ordinary_days::standby_is_given_up().await,
        _ => ordinary_days::worker_outlives_a_restore().await,
    }
}

async fn of_standbys(seed: u64) {
    match seed % 10 {
        8 if seed % 1000 == 908 || seed % 1000 == 918 => claims::progress_is_lost(seed % 1000 == 918).await,
        8 if seed % 1000 == 928 => claims::one_shard_is_ahead().await,
        8 if seed % 1000 == 998 => claims::all_shards_are_ahead().await,
        8 if seed % 100 == 38 => claims::unsealed_during_a_promotion().await,
        8 if seed % 100 == 48 => failover::lease_switched_off().await,
        8 if seed % 100 == 58 => claims::sealed_primary_set_back(true).await,
        8 if seed % 100 == 68 => claims::sealed_primary_set_back(false).await,
        8 if seed % 100 == 78 => claims::promotion_is_repeated().await,
        8 if seed % 100 == 88 => claims::promoted_during_a_restore(if seed == 88 { 0 } else { 10_000 }).await,
        9 if seed % 100 == 39 => failover::far_behind_a_slow_bucket(seed % 200 == 139).await,
        9 if seed % 50 == 49 => failover::recovered_beside_a_majority().await,
        _ => failover::run().await,
    }
}

async fn of_restarts_with_a_backup(seed: u64) {
    match seed % 100 {
        7 => lost_disks::restart_with_a_full_bucket().await,
        17 => lost_disks::older_than_the_backup(BucketFault::RefusesLists).await,
        _ => lost_disks::older_than_the_backup(BucketFault::Slow(1100)).await,
    }
}

async fn of_growth(seed: u64) {
    let elections = match seed % 1000 {
        800.. => last_replicas::MANY_ELECTIONS,
        _ if seed % 200 > 100 => 12,
        _ => 0,
    };
    let revived = |ending| last_replicas::revived_shard(ending, elections, seed % 1000 < 900);
    match seed % 10 {
        0 => growth::under_faults(&[3600]).await,
        1 | 2 => growth::under_faults(&[1, 4]).await,
        3 => growth::under_faults(&[4, 25, 60]).await,
        4 if seed % 1000 == 804 => last_replicas::removed_long_ago().await,
        4 if seed % 1000 == 904 => last_replicas::voter_is_too_old().await,
        4 if seed % 1000 == 104 => last_replicas::volume_with_the_only_copy_is_lost().await,
        4 if seed % 1000 == 204 => last_replicas::leaving_with_the_only_copy(false).await,
        4 if seed % 1000 == 304 => last_replicas::leaving_with_the_only_copy(true).await,
        4 if seed % 1000 == 114 => last_replicas::witnesses_are_replaced().await,
        4 if seed % 1000 == 214 => last_replicas::member_is_forgotten(false).await,
        4 if seed % 1000 == 414 => last_replicas::member_is_forgotten(true).await,
        4 if seed % 1000 == 314 => last_replicas::successor_fails().await,
        4 if seed % 1000 == 514 => last_replicas::repair_is_interrupted().await,
        4 if seed % 1000 == 614 => growth::resynced_during_splits().await,
        4 if seed % 1000 == 714 => outages::restarted_without_a_shard().await,
        4 if seed % 1000 == 724 => outages::restarted_without_the_system_shard().await,
        4 if seed % 1000 == 814 => outages::queues_outlast_their_shard().await,
        4 if seed % 1000 == 914 => outages::backlog_outlasts_a_shard((seed / 1000).is_multiple_of(2)).await,
        4 if seed % 1000 == 924 => outages::messages_outlast_a_shard().await,
        4 if seed % 1000 == 404 => last_replicas::term_won_twice(Witness::RunsAlone).await,
        4 if seed % 1000 == 504 => last_replicas::term_won_twice(Witness::IsRemovedAtItsStart).await,
        4 if seed % 1000 == 604 => last_replicas::term_won_twice(Witness::LosesItsVote).await,
        4 if seed % 1000 == 704 => last_replicas::term_won_twice(Witness::IsRemoved).await,
        4 if seed % 100 == 14 => growth::restored_node_is_joined_without_room().await,
        4 if seed % 100 == 24 => growth::full_cluster_grows().await,
        4 if seed % 100 == 34 => outages::backlog_without_a_shard().await,
        4 if seed % 100 == 44 => revived(Ending::Return).await,
        4 if seed % 100 == 94 => revived(Ending::Crash).await,
        4 if seed % 100 == 84 => revived(Ending::AreRemoved).await,
        4 if seed % 100 == 74 => growth::replicas_move_past_a_hung_leader().await,
        4 if seed % 100 == 54 => last_replicas::uncopied_log(false).await,
        4 if seed % 100 == 64 => last_replicas::uncopied_log(true).await,
        4 => growth::restored_within_a_split().await,
        5 | 6 => growth::with_a_standby().await,
        7 => of_recoveries(seed).await,
        8 => growth::stale_voter_meets_a_new_replica().await,
        _ => growth::founder_without_its_shards().await,
    }
}

async fn of_recoveries(seed: u64) {
    match seed % 1000 {
        187 => recoveries::survivor_is_damaged("state/1/gen-1").await,
        287 => recoveries::survivor_is_damaged("log").await,
        387 => recoveries::kept_replica_changes().await,
        487 => recoveries::plan_is_repeated().await,
        587 => only_voters::only_voter_is_set_back(0).await,
        687 => only_voters::only_voter_is_set_back(1).await,
        787 => only_voters::only_voter_loses_the_other_member().await,
        887 => only_voters::only_voter_waits_for_a_moved_member().await,
        987 => only_voters::only_voter_knows_a_stale_member().await,
        197 => recoveries::recovery_leaves_unused_numbers().await,
        297 => member_files::after_a_shrink().await,
        397 => member_files::after_a_recovery().await,
        497 => member_files::after_a_restore().await,
        597 => member_files::after_a_removal(1).await,
        897 => member_files::after_a_removal(2).await,
        997 => member_files::before_a_join_and_a_recovery().await,
        697 | 797 => member_files::before_a_recovery(seed % 1000 == 797).await,
        907 => member_files::beside_a_stale_node().await,
        717 => rival_recoveries::later_nodes_meet_another_recovery().await,
        727 | 737 => rival_recoveries::removed_node_is_recovered(seed % 1000 == 737).await,
        747 => rival_recoveries::lost_nodes_miss_a_moved_survivor().await,
        757 | 767 => rival_recoveries::running_cluster_meets_a_removed_node(seed % 1000 == 767).await,
        777 | 877 => rival_recoveries::backup_names_later_members(seed % 1000 == 877).await,
        827 | 837 => rival_recoveries::recovered_apart(1, seed % 1000 == 837).await,
        847 | 857 => rival_recoveries::recovered_apart(2, seed % 1000 == 857).await,
        607 | 617 => missed_sweeps::survivor_has_missed_an_import(seed % 1000 == 617).await,
        627 => missed_sweeps::survivor_has_half_of_a_deletion().await,
        667 => exports::seal_holds_at_a_node_that_wakes().await,
        637 => exports::seal_outlasts_a_recovery().await,
        647 | 657 => exports::seal_outlasts_a_restore(seed % 1000 == 657).await,
        707 => missed_sweeps::survivor_has_missed_a_sweep().await,
        807 => failover::survivor_has_missed_the_promotion().await,
        817 | 917 => member_files::founders_are_emptied(seed % 1000 == 917).await,
        927 => member_files::of_an_abandoned_cluster().await,
        937 => rival_recoveries::recovered_twice(1, true).await,
        947 => rival_recoveries::recovered_twice(2, true).await,
        957 => rival_recoveries::recovered_twice(1, false).await,
        967 => rival_recoveries::recovered_twice(2, false).await,
        977 => member_files::of_an_abandoned_recovery().await,
        _ if seed % 100 == 87 => recoveries::survivors_move().await,
        _ if seed % 100 == 97 => recoveries::recovery_undoes_a_split().await,
        _ => recoveries::recovered_from_several_nodes(seed % 20 == 7).await,
    }
}

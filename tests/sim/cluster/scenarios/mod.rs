//! What happens in a run. The seed's last digit chooses the scenario, and the seed all its details.

mod failover;
mod lost_disks;
mod mishaps;

pub async fn of_seed(seed: u64) {
    let hides_replicas = seed / 10 % 3 == 2;
    match seed % 10 {
        0 if seed.is_multiple_of(1000) => mishaps::election_on_a_hung_disk().await,
        0 => mishaps::run(&[3600], hides_replicas).await,
        1 => mishaps::run(&[1, 4], hides_replicas).await,
        3 if seed % 20 == 13 => mishaps::busy_workers().await,
        2 | 3 => mishaps::run(&[25], hides_replicas).await,
        4 => mishaps::run(&[4, 60, 400], hides_replicas).await,
        5 if seed % 100 == 15 => mishaps::slow_link_in_the_only_majority().await,
        5 => mishaps::slow_disks_everywhere().await,
        6 if seed % 50 == 46 => lost_disks::emptied_first_node().await,
        6 => lost_disks::emptied().await,
        7 if seed % 50 == 47 => lost_disks::last_write_set_back().await,
        7 => lost_disks::set_back().await,
        _ => failover::run().await,
    }
}

//! Replaces the server's blocking threads with tasks that take some simulated time.

use std::io;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::record;

/// Returns a random duration: in most cases short, now and then long.
fn random_delay() -> Duration {
    record::with(|record| match record.random.below(200) {
        0 => Duration::from_millis(record.random.below(150)),
        1..20 => Duration::from_millis(record.random.below(8)),
        _ => Duration::ZERO,
    })
}

async fn delay() {
    let time = random_delay();
    if time > Duration::ZERO {
        tokio::time::sleep(time).await;
    }
}

pub fn spawn<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(async move {
        delay().await;
        work()
    })
}

pub fn thread<J: Send + 'static>(
    _name: String,
    mut jobs: mpsc::Receiver<J>,
    mut work: impl FnMut(J) + Send + 'static,
) -> io::Result<()> {
    tokio::spawn(async move {
        while let Some(job) = jobs.recv().await {
            delay().await;
            work(job);
        }
    });
    Ok(())
}

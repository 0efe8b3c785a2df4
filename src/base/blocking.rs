//! Runs work that blocks on the disk, so that it never blocks the async runtime. In a simulation, tasks take the place
//! of the threads, so other code must not start threads by itself.

use std::io;

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::simulation::{self, DiskAccess};

/// Runs `work` on one of the runtime's threads for blocking calls.
pub fn spawn<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let Some(simulator) = simulation::current() else { return tokio::task::spawn_blocking(work) };
    tokio::spawn(async move {
        simulator.disk(DiskAccess::Other).await;
        work()
    })
}

/// Runs blocking `work` on the current thread, after handing this thread's other async tasks to another worker.
pub fn in_place<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        // A runtime with a single thread, or no runtime at all.
        Ok(_) | Err(_) => work(),
    }
}

/// Starts a thread that runs one job after the other. It ends when the last sender is dropped.
pub fn thread<J: Send + 'static>(
    name: String,
    mut jobs: mpsc::Receiver<J>,
    mut work: impl FnMut(J) + Send + 'static,
) -> io::Result<()> {
    if let Some(simulator) = simulation::current() {
        tokio::spawn(async move {
            while let Some(job) = jobs.recv().await {
                simulator.disk(DiskAccess::Other).await;
                work(job);
            }
        });
        return Ok(());
    }
    let body = move || {
        while let Some(job) = jobs.blocking_recv() {
            work(job);
        }
    };
    std::thread::Builder::new().name(name).spawn(body).map(|_| ())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_go_on_while_the_only_thread_waits_for_a_disk() {
        let (answer, disk) = std::sync::mpsc::channel();
        let heartbeat = async move { answer.send(()) };
        let reading = tokio::spawn(async move {
            let heartbeat = tokio::spawn(heartbeat);
            in_place(|| disk.recv_timeout(Duration::from_secs(10))).expect("the other task runs meanwhile");
            heartbeat.await
        });
        assert!(matches!(reading.await, Ok(Ok(Ok(())))));
    }
}

//! Stops the process on SIGTERM, SIGINT, a closed terminal, or the end of standard input (the supervisor is gone).

use std::io::Write;

use anyhow::Context;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// Reaction to SIGHUP.
pub(super) enum Hangup {
    /// Stop: the terminal was closed.
    Stops,
    /// Ignore SIGHUP, which log rotation and configuration tools send to services.
    Ignored,
}

/// Returns a token that the first signal cancels. A second SIGTERM or SIGINT ends the process at once.
pub(super) fn on_signals(hangup: Hangup) -> anyhow::Result<CancellationToken> {
    let stop = CancellationToken::new();
    let mut terminate = signal(SignalKind::terminate()).context("cannot watch for SIGTERM")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot watch for SIGINT")?;
    let mut hung_up = signal(SignalKind::hangup()).context("cannot watch for SIGHUP")?;
    let token = stop.clone();
    tokio::spawn(async move {
        let mut asked = false;
        loop {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
                _ = hung_up.recv() => {
                    match hangup {
                        // The shell and the kernel may both send SIGHUP, so a second SIGHUP does not force an exit.
                        Hangup::Stops => token.cancel(),
                        Hangup::Ignored => tracing::info!("SIGHUP ignored: restart the node to read the configuration again"),
                    }
                    continue;
                }
            }
            if asked {
                // Ignore a write error: the terminal may be gone.
                let _unseen = writeln!(std::io::stderr(), "everstep: second signal, exiting immediately");
                everstep_storage::fatal::exit(130);
            }
            asked = true;
            token.cancel();
        }
    });
    Ok(stop)
}

/// Calls `stop` when standard input ends or fails. The read runs on a dedicated thread, because a blocked read would
/// keep the Tokio runtime from shutting down.
pub(super) fn on_stdin_eof(stop: impl FnOnce() + Send + 'static) {
    std::thread::spawn(move || {
        std::io::copy(&mut std::io::stdin().lock(), &mut std::io::sink()).ok();
        stop();
    });
}

#[cfg(test)]
mod tests {
    use rustix::process::{Signal, getpid, kill_process};

    use super::*;

    #[tokio::test]
    async fn sighup_stops_a_development_server_but_not_a_service() {
        let development = on_signals(Hangup::Stops).expect("signals are watched");
        let service = on_signals(Hangup::Ignored).expect("signals are watched");
        kill_process(getpid(), Signal::HUP).expect("it is this process");
        development.cancelled().await;
        assert!(!service.is_cancelled());
    }
}

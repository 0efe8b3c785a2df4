//! Lets one command at a time close or reopen a server. One that went on with what it had read before a stall would take a schedule's
//! times again, or revert a user's change. The namespace's data has a random number of the latest such command.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::condition::{Condition, EXPIRY};
use crate::owner;
use crate::schedules::Resumed;
use crate::server::Server;

pub const KEY: &str = "everstep-command";
/// Has the same number once none of that command's changes is under way.
const ENDED_KEY: &str = "everstep-command-ended";
/// Follows that number if the command has left a schedule paused, which a user may then take over as after an interruption.
const LEFT_PAUSED: &str = " with paused schedules";
/// How long a command that has taken its turn at the same moment needs to notice this one's.
const TIE_TIME: Duration = Duration::from_secs(2);

pub static OWN: LazyLock<String> = LazyLock::new(|| rand::random::<u64>().to_string());

pub struct Turn {
    /// Accepts changes until another command takes its turn.
    pub server: Server,
    /// An earlier change may still arrive.
    follows_interruption: bool,
    /// The number that the data must keep.
    expected: Option<String>,
    begins: Instant,
}

impl Turn {
    /// Where the namespace's data cannot be changed, as while it is sealed, the turn only ends with the next one.
    pub async fn take(server: &Server) -> anyhow::Result<Self> {
        let mut data = owner::all_data(server).await?;
        let earlier = data.remove(KEY);
        let is_own = earlier.as_ref() == Some(&OWN);
        let is_sealed = server.is_everstep() && owner::successor(server).await?.is_some();
        let ended = data.remove(ENDED_KEY);
        let has_not_ended =
            !is_own && earlier.as_deref() != ended.as_deref().map(|it| it.trim_end_matches(LEFT_PAUSED));
        if !is_own && earlier != ended {
            server.note_interruption();
        }
        let mut follows_interruption = server.unanswered() > 0 || is_sealed || has_not_ended;
        let expected = match is_sealed {
            true => earlier,
            false => match owner::put_data(server, KEY, OWN.clone()).await {
                Err(failed) if failed.is_not_offered() => {
                    // Only the operator's word tells of an interruption here.
                    follows_interruption |= server.trusts_deadlines;
                    earlier
                }
                put => put.map(|()| Some(OWN.clone()))?,
            },
        };
        let wait = if follows_interruption {
            EXPIRY
        } else if is_own {
            Duration::ZERO
        } else {
            TIE_TIME
        };
        let kept = expected.clone();
        let lasts = Condition::new(server, move |server| {
            let kept = kept.clone();
            async move { Ok(owner::data(&server, KEY).await? == kept) }
        });
        Ok(Self { server: server.only_while(lasts), follows_interruption, expected, begins: Instant::now() + wait })
    }

    /// Waits until the changes of earlier commands have arrived or expired.
    pub async fn begin(&self) {
        self.await_interrupted().await;
        sleep_until(self.begins).await;
    }

    /// Like [`Self::begin`], for a caller that need not mind a command of the same moment.
    pub async fn await_interrupted(&self) {
        if self.follows_interruption && Instant::now() < self.begins {
            await_expiry(&self.server, self.begins).await;
        }
    }

    pub fn is_recorded(&self) -> bool {
        self.expected.as_ref() == Some(&OWN)
    }

    pub async fn lasts(&self) -> anyhow::Result<bool> {
        Ok(owner::data(&self.server, KEY).await? == self.expected)
    }

    /// Spares the next command its wait, if that is safe and possible.
    pub async fn end_after(&self, resumed: &Resumed) {
        let suffix = if resumed.delayed.is_empty() { "" } else { LEFT_PAUSED };
        let is_settled = !self.follows_interruption || Instant::now() >= self.begins;
        if is_settled && self.server.unanswered() == 0 && self.is_recorded() {
            owner::put_data(&self.server, ENDED_KEY, format!("{}{suffix}", *OWN)).await.ok();
        }
    }
}

pub async fn await_expiry(server: &Server, at: Instant) {
    eprintln!("waiting until the requests of an earlier command to {server} have expired");
    sleep_until(at).await;
}

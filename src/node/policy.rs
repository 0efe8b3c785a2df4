//! Makes a running node follow its cluster's policy (docs/policy.md): replaces the authenticator, the backup's tasks and the
//! archive whenever their sections change. A section that this node cannot follow is a problem in its status, and is tried again.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use everstep_archive::{Archive, CurrentArchive};
use everstep_auth::{Authentication, Authenticator};
use everstep_backup::{self as backup, Fence, Keys, Source, Storage, Switch};
use everstep_base::config::policy::Sections;
use everstep_base::config::{self, Auth, Backup, Config, Login};
use everstep_base::periodic;
use everstep_cluster::tasks::Tasks;
use everstep_cluster::{SYSTEM_SHARD, Server};
use everstep_raft::LogHoldOptions;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use proto::everstep::admin::v1::PolicyStatus;
use statemachine::tables;
use tokio::sync::watch;
use tokio_util::sync::DropGuard;

use crate::api_keys;

const RETRY_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct Follower {
    server: Arc<Server>,
    tasks: Tasks,
    /// This node, from which the backup learns of the others.
    source: Source,
    archive: Arc<CurrentArchive>,
    pub(crate) authentication: Authentication,
    pub(crate) switch: Arc<Switch>,
    /// The sections that the authenticator has, and the guard of its task.
    followed_auth: Mutex<Option<(Auth, Login, Option<DropGuard>)>>,
    /// True once the backup storage, if there is one, has let this node accept writes.
    is_checked: watch::Sender<bool>,
}

/// A background task for a storage, and the settings that it was started with.
struct Running<S> {
    settings: S,
    /// Why the storage cannot be opened.
    error: Option<String>,
    _task: Option<DropGuard>,
}

/// Fails if a node with this file could not follow the sections, which belong to a cluster that runs.
pub(crate) fn check_sections(file: &Config, sections: &Sections) -> anyhow::Result<()> {
    let followed = file.with_policy(sections)?;
    if (&followed.auth, &followed.login) != (&file.auth, &file.login) {
        everstep_auth::check_files(&followed.auth, &followed.login)?;
    }
    let storages = [
        ("backup", &followed.backup.storage, &followed.backup.key_files, &file.backup.storage),
        ("archive", &followed.archive.storage, &followed.archive.key_files, &file.archive.storage),
    ];
    for (section, storage, key_files, _) in storages.into_iter().filter(|(_, storage, _, own)| storage != own) {
        storage.as_deref().map(Storage::open_existing).transpose().with_context(|| format!("{section}.storage"))?;
        Keys::read(key_files).with_context(|| format!("{section}.key_files"))?;
    }
    Ok(())
}

/// Tries the files and storages that a change of the policy brings, so that a mistake replaces nothing that works.
pub(crate) fn try_policy(server: Arc<Server>, wanted: Config) -> BoxFuture<'static, anyhow::Result<()>> {
    Box::pin(async move {
        let current = server.directory.live.cluster();
        everstep_auth::check_files(&wanted.auth, &wanted.login)?;
        if wanted.backup != current.backup
            && let Some(storage) = backup::open_own(&wanted.backup)?
        {
            storage.check_keys().await.context("backup.storage")?;
        }
        if wanted.archive != current.archive
            && let Some(storage) = Archive::open_storage(&wanted.archive)?
        {
            storage.check_keys().await.context("archive.storage")?;
            let rows = server.directory.local(SYSTEM_SHARD).context("this node is starting")?;
            let namespaces = tables::namespaces(&rows, None, usize::MAX)?;
            drop(rows);
            let archive = Archive::new(server, Some(storage), wanted.archive.delay, 0);
            for namespace in namespaces.iter().filter(|it| it.archival.as_ref().is_some_and(|it| it.root.is_some())) {
                archive.check_storage(namespace).await.context("archive.storage: copy the archive there first")?;
            }
        }
        Ok(())
    })
}

impl Follower {
    /// Must be called before the node's shards start. Until the node knows the policy, it keeps its log as if for a backup, and
    /// admits only whom its own file admits.
    pub(crate) fn new(server: Arc<Server>, tasks: Tasks, source: Source, archive: Arc<CurrentArchive>) -> Arc<Self> {
        let file = server.directory.live.file.clone();
        let undecided = Some(Arc::new(Authenticator::undecided(api_keys::store(&server.router))));
        let hold = LogHoldOptions { bytes_max: file.backup.log_bytes_max, is_continuous: true };
        match file.backup.storage {
            Some(_) => server.hold_logs(hold),
            None => server.groups.hold_logs(hold),
        }
        let (switch, followed_auth, is_checked) = (Switch::new(server.clone()), Mutex::default(), Default::default());
        let follower = Self {
            server,
            tasks,
            source,
            archive,
            authentication: undecided.into(),
            switch,
            followed_auth,
            is_checked,
        };
        if file.auth.required {
            follower.follow_auth(&file);
        }
        Arc::new(follower)
    }

    /// Takes what the node's replica of the system shard says, before the node has caught up.
    pub(crate) fn follow_stored(&self) {
        let directory = &self.server.directory;
        directory.update_settings();
        let config = directory.live.cluster();
        if config.backup.storage.is_some() {
            directory.set_unchecked(true);
        }
        if directory.cluster().is_some() {
            self.follow_auth(&config);
        }
    }

    /// Follows the policy from now on. Returns when the node may accept writes.
    pub(crate) async fn start(self: &Arc<Self>, is_new: bool) -> anyhow::Result<()> {
        let directory = &self.server.directory;
        ensure!(
            !self.server.neglects_lease(is_new).await?
                || directory.live.cluster().backup.storage.is_some()
                || directory.policy().is_some(),
            "backup.storage is missing, but standbys rely on this cluster's lease there: copy [backup] from another node. To end \
             the lease, stop all standbys, and run `everstep cluster upgrade` and `everstep standby remove`"
        );
        self.tasks.spawn("policy", self.clone().follow());
        Ok(self.is_checked.subscribe().wait_for(|is_checked| *is_checked).await.map(drop)?)
    }

    async fn follow(self: Arc<Self>) {
        let directory = &self.server.directory;
        let (mut changed, mut before) = (directory.row_versions.watch_cluster(), None);
        let (mut backup, mut fence, mut archive) = (None, None, None);
        loop {
            // In this order, the version is never newer than the settings.
            let policy = directory.policy();
            directory.update_settings();
            let (file, config) = (&directory.live.file, directory.live.cluster());
            self.follow_auth(&config);
            let errors = [
                self.follow_backup(&config.backup, &mut backup),
                self.follow_archive(&config.archive, &mut archive),
                self.follow_fence(&config.backup, &mut fence).await,
            ];
            let readable = policy.as_ref().map_or(Ok(()), |policy| file.with_policy(&policy.sections).map(drop));
            let checked = readable.and_then(|()| everstep_auth::check_files(&config.auth, &config.login));
            let error = checked.err().map(|error| format!("{error:#}")).or_else(|| errors.into_iter().flatten().next());
            let status = policy.map(|policy| PolicyStatus {
                version: policy.version,
                error: error.clone().unwrap_or_default(),
                overridden: file.overridden_by(&policy.sections),
            });
            if let Some(status) = status.clone().filter(|_| status != before) {
                log(&status);
                self.server.note_policy(status);
            }
            before = status;
            tokio::select! {
                _ = changed.changed() => {}
                () = periodic::wait(RETRY_INTERVAL), if error.is_some() => {}
            }
        }
    }

    fn follow_auth(&self, config: &Config) {
        let mut followed = self.followed_auth.lock();
        if followed.as_ref().is_some_and(|(auth, login, _)| (auth, login) == (&config.auth, &config.login)) {
            return;
        }
        let authenticator = config.auth.required.then(|| {
            config.auth.warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
            let auth = Auth { may_lack_audience: config.insecure, ..config.auth.clone() };
            Arc::new(Authenticator::new(&auth, &config.login, api_keys::store(&self.server.router)))
        });
        let reload =
            |current: Arc<Authenticator>| self.spawn("keys of tokens", async move { current.keep_current().await });
        *followed = Some((config.auth.clone(), config.login.clone(), authenticator.clone().map(reload)));
        self.authentication.set(authenticator);
    }

    /// Starts the copying again, unless it runs with these settings. Returns why it cannot.
    fn follow_backup(&self, settings: &Backup, running: &mut Option<Running<Backup>>) -> Option<String> {
        if running.as_ref().is_some_and(|it| it.settings == *settings && it.error.is_none()) {
            return None;
        }
        let hold = LogHoldOptions { bytes_max: settings.log_bytes_max, is_continuous: settings.storage.is_some() };
        match running.take().is_some_and(|it| it.settings.storage == settings.storage) {
            true => self.server.groups.hold_logs(hold),
            false => self.server.hold_logs(hold),
        }
        let opened = self.open_backup(settings);
        let error = opened.as_ref().err().map(|error| format!("{error:#}"));
        let _task = opened.ok().flatten().map(|storage| {
            let copies = backup::archive(settings.clone(), storage, self.source.clone(), self.server.clone());
            let mut is_checked = self.is_checked.subscribe();
            self.spawn("backup", async move {
                is_checked.wait_for(|is_checked| *is_checked).await.ok();
                copies.await;
            })
        });
        running.insert(Running { settings: settings.clone(), error, _task }).error.clone()
    }

    /// Without its storage, the archive fails each upload, so that retention keeps the runs.
    fn follow_archive(
        &self,
        settings: &config::Archive,
        running: &mut Option<Running<config::Archive>>,
    ) -> Option<String> {
        let own = &self.server.directory.live.file.archive;
        if running.as_ref().map_or(own == settings, |it| it.settings == *settings && it.error.is_none()) {
            return None;
        }
        let opened = Archive::open_storage(settings);
        let error = opened.as_ref().err().map(|error| format!("{error:#}"));
        self.archive.replace(opened.unwrap_or_default(), settings.delay);
        running.insert(Running { settings: settings.clone(), error, _task: None }).error.clone()
    }

    fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) -> DropGuard {
        let stop = self.tasks.stopping().child_token();
        self.tasks.spawn_until(name, &stop, task);
        stop.drop_guard()
    }

    /// During a change of keys, the policy may still name files that this node's own file has replaced.
    fn open_backup(&self, settings: &Backup) -> anyhow::Result<Option<Arc<Storage>>> {
        let own = &self.server.directory.live.file.backup;
        let may_stand_in = own.storage == settings.storage && !own.key_files.is_empty();
        backup::open_own(settings).or_else(|error| if may_stand_in { backup::open_own(own) } else { Err(error) })
    }

    /// Likewise for the checks for a promoted standby. Claims need no key, so a node that cannot copy is fenced like any other.
    async fn follow_fence(
        &self,
        backup: &Backup,
        running: &mut Option<Running<(Backup, Option<bool>)>>,
    ) -> Option<String> {
        let server = &self.server;
        let has_standby = server.directory.policy().map(|policy| policy.has_standby);
        let settings = (backup.clone(), has_standby);
        let open = || backup.storage.as_deref().map(Storage::open).transpose();
        if let Some(same) =
            running.as_ref().filter(|it| it.settings == settings && (it.error.is_none() || open().is_err()))
        {
            return same.error.clone();
        }
        let had_standby = running.take().is_some_and(|it| it.settings.1 != Some(false));
        if has_standby == Some(false) {
            server.forget_standby().await;
            if had_standby {
                server.set_unchecked(false);
            }
        }
        let opened = open();
        let error = opened.as_ref().err().map(|error| format!("backup.storage: {error:#}"));
        let storage = opened.ok().flatten().map(Arc::new);
        self.switch.set_storage(storage.clone());
        if storage.is_none() {
            server.set_unchecked(has_standby == Some(true));
            self.is_checked.send_replace(true);
        }
        let (is_checked, interval) = (self.is_checked.clone(), backup.log_every);
        let fence = storage.map(|storage| Fence::new(storage, server.clone()));
        let _task = fence.map(|fence| self.spawn("fence", keep_fenced(fence, is_checked, interval)));
        running.insert(Running { settings, error, _task }).error.clone()
    }
}

async fn keep_fenced(fence: Fence, is_checked: watch::Sender<bool>, interval: Duration) {
    let watch = async {
        if !*is_checked.borrow() {
            fence.wait_until_checked().await;
            is_checked.send_replace(true);
        }
        fence.watch(interval).await;
    };
    tokio::join!(fence.give_up_unwanted_lease(), watch);
}

fn log(PolicyStatus { version, error, overridden }: &PolicyStatus) {
    if error.is_empty() {
        tracing::info!(version, "following the cluster's policy");
    } else {
        tracing::error!(error, "cannot follow the cluster's policy");
    }
    if !overridden.is_empty() {
        tracing::warn!(
            sections = overridden.join(", "),
            "this node's file differs from the cluster's policy: see docs/policy.md"
        );
    }
}

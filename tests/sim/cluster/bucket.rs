//! The simulated bucket. Each machine's way to it can fail by itself.

use std::fmt;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryFutureExt, TryStreamExt};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::faults::{BucketFault, Fault};
use crate::world;

pub const LOCATION: &str = "s3://backups/orders";
/// The time after which the server's HTTP client gives up.
const SILENCE_MAX: Duration = Duration::from_secs(30);

static OBJECTS: LazyLock<Mutex<Arc<InMemory>>> = LazyLock::new(Mutex::default);
static KEY_FILES: OnceLock<Vec<PathBuf>> = OnceLock::new();

/// Returns the key files of all backups. Two of seven seeds have one.
pub fn key_files() -> &'static [PathBuf] {
    KEY_FILES.get().expect("the bucket is installed")
}

pub fn install(seed: u64) {
    let key_file = concat!(env!("CARGO_MANIFEST_DIR"), "/cluster/backup-key.txt");
    KEY_FILES.get_or_init(|| Vec::from_iter([1, 6].contains(&(seed % 7)).then(|| key_file.into())));
    everstep_backup::Storage::simulate_buckets(Arc::new(Bucket));
}

pub fn image() -> InMemory {
    OBJECTS.lock().fork()
}

pub async fn remove(name: &str) {
    let objects = OBJECTS.lock().clone();
    objects.delete(&format!("orders/{name}").into()).await.expect("it is in memory");
}

pub fn set_back(image: InMemory) {
    world::note("the bucket is set back");
    *OBJECTS.lock() = Arc::new(image);
}

#[derive(Debug)]
struct Bucket;

#[derive(Clone, Copy, PartialEq)]
enum Request {
    Read,
    Write,
    List,
}

/// Carries a request to the objects, or fails as the current machine's way to them does.
async fn reach(request: Request) -> Result<Arc<InMemory>> {
    let fault = world::with(|world| {
        world.faults.iter().find_map(|fault| match fault {
            Fault::Bucket(node, fault) if *node == world.current => Some(*fault),
            _ => None,
        })
    });
    let (millis, failure) = match fault {
        Some(BucketFault::Refuses) => (20, Some(ErrorKind::PermissionDenied)),
        Some(BucketFault::Full) if request == Request::Write => (20, Some(ErrorKind::StorageFull)),
        Some(BucketFault::RefusesLists) if request == Request::List => (20, Some(ErrorKind::PermissionDenied)),
        Some(BucketFault::Hangs) => (SILENCE_MAX.as_millis() as u64, Some(ErrorKind::TimedOut)),
        Some(BucketFault::Slow(millis)) => (millis, None),
        Some(BucketFault::Full | BucketFault::RefusesLists) | None => (5, None),
    };
    sleep(Duration::from_millis(millis) + world::up_to(30)).await;
    match failure {
        Some(kind) => Err(Error::Generic { store: "bucket", source: io::Error::from(kind).into() }),
        None => Ok(OBJECTS.lock().clone()),
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(LOCATION)
    }
}

#[tonic::async_trait]
impl ObjectStore for Bucket {
    async fn put_opts(&self, location: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        reach(Request::Write).await?.put_opts(location, payload, options).await
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        reach(Request::Write).await?.put_multipart_opts(location, options).await
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        reach(Request::Read).await?.get_opts(location, options).await
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        stream::once(reach(Request::Read).map_ok(|objects| objects.delete_stream(locations))).try_flatten().boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let prefix = prefix.cloned();
        stream::once(reach(Request::List).map_ok(move |objects| objects.list(prefix.as_ref()))).try_flatten().boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        reach(Request::List).await?.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        reach(Request::Write).await?.copy_opts(from, to, options).await
    }
}

//! Storage in memory, with the flaws that some S3-compatible services have.

use std::fmt;
use std::sync::Arc;

use futures::stream::{self, BoxStream, StreamExt};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore, PutMode,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};

use super::Storage;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Flaw {
    IgnoresConditions,
    RefusesConditions,
    /// Listings lag behind the writes without end.
    ListsNothing,
}

impl Flaw {
    pub(super) fn storage(self) -> Storage {
        Storage::new(Arc::new(FlawedStore { objects: InMemory::new(), flaw: self }), "s3://flawed", None)
    }
}

#[derive(Debug)]
struct FlawedStore {
    objects: InMemory,
    flaw: Flaw,
}

impl fmt::Display for FlawedStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.flaw)
    }
}

#[tonic::async_trait]
impl ObjectStore for FlawedStore {
    async fn put_opts(&self, location: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        match self.flaw {
            Flaw::IgnoresConditions => self.objects.put_opts(location, payload, PutMode::Overwrite.into()).await,
            Flaw::RefusesConditions if options.mode != PutMode::Overwrite => {
                Err(Error::NotSupported { source: "501 Not Implemented".into() })
            }
            _ => self.objects.put_opts(location, payload, options).await,
        }
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.objects.put_multipart_opts(location, options).await
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.objects.get_opts(location, options).await
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        self.objects.delete_stream(locations)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        match self.flaw {
            Flaw::ListsNothing => stream::empty().boxed(),
            _ => self.objects.list(prefix),
        }
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.objects.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.objects.copy_opts(from, to, options).await
    }
}

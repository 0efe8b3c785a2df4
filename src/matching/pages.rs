//! Keeps the pages of a large workflow task completion until its last page arrives, which a load balancer may send to
//! another node. The worker sends all pages again if one is lost.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use everstep_base::boxed;
use proto::everstep::peer::v1::TakePageRequest;

use super::types::span::SECOND;
use super::{Call, Matching, Reply};

/// After this long without a further page, a completion is dropped.
const KEPT_FOR: i64 = 30 * SECOND;
/// What a page counts at least, so that the limit on bytes also limits their number.
const PAGE_BYTES_MIN: usize = 16 << 10;

/// For each task token, the time of the latest page, and the pages by number.
#[derive(Debug, Default)]
pub(super) struct Pages(HashMap<Bytes, (i64, BTreeMap<i32, Bytes>)>);

impl Pages {
    pub(super) fn prune(&mut self, now: i64) {
        self.0.retain(|_, (time, pages)| now < *time + KEPT_FOR && !pages.is_empty());
    }
}

impl Matching {
    /// Keeps a page. If all pages would exceed `bytes_max`, drops those of this task instead, and returns false.
    pub fn keep_page(&self, task_token: &[u8], number: i32, page: Bytes, bytes_max: usize) -> bool {
        self.with_inner(|inner, now| {
            let all = &mut inner.core.pages.0;

            let (time, pages) = all.entry(Bytes::copy_from_slice(task_token)).or_default();
            *time = now;
            pages.insert(number, page);
            let bytes: usize =
                all.values().flat_map(|(_, pages)| pages.values()).map(|page| page.len().max(PAGE_BYTES_MIN)).sum();
            if bytes > bytes_max {
                all.remove(task_token);
            }
            bytes <= bytes_max
        })
    }

    /// Removes a page from the node that has it.
    #[boxed]
    pub async fn take_page(&self, task_token: Bytes, number: i32) -> Option<Bytes> {
        let request = TakePageRequest { task_token, number };
        if let Some(page) = self.take_page_here(&request) {
            return Some(page);
        }
        let page = |reply| if let Reply::TakePage(response) = reply { response.page } else { None };
        self.call_others(Call::TakePage(request)).await.into_iter().find_map(page)
    }

    pub(super) fn take_page_here(&self, request: &TakePageRequest) -> Option<Bytes> {
        self.with_inner(|inner, _| inner.core.pages.0.get_mut(&request.task_token)?.1.remove(&request.number))
    }
}

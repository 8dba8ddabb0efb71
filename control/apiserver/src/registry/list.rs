//! Lists, from the cache or from the store as of an older revision.

use std::sync::Arc;

use sampan_api::status::Status;
use sampan_store::{RangeRequest, Revision, Storage};

use super::Registry;
use crate::cacher::{Listing, Object, Page, Selection, Subscription};
use crate::errors::storage_status;

/// How many objects are read from the store at a time where a selector may drop some.
const BATCH: usize = 500;

/// How new a list must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Consistency {
    /// Whatever is at hand.
    Any,
    /// Every acknowledged write is in it.
    Newest,
    /// At least this revision.
    NotOlderThan(u64),
    /// This very revision.
    Exact(u64),
}

/// What to list.
#[derive(Clone, Debug)]
pub(crate) struct ListRequest {
    /// Which objects.
    pub(crate) selection: Selection,
    /// How new.
    pub(crate) consistency: Consistency,
    /// At most so many; 0 is all.
    pub(crate) limit: usize,
    /// Only keys from this one on.
    pub(crate) from: Option<String>,
}

impl Registry {
    /// Lists objects.
    pub(crate) async fn list(&self, request: &ListRequest) -> Result<Listing, Status> {
        let page = Page { limit: request.limit, from: request.from.as_deref() };
        match request.consistency {
            Consistency::Any => {}
            Consistency::Newest => self.caches.wait_current().await?,
            Consistency::NotOlderThan(revision) => self.caches.wait_for(revision).await?,
            Consistency::Exact(revision) => {
                self.caches.wait_for(revision).await?;
                // The following pages of a list come from the cache too, as long as no object of the kind changes.
                if page.from.is_some() && self.cacher.changed() <= revision {
                    let listing = self.cacher.list(&request.selection, page);
                    if self.cacher.changed() <= revision {
                        return Ok(Listing { revision, ..listing });
                    }
                }
                return self.list_at(request, revision).await;
            }
        }
        Ok(self.cacher.list(&request.selection, page))
    }

    /// Follows the changes after a revision; 410 if they are no longer known.
    pub(crate) async fn resume(&self, selection: Selection, revision: u64) -> Result<Subscription, Status> {
        self.caches.resume(&self.cacher, &self.prefix, selection, revision).await
    }

    async fn list_at(&self, request: &ListRequest, revision: u64) -> Result<Listing, Status> {
        let filtered = request.selection.is_filtered();
        let within = format!("{}{}", self.prefix, request.selection.key_prefix());
        // One more than wanted shows where the next page begins.
        let batch = if request.limit == 0 || filtered { BATCH } else { request.limit.saturating_add(1) };
        let mut range = RangeRequest::prefix(within).at(Revision(revision)).limit(batch);
        if let Some(from) = &request.from {
            range.start = format!("{}{from}", self.prefix).into();
        }
        let mut listing = Listing { revision, ..Listing::default() };
        let (page, mut bytes) = (self.caches.limits.page, 0);
        loop {
            let found =
                self.storage.range_within(range.clone(), page).await.map_err(|e| storage_status(&e))?;
            for (index, kv) in found.kvs.iter().enumerate() {
                let Some(key) = std::str::from_utf8(&kv.key).ok().and_then(|k| k.strip_prefix(&self.prefix))
                else {
                    continue;
                };
                let object = Object::from_stored(&*self.strategy, key, &kv.value, kv.mod_revision.0)
                    .map_err(|_| Status::internal(format!("failed to read the stored object {key:?}")))?;
                if !request.selection.matches(&*self.strategy, &object) {
                    continue;
                }
                if request.limit > 0 && (listing.objects.len() == request.limit || bytes >= page) {
                    listing.next = Some(key.to_owned());
                    let seen = u64::try_from(index).unwrap_or_default();
                    listing.remaining = (!filtered).then(|| found.count.saturating_sub(seen));
                    return Ok(listing);
                }
                // A list without a limit goes on beyond the size of a page, as the cache would keep it.
                let is_beyond = bytes >= page;
                bytes += object.size();
                object.set_valid_at(revision);
                listing.objects.push(Arc::new(if is_beyond { self.cacher.shrink(object) } else { object }));
            }
            match range.after(&found) {
                Some(rest) => range = rest,
                None => return Ok(listing),
            }
        }
    }
}

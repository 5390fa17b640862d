//! Lists locks a page at a time.

use std::{collections::BTreeMap, sync::Arc};

use fencelock_core::{ListRequest, LockName};

use super::one_shot;
use crate::{
    engine::Context,
    types::{Error, ErrorKind, Inspection},
};

/// These limit memory use, and stop a store whose cursor never ends.
const MAX_LOCKS: usize = 1_000_000;
const MAX_PAGES: usize = 100_000;

/// A listing in progress, created by [`Client::scan`](crate::Client::scan).
#[derive(Debug)]
#[must_use = "a scan does nothing until you call `next_page` or `collect`"]
pub struct Scan {
    context: Arc<Context>,
    request: ListRequest,
    is_done: bool,
}

impl Scan {
    pub(crate) fn new(context: Arc<Context>, prefix: &[u8]) -> Self {
        let mut request = ListRequest::new(prefix);
        request.limit = ListRequest::MAX_LIMIT;
        Self { context, request, is_done: false }
    }

    /// Returns the next page, or `None` after the last. Pages may be empty or repeat names.
    ///
    /// # Errors
    ///
    /// Returns the store's error. The next call retries the same page.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn next_page(&mut self) -> Result<Option<Vec<(LockName, Inspection)>>, Error> {
        if self.is_done {
            return Ok(None);
        }

        let context = &self.context;
        context.check_open()?;
        let page = one_shot::read(context, |by| context.store.list(&self.request, by)).await?;
        self.is_done = page.next.is_none();
        self.request.cursor = page.next;

        let mut locks = Vec::new();
        for (name, state) in page.locks {
            if let Some(state) = Inspection::of(state) {
                locks.push((name, state));
            }
        }
        Ok(Some(locks))
    }

    /// Reads the remaining pages into a sorted list, passing its length to `progress` after each.
    ///
    /// # Errors
    ///
    /// Same as [`Client::list`](crate::Client::list).
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn collect(
        mut self,
        mut progress: impl FnMut(usize),
    ) -> Result<Vec<(LockName, Inspection)>, Error> {
        let mut locks = BTreeMap::new();
        for _ in 0..MAX_PAGES {
            let page = self.next_page().await?;
            locks.extend(page.unwrap_or_default());
            progress(locks.len());

            if self.is_done {
                return Ok(locks.into_iter().collect());
            }
            if locks.len() > MAX_LOCKS {
                break;
            }
        }

        let what = format!("more than {} locks match; use a longer prefix", locks.len());
        Err(Error::new(ErrorKind::Unsupported, what).with_store(&self.context.display))
    }
}

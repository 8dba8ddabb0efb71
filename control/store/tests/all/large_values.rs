//! Large values come in pieces of bounded size.

use futures::StreamExt;
use sampan_store::{MemoryStore, Op, RangeRequest, Revision, Storage, Txn, WatchRequest};

async fn store_with_values() -> MemoryStore {
    let store = MemoryStore::new();
    for key in 0..10 {
        let put = Op::Put { key: format!("/{key}").into(), value: vec![0; 300 << 10].into() };
        store.txn(Txn { success: vec![put], ..Txn::default() }).await.unwrap();
    }
    store
}

#[tokio::test]
async fn a_page_ends_with_the_value_that_fills_it() {
    let page = store_with_values().await.range_within(RangeRequest::prefix("/"), 1 << 20).await.unwrap();
    assert_eq!((page.kvs.len(), page.more, page.count), (4, true, 10));
}

#[tokio::test]
async fn a_watch_that_is_behind_gets_small_batches_without_gaps() {
    let store = store_with_values().await;
    let request = WatchRequest { start: "/".into(), end: Some("0".into()), from: Revision(1) };
    let batches = store.watch(request).await.unwrap().take(5);
    let seen: Vec<_> =
        batches.map(Result::unwrap).map(|batch| (batch.revision.0, batch.events.len())).collect().await;
    assert_eq!(seen, [(2, 2), (4, 2), (6, 2), (8, 2), (10, 2)]);
}

//! Many writes at once, in batches that grow.

use std::future::Future;

use tokio::task::JoinSet;

/// The most writes at a time. Each holds its object, which may have a megabyte.
const MAX_BATCH: usize = 16;

/// Runs `make` `count` times, in batches that double as long as all goes well: what the API refuses once
/// it will refuse a thousand times. `make` gets the number of the object that it makes. Returns what was
/// made and the first failure.
pub(crate) async fn slow_start<T, E, Fut>(count: usize, make: impl Fn(usize) -> Fut) -> (Vec<T>, Option<E>)
where
    T: Send + 'static,
    E: Send + 'static,
    Fut: Future<Output = Result<T, E>> + Send + 'static,
{
    let (mut made, mut failed, mut batch) = (Vec::with_capacity(count), None, 1);
    while made.len() < count && failed.is_none() {
        let mut tasks: JoinSet<_> = (made.len()..count.min(made.len() + batch)).map(&make).collect();
        while let Some(ended) = tasks.join_next().await {
            match ended {
                Ok(Ok(one)) => made.push(one),
                Ok(Err(error)) => failed = failed.or(Some(error)),
                // It panicked: the next attempt starts over.
                Err(_) => return (made, failed),
            }
        }
        batch = (batch * 2).min(MAX_BATCH);
    }
    (made, failed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[tokio::test]
    async fn batches_double_until_something_fails() {
        for (count, first_refused, made, tried) in
            [(100, 1000, 100, 100), (100, 0, 0, 1), (100, 5, 5, 7), (3, 2, 2, 3)]
        {
            let tries = Arc::new(AtomicUsize::new(0));
            let counter = tries.clone();
            let (done, failed) = slow_start(count, |_| {
                let n = counter.fetch_add(1, Ordering::SeqCst);
                async move { if n < first_refused { Ok(n) } else { Err("refused") } }
            })
            .await;
            assert_eq!((done.len(), tries.load(Ordering::SeqCst)), (made, tried), "{count} {first_refused}");
            assert_eq!(failed.is_some(), made < count);
        }
    }
}

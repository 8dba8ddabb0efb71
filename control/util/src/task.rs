//! Starts tasks.

use futures::FutureExt as _;
use tokio::task::JoinHandle;

/// `tokio::spawn`, which is compiled four times for each type of future, with a boxed one.
///
/// # Panics
/// Outside a tokio runtime.
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(future.boxed())
}

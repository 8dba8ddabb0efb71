//! Starts tasks.
//!
//! Generic and `async` code is compiled again for each type, and in each crate that uses it. So wherever many types
//! meet one large piece of code, they are boxed first: tasks here, and likewise watches, work queues and the types of
//! hyper.

use futures::FutureExt as _;
use tokio::task::JoinHandle;

/// `tokio::spawn`, which is compiled four times for each type of future, with a boxed one.
///
/// # Panics
/// Outside a tokio runtime.
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(future.boxed())
}

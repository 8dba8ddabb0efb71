//! Passes a result to a guest page by page: by a cursor of `sampan:sqlite`, or as a stream of WASI 0.3.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::StreamExt as _;
use futures::stream::BoxStream;
use sampan_wasi::Slot;
use wasmtime::component::{Destination, Resource, StreamProducer, StreamResult, VecBuffer};
use wasmtime::{Result, StoreContextMut};

use self::bindings::sampan::sqlite::streaming;
use super::rows::Rows;
use super::{Connection, Error, QueryResult, RowResult, Value, next_rows};
use crate::guest::Guest;
use crate::interfaces::delete;

/// The types and traits that wasmtime generates.
#[allow(unreachable_pub, dead_code, reason = "generated code")]
pub(in crate::interfaces) mod bindings {
    wasmtime::component::bindgen!({
        path: "../../sdk/wit",
        interfaces: "import sampan:sqlite/streaming@0.1.0;",
        imports: { default: async | trappable },
        with: {
            "fermyon:spin/sqlite": crate::interfaces::sqlite::bindings::fermyon::spin::sqlite,
            "sampan:sqlite/streaming.cursor": crate::interfaces::sqlite::streaming::Cursor,
        },
    });
}

/// The rest of a result.
#[allow(unreachable_pub, reason = "the generated bindings export it")]
pub struct Cursor(Rows);

impl streaming::Host for Guest {
    async fn query(
        &mut self,
        connection: Resource<Connection>,
        statement: String,
        parameters: Vec<Value>,
        max_bytes: u64,
    ) -> Result<Result<(QueryResult, Option<Resource<Cursor>>), Error>> {
        let connection = self.table().get(&connection)?.clone();
        let parent = self.outgoing.span.get();
        let begin = async {
            let mut result = connection.query(parent, statement, parameters, max_bytes).await?;
            Ok((next_rows(&mut result).await?, result))
        };
        let (rows, mut rest) = match begin.await {
            Ok(begun) => begun,
            Err(error) => return Ok(Err(error)),
        };
        let columns = std::mem::take(&mut rest.columns);
        let cursor = if rest.has_more() { Some(self.table().push(Cursor(rest))?) } else { None };
        Ok(Ok((QueryResult { columns, rows }, cursor)))
    }
}

impl streaming::HostCursor for Guest {
    async fn next(&mut self, cursor: Resource<Cursor>) -> Result<Result<Vec<RowResult>, Error>> {
        Ok(next_rows(&mut self.table().get_mut(&cursor)?.0).await.map_err(Error::from))
    }

    async fn drop(&mut self, cursor: Resource<Cursor>) -> Result<()> {
        delete(self, cursor)
    }
}

/// The pages of a result. One that cannot be read traps, because the guest may have heard of the statement's success.
pub(super) struct Producer(BoxStream<'static, io::Result<Vec<RowResult>>>);

impl Producer {
    pub(super) fn new(result: Rows) -> Self {
        let next = |mut result: Rows| async {
            if !result.has_more() {
                return Ok(None);
            }
            Ok(Some((next_rows(&mut result).await?, result)))
        };
        Self(futures::stream::try_unfold(result, next).boxed())
    }
}

impl StreamProducer<Slot> for Producer {
    type Item = RowResult;
    type Buffer = VecBuffer<RowResult>;

    fn poll_produce<'a>(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        mut store: StoreContextMut<'a, Slot>,
        mut destination: Destination<'a, RowResult, Self::Buffer>,
        finish: bool,
    ) -> Poll<Result<StreamResult>> {
        if destination.remaining(&mut store)? == Some(0) {
            return Poll::Ready(Ok(StreamResult::Completed));
        }
        Poll::Ready(match self.0.poll_next_unpin(cx) {
            Poll::Pending if finish => Ok(StreamResult::Cancelled),
            Poll::Pending => return Poll::Pending,
            Poll::Ready(None) => Ok(StreamResult::Dropped),
            Poll::Ready(Some(page)) => {
                destination.set_buffer(page?.into());
                Ok(StreamResult::Completed)
            }
        })
    }
}

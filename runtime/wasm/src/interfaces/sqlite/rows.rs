//! The result of a statement. SQLite produces it at its own speed and then unlocks the database, so a slow reader stops no writer.
//! What does not fit into a little memory waits in a file without a name, in the container's `/tmp`.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use sampan_resources::Lease;

use super::protocol::Value;
use crate::container::Container;
use crate::fs::{Handle, Position};

/// What a value and its share of a row take in memory beside its content.
const VALUE_BYTES: u64 = 48;

/// See the module's description.
#[derive(Default)]
pub(super) struct Rows {
    pub columns: Vec<String>,
    /// Whether they come from a statement that writes. They stay in memory then, because a full disk must not lose them.
    pub is_of_write: bool,
    /// Further pages go to the file once so many bytes are in memory.
    memory_bytes: u64,
    pages: VecDeque<Page>,
    file: Option<(Arc<Handle>, Lease)>,
    /// The size of all pages, and the number of their values.
    bytes: u64,
    values: u64,
}

enum Page {
    InMemory(Bytes),
    InFile { offset: u64, length: usize },
}

impl Rows {
    pub(super) fn new(memory_bytes: u64) -> Self {
        Self { memory_bytes, ..Self::default() }
    }

    /// Adds a page with so many values.
    pub(super) async fn add(&mut self, container: &Container, page: Bytes, values: u64) -> io::Result<()> {
        let offset = self.bytes;
        self.bytes += page.len() as u64;
        self.values += values;
        if page.is_empty() {
            return Ok(());
        }
        if offset < self.memory_bytes || self.is_of_write {
            self.pages.push_back(Page::InMemory(page));
            return Ok(());
        }
        let (file, _) = match &mut self.file {
            Some(file) => file,
            absent => absent.insert(create_file(container).await?),
        };
        let mut written = 0;
        while written < page.len() {
            written += file.write(Position::At(offset + written as u64), page.slice(written..)).await?.0;
        }
        self.pages.push_back(Page::InFile { offset, length: page.len() });
        Ok(())
    }

    pub(super) fn with_columns(self, columns: Vec<String>) -> Self {
        Self { columns, ..self }
    }

    /// The memory that all rows together would take.
    pub(super) fn decoded_bytes(&self) -> u64 {
        self.bytes + self.values * VALUE_BYTES
    }

    pub(super) fn has_more(&self) -> bool {
        !self.pages.is_empty()
    }

    /// The rows of the next page; none at the end.
    pub(super) async fn next(&mut self) -> io::Result<Vec<Vec<Value>>> {
        let page = match (self.pages.front(), &self.file) {
            (Some(Page::InMemory(page)), _) => page.clone(),
            (Some(&Page::InFile { offset, length }), Some((file, _))) => {
                let page = file.read(offset, length).await?;
                if page.len() < length {
                    return Err(ErrorKind::UnexpectedEof.into());
                }
                page.into()
            }
            _ => return Ok(Vec::new()),
        };
        let mut rows = Vec::new();
        let mut rest = &page[..];
        while !rest.is_empty() {
            let (row, later) = postcard::take_from_bytes(rest).map_err(io::Error::other)?;
            rows.push(row);
            rest = later;
        }
        // After an error the page stays, so that no caller misses its rows.
        self.pages.pop_front();
        Ok(rows)
    }
}

async fn create_file(container: &Container) -> io::Result<(Arc<Handle>, Lease)> {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let descriptor = container.account.take_descriptors(1).map_err(io::Error::other)?;
    // The containers of a pod may share `/tmp`, and a crash may have left a name there.
    let name =
        format!(".sqlite-result-{}-{}", jiff::Timestamp::now().as_second(), NEXT.fetch_add(1, Relaxed));
    let created = container.launched()?.blocking(move |launch| {
        let directory = launch.writable_directory("/tmp".as_ref())?;
        let file = directory.create_file(&name)?;
        directory.remove_file(name.as_ref())?;
        Ok(file)
    });
    let failed = |error| io::Error::other(format!("failed to keep the result in /tmp: {error}"));
    Ok((Arc::new(created.await.map_err(failed)?), descriptor))
}

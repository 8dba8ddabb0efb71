//! Readings in the making, and their cartesian products. Their memory is counted before it is allocated.

use std::collections::BTreeMap;
use std::rc::Rc;

use sampan_telegraf::{Series, Tags};

use crate::format::parser::Limit;
use crate::format::{MAX_VALUES, Parsed, TOO_MANY_VALUES};
use crate::reading::{Reading, Value};

/// What a tag or a field takes besides its text.
const CELL_BYTES: usize = 64;

pub enum Cell {
    Tag(String, String),
    Field(String, Value),
}

#[derive(Default)]
pub struct Row {
    /// Of those with one name, the last counts.
    cells: Vec<Rc<Cell>>,
    /// What the cells take once the row has its own copy of them.
    bytes: usize,
    pub time: Option<i64>,
}

impl Row {
    pub fn new(limit: &mut Limit) -> Result<Self, String> {
        limit.spend(limit.reading_bytes)?;
        Ok(Self::default())
    }

    pub fn push(&mut self, cell: Cell, limit: &mut Limit) -> Result<(), String> {
        let text_bytes = match &cell {
            Cell::Tag(name, text) | Cell::Field(name, Value::String(text)) => name.len() + text.len(),
            Cell::Field(name, _) => name.len(),
        };
        limit.spend(CELL_BYTES + text_bytes)?;
        self.bytes += CELL_BYTES + text_bytes;
        self.cells.push(Rc::new(cell));
        self.check_width()
    }

    fn check_width(&self) -> Result<(), String> {
        if self.cells.len() > MAX_VALUES { Err(TOO_MANY_VALUES.into()) } else { Ok(()) }
    }

    pub fn into_parsed(self, measurement: &str, now: i64) -> Parsed {
        let mut tags = Tags::new();
        let mut fields = BTreeMap::new();
        for cell in &self.cells {
            match cell.as_ref() {
                Cell::Tag(key, text) => _ = tags.insert(key.clone(), text.clone()),
                Cell::Field(name, value) => _ = fields.insert(name.clone(), value.clone()),
            }
        }
        let series = Series { measurement: measurement.into(), tags };
        let reading =
            Reading { series, fields: fields.into_iter().collect(), time: self.time.unwrap_or(now) };
        Parsed { reading, has_timestamp: self.time.is_some() }
    }
}

/// Joins each row of `first` with each of `second`, whose values win. An empty list leaves the other as it is.
pub fn product(first: Vec<Row>, second: Vec<Row>, limit: &mut Limit) -> Result<Vec<Row>, String> {
    if first.is_empty() {
        return Ok(second);
    }
    if second.is_empty() {
        return Ok(first);
    }
    // The product takes the place of its factors.
    for row in first.iter().chain(&second) {
        limit.bytes += limit.reading_bytes + row.bytes;
    }
    let mut rows = Vec::new();
    for left in &first {
        for right in &second {
            let bytes = left.bytes + right.bytes;
            limit.spend(limit.reading_bytes + bytes)?;
            let cells = [left.cells.as_slice(), &right.cells].concat();
            let row = Row { cells, bytes, time: right.time.or(left.time) };
            row.check_width()?;
            rows.push(row);
        }
    }
    Ok(rows)
}

//! Groups fields into read requests, and finds them in the responses.

use std::ops::Range;

use sampan_guest::modbus::Table;
use serde_json::Value;

use super::{Field, factor, table_name};
use crate::codec::Codec;

const TOO_SHORT: &str = "the response is too short";

/// A read request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    pub table: Table,
    pub addresses: Range<usize>,
    /// Indices into the device's fields, by address.
    pub fields: Vec<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Optimization {
    /// Consecutive fields share a request, with the omitted ones.
    None,
    /// The same, without omitted fields at the ends.
    Shrink,
    /// Fields share a request across holes of up to so many addresses.
    MaxInsert(usize),
}

/// The addresses of a field, and its index unless it is omitted.
pub type Span = (Range<usize>, Option<usize>);

impl Block {
    /// The request for exactly these fields, which have one table.
    pub fn covering(indices: &[usize], fields: &[Field]) -> Option<Self> {
        let own = || indices.iter().filter_map(|index| fields.get(*index));
        let addresses =
            own().map(|field| field.span().start).min()?..own().map(|field| field.span().end).max()?;
        Some(Self { table: own().next()?.table, addresses, fields: indices.to_vec() })
    }

    /// The requests for the first and the second half of its fields; one request for a single field.
    pub fn halves(&self, fields: &[Field]) -> Vec<Self> {
        let halves = self.fields.chunks(self.fields.len().div_ceil(2).max(1));
        halves.filter_map(|half| Self::covering(half, fields)).collect()
    }

    /// The value of one of its fields in its response.
    pub fn decode(&self, fields: &[Field], index: usize, words: &[u16]) -> Result<Value, String> {
        let field = fields.get(index).ok_or(TOO_SHORT)?;
        let own = self.words(field.address, field.codec.kind.length(), words).ok_or(TOO_SHORT)?;
        if field.factor.is_some() && factor::is_not_implemented(field.codec, own) {
            return Err("the device marks the value as not implemented".into());
        }
        self.codec(field, words)?.decode(own)
    }

    /// The codec of one of its fields, with the scale factor in its response.
    pub fn codec(&self, field: &Field, words: &[u16]) -> Result<Codec, String> {
        let Some(address) = field.factor else { return Ok(field.codec) };
        let register = self.words(address, 1, words).and_then(<[u16]>::first).ok_or(TOO_SHORT)?;
        factor::apply(field.codec, *register)
    }

    fn words<'a>(&self, address: u16, count: u16, words: &'a [u16]) -> Option<&'a [u16]> {
        let offset = usize::from(address).checked_sub(self.addresses.start)?;
        words.get(offset..offset + usize::from(count))
    }
}

impl std::fmt::Display for Block {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {} to {}", table_name(self.table), self.addresses.start, self.addresses.end - 1)
    }
}

/// The requests for these spans. None is longer than `limit`, unless a single field is.
pub fn blocks(table: Table, mut spans: Vec<Span>, optimization: Optimization, limit: usize) -> Vec<Block> {
    let mut hole = 0;
    if let Optimization::MaxInsert(addresses) = optimization {
        hole = addresses;
        spans.retain(|(_, field)| field.is_some());
    }
    spans.sort_by_key(|(addresses, _)| addresses.start);
    // Each with the addresses from its first to its last field.
    let mut blocks = Vec::<(Block, Range<usize>)>::new();
    for (addresses, field) in spans {
        let fits = |(block, used): &(Block, Range<usize>)| {
            let first = match optimization {
                Optimization::Shrink if block.fields.is_empty() => addresses.start,
                Optimization::Shrink => used.start,
                _ => block.addresses.start,
            };
            addresses.start <= block.addresses.end + hole && addresses.end - first <= limit
        };
        if !blocks.last().is_some_and(fits) {
            blocks
                .push((Block { table, addresses: addresses.clone(), fields: Vec::new() }, addresses.clone()));
        }
        let Some((block, used)) = blocks.last_mut() else { continue };
        block.addresses.end = block.addresses.end.max(addresses.end);
        if let Some(field) = field {
            *used = if block.fields.is_empty() { addresses } else { used.start..used.end.max(addresses.end) };
            block.fields.push(field);
        }
    }
    let finish = |(block, used): (Block, _)| match optimization {
        Optimization::Shrink => Block { addresses: used, ..block },
        _ => block,
    };
    blocks.into_iter().filter(|(block, _)| !block.fields.is_empty()).map(finish).collect()
}

//! Decodes responses within fixed limits. Pure.
//!
//! The library decodes the types that do not nest. It bounds neither the depth of diagnostics and data values nor the
//! size of extension objects, so these, and the responses that contain them, are taken apart here.

use std::sync::LazyLock;

use opcua_types::{
    BinaryDecodable, Context, ContextOwned, DecodingOptions, NamespaceMap, NodeId, StatusCode,
    TypeLoaderCollection,
};

use super::{Error, Result};

/// The most bytes of a string.
pub(super) const MAX_STRING_BYTES: usize = 64 << 10;
/// The most elements of an array.
pub(super) const MAX_ELEMENTS: usize = 10_000;
/// The most elements of all arrays in a response. An element takes more memory than bytes in the response.
const MAX_TOTAL_ELEMENTS: usize = 65_536;
/// The most elements of an array in a type that the library decodes, such as an endpoint's token policies.
const MAX_INNER_ELEMENTS: usize = 256;
const MAX_DEPTH: usize = 16;

pub(super) struct Reader<'a> {
    bytes: &'a [u8],
    elements_left: usize,
    depth: usize,
}

/// The library's limits. It has no loaders for extension objects, which keeps the decoders of all its types out of the module.
pub(super) fn context() -> Context<'static> {
    static CONTEXT: LazyLock<ContextOwned> = LazyLock::new(|| {
        let options = DecodingOptions {
            max_string_length: MAX_STRING_BYTES,
            max_byte_string_length: MAX_STRING_BYTES,
            max_array_length: MAX_INNER_ELEMENTS,
            ..DecodingOptions::default()
        };
        ContextOwned::new(NamespaceMap::default(), TypeLoaderCollection::new_empty(), options)
    });
    CONTEXT.context()
}

impl<'a> Reader<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, elements_left: MAX_TOTAL_ELEMENTS, depth: 0 }
    }

    pub fn rest(&self) -> &'a [u8] {
        self.bytes
    }

    /// A value of a type that contains no variant, extension object or diagnostics.
    pub fn get<T: BinaryDecodable>(&mut self) -> Result<T> {
        T::decode(&mut self.bytes, &context()).map_err(Error::malformed)
    }

    /// The length of an array or a string. One that is null has none.
    pub fn length(&mut self) -> Result<usize> {
        let length = usize::try_from(self.get::<i32>()?).unwrap_or(0);
        // No element has less than a byte.
        if length > self.bytes.len() {
            return Err(Error::malformed("a length exceeds the message"));
        }
        Ok(length)
    }

    pub fn bytes(&mut self) -> Result<&'a [u8]> {
        let length = self.length()?;
        Ok(self.bytes.split_off(..length).unwrap_or_default())
    }

    /// A string of at most so many bytes. Controllers also send Latin-1, which must not cost the whole response.
    pub fn text(&mut self, max_bytes: usize) -> Result<String> {
        let bytes = self.bytes()?;
        Ok(String::from_utf8_lossy(bytes.get(..max_bytes).unwrap_or(bytes)).into_owned())
    }

    pub fn array<T>(&mut self, element: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let length = self.length()?;
        if length > MAX_ELEMENTS {
            return Err(Error::Oversized);
        }
        self.elements(length, element)
    }

    pub fn elements<T>(
        &mut self,
        length: usize,
        mut element: impl FnMut(&mut Self) -> Result<T>,
    ) -> Result<Vec<T>> {
        let left = self.elements_left.checked_sub(length);
        self.elements_left = left.ok_or(Error::Service(StatusCode::BadEncodingLimitsExceeded))?;
        (0..length).map(|_| element(self)).collect()
    }

    /// Decodes something that may contain itself.
    pub fn nested<T>(&mut self, decode: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        if self.depth == MAX_DEPTH {
            return Err(Error::malformed("it is nested too deeply"));
        }
        self.depth += 1;
        let decoded = decode(self);
        self.depth -= 1;
        decoded
    }

    /// The type and the encoded body of an extension object.
    pub fn extension_object(&mut self) -> Result<(NodeId, &'a [u8])> {
        let kind = self.get()?;
        match self.get::<u8>()? {
            0 => Ok((kind, &[])),
            1 | 2 => Ok((kind, self.bytes()?)),
            _ => Err(Error::malformed("an extension object has an unknown encoding")),
        }
    }

    /// Decodes the body of an extension object, within the limits of the whole response.
    pub fn inside<T>(&mut self, body: &'a [u8], decode: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let rest = std::mem::replace(&mut self.bytes, body);
        let decoded = decode(self);
        self.bytes = rest;
        decoded
    }

    pub fn skip_diagnostics(&mut self) -> Result<()> {
        let mask: u8 = self.get()?;
        // The first four parts are indices into the table of strings.
        for _ in 0..(mask & 0x0f).count_ones() {
            self.get::<i32>()?;
        }
        if mask & 0x10 != 0 {
            self.bytes()?;
        }
        if mask & 0x20 != 0 {
            self.get::<StatusCode>()?;
        }
        if mask & 0x40 != 0 {
            self.nested(Self::skip_diagnostics)?;
        }
        Ok(())
    }

    /// The service's result in a response's header.
    pub fn response_header(&mut self) -> Result<StatusCode> {
        let _timestamp: i64 = self.get()?;
        let _handle: u32 = self.get()?;
        let status = self.get()?;
        self.skip_diagnostics()?;
        let _strings = self.array(|reader| reader.bytes().map(drop))?;
        self.extension_object()?;
        Ok(status)
    }
}

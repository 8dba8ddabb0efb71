//! The values of variables, as far as readings need them, and their decoding. Pure.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use opcua_types::{ByteString, ExpandedNodeId, Guid, NodeId, StatusCode, VariantScalarTypeId as Type};

use super::reader::{MAX_ELEMENTS, MAX_STRING_BYTES, Reader};
use super::{Error, Result, without_flags};

const IS_ARRAY: u8 = 0x80;
const HAS_DIMENSIONS: u8 = 0x40;

/// A value with its quality and times. The times count 100 ns since the year 1601.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Sample {
    pub value: Value,
    pub status: StatusCode,
    pub source_time: Option<i64>,
    pub server_time: Option<i64>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Value {
    /// `None` for a null value.
    pub kind: Option<Type>,
    pub content: Content,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub enum Content {
    #[default]
    Null,
    Scalar(Scalar),
    Array(Vec<Scalar>),
    /// The elements of an array with several dimensions, row by row.
    Matrix(Vec<Scalar>),
}

#[derive(Clone, Debug, PartialEq)]
pub enum Scalar {
    Boolean(bool),
    Signed(i64),
    Unsigned(u64),
    Float(f32),
    Double(f64),
    Text(String),
    Time(i64),
    /// Something that no reading can hold, and why.
    Unsupported(&'static str),
}

/// The name of a type as Telegraf writes it.
pub fn type_name(kind: Option<Type>) -> String {
    match kind {
        None => "Null".into(),
        Some(Type::UInt16) => "Uint16".into(),
        Some(Type::UInt32) => "Uint32".into(),
        Some(Type::UInt64) => "Uint64".into(),
        Some(Type::Guid) => "GUID".into(),
        Some(Type::XmlElement) => "XMLElement".into(),
        Some(Type::NodeId) => "NodeID".into(),
        Some(Type::ExpandedNodeId) => "ExpandedNodeID".into(),
        Some(other) => format!("{other:?}"),
    }
}

impl Sample {
    pub fn bad(status: StatusCode) -> Self {
        Self { status, ..Self::default() }
    }

    /// A hash of the status and the value, without the times.
    pub fn digest(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        without_flags(self.status).bits().hash(&mut hasher);
        let scalars = match &self.value.content {
            // Servers differ in whether they send the former value with a bad status.
            _ if self.status.is_bad() => &[],
            Content::Null => &[][..],
            Content::Scalar(scalar) => std::slice::from_ref(scalar),
            Content::Array(elements) | Content::Matrix(elements) => elements,
        };
        for scalar in scalars {
            match scalar {
                Scalar::Boolean(value) => value.hash(&mut hasher),
                Scalar::Signed(value) | Scalar::Time(value) => value.hash(&mut hasher),
                Scalar::Unsigned(value) => value.hash(&mut hasher),
                Scalar::Float(value) => value.to_bits().hash(&mut hasher),
                Scalar::Double(value) => value.to_bits().hash(&mut hasher),
                Scalar::Text(text) => text.hash(&mut hasher),
                Scalar::Unsupported(_) => {}
            }
        }
        hasher.finish()
    }

    /// The value, if it is good and no array.
    pub fn scalar(&self) -> Option<&Scalar> {
        match &self.value.content {
            Content::Scalar(scalar) if self.status.is_good() => Some(scalar),
            _ => None,
        }
    }
}

impl Reader<'_> {
    pub fn sample(&mut self) -> Result<Sample> {
        let mask: u8 = self.get()?;
        let mut sample = Sample::default();
        if mask & 0x01 != 0 {
            sample.value = self.value()?;
        }
        if mask & 0x02 != 0 {
            sample.status = self.get()?;
        }
        if mask & 0x04 != 0 {
            sample.source_time = Some(self.get()?);
        }
        if mask & 0x10 != 0 {
            let _picoseconds: u16 = self.get()?;
        }
        if mask & 0x08 != 0 {
            sample.server_time = Some(self.get()?);
        }
        if mask & 0x20 != 0 {
            let _picoseconds: u16 = self.get()?;
        }
        Ok(sample)
    }

    pub fn value(&mut self) -> Result<Value> {
        let mask: u8 = self.get()?;
        let number = mask & !(IS_ARRAY | HAS_DIMENSIONS);
        if number == 0 {
            if mask != 0 && self.length()? > 0 {
                return Err(Error::malformed("an array has no type"));
            }
            return Ok(Value::default());
        }
        let kind =
            Type::try_from(u32::from(number)).map_err(|_| Error::malformed("a value has an unknown type"))?;
        let content =
            if mask & IS_ARRAY == 0 { Content::Scalar(self.scalar(kind)?) } else { self.list(kind, mask)? };
        Ok(Value { kind: Some(kind), content })
    }

    fn list(&mut self, kind: Type, mask: u8) -> Result<Content> {
        let length = self.length()?;
        let mut elements = Vec::new();
        if length <= MAX_ELEMENTS {
            elements = self.elements(length, |reader| reader.scalar(kind))?;
        } else {
            // The other values of the response are still of use.
            for _ in 0..length {
                self.scalar(kind)?;
            }
        }
        let dimensions = if mask & HAS_DIMENSIONS == 0 { 1 } else { self.array(Self::get::<i32>)?.len() };
        Ok(if length > MAX_ELEMENTS {
            Content::Scalar(Scalar::Unsupported("the array has more than 10,000 elements"))
        } else if dimensions > 1 {
            Content::Matrix(elements)
        } else {
            Content::Array(elements)
        })
    }

    fn scalar(&mut self, kind: Type) -> Result<Scalar> {
        const COMPOSITE: Scalar = Scalar::Unsupported("the value is a structure; name its members as nodes");
        Ok(match kind {
            Type::Boolean => Scalar::Boolean(self.get::<u8>()? != 0),
            Type::SByte => Scalar::Signed(self.get::<i8>()?.into()),
            Type::Int16 => Scalar::Signed(self.get::<i16>()?.into()),
            Type::Int32 => Scalar::Signed(self.get::<i32>()?.into()),
            Type::Int64 => Scalar::Signed(self.get()?),
            Type::Byte => Scalar::Unsigned(self.get::<u8>()?.into()),
            Type::UInt16 => Scalar::Unsigned(self.get::<u16>()?.into()),
            Type::UInt32 | Type::StatusCode => Scalar::Unsigned(self.get::<u32>()?.into()),
            Type::UInt64 => Scalar::Unsigned(self.get()?),
            Type::Float => Scalar::Float(self.get()?),
            Type::Double => Scalar::Double(self.get()?),
            Type::DateTime => Scalar::Time(self.get()?),
            Type::String | Type::XmlElement => self.string(lossy)?,
            Type::ByteString => self.string(|bytes| ByteString::from(bytes).as_base64())?,
            Type::Guid => Scalar::Text(self.get::<Guid>()?.to_string()),
            Type::NodeId => Scalar::Text(self.get::<NodeId>()?.to_string()),
            Type::ExpandedNodeId => Scalar::Text(self.get::<ExpandedNodeId>()?.to_string()),
            Type::QualifiedName => {
                let _namespace: u16 = self.get()?;
                self.string(lossy)?
            }
            Type::LocalizedText => self.localized_text()?,
            Type::ExtensionObject => self.extension_object().map(|_| COMPOSITE)?,
            Type::DataValue => self.nested(Self::sample).map(|_| COMPOSITE)?,
            Type::DiagnosticInfo => self.skip_diagnostics().map(|()| COMPOSITE)?,
            Type::Variant => match self.nested(Self::value)?.content {
                Content::Scalar(scalar) => scalar,
                _ => Scalar::Unsupported("an element of the array is null or an array"),
            },
        })
    }

    pub fn localized_text(&mut self) -> Result<Scalar> {
        let mask: u8 = self.get()?;
        if mask & 0x01 != 0 {
            let _locale = self.bytes()?;
        }
        if mask & 0x02 == 0 { Ok(Scalar::Text(String::new())) } else { self.string(lossy) }
    }

    fn string(&mut self, convert: fn(&[u8]) -> String) -> Result<Scalar> {
        let bytes = self.bytes()?;
        if bytes.len() > MAX_STRING_BYTES {
            return Ok(Scalar::Unsupported("the string is longer than 64 KiB"));
        }
        Ok(Scalar::Text(convert(bytes)))
    }
}

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use opcua_types::{BinaryEncodable as _, DataValue, DateTime, LocalizedText, Range, Variant};

    use super::super::reader::context;
    use super::*;

    fn decode(variant: impl Into<Variant>) -> Content {
        let bytes = variant.into().encode_to_vec(&context());
        let mut reader = Reader::new(&bytes);
        let value = reader.value().unwrap();
        assert!(reader.rest().is_empty());
        value.content
    }

    #[test]
    fn values_that_the_library_encodes_are_decoded() {
        assert_eq!(decode(-5i16), Content::Scalar(Scalar::Signed(-5)));
        assert_eq!(decode(u64::MAX), Content::Scalar(Scalar::Unsigned(u64::MAX)));
        assert_eq!(decode(LocalizedText::new("de", "an")), Content::Scalar(Scalar::Text("an".into())));
        assert_eq!(decode(ByteString::from(&[1u8, 2])), Content::Scalar(Scalar::Text("AQI=".into())));
        assert_eq!(decode(vec![1.5f32]), Content::Array(vec![Scalar::Float(1.5)]));
        assert_eq!(decode(Variant::Empty), Content::Null);
    }

    #[test]
    fn what_no_reading_can_hold_is_skipped_whole() {
        let structure = opcua_types::ExtensionObject::from_message(Range { low: 0.0, high: 1.0 });
        for content in [decode(structure), decode(vec![7i32; MAX_ELEMENTS + 1]), decode("x".repeat(70_000))] {
            assert!(matches!(content, Content::Scalar(Scalar::Unsupported(_))), "{content:?}");
        }
    }

    #[test]
    fn a_sample_keeps_its_times_apart_and_no_part_of_it_passes_for_one() {
        let value = DataValue {
            value: Some(true.into()),
            status: Some(StatusCode::BadSensorFailure),
            source_timestamp: Some(DateTime::from(10)),
            source_picoseconds: Some(1),
            server_timestamp: Some(DateTime::from(20)),
            server_picoseconds: Some(2),
        };
        let bytes = value.encode_to_vec(&context());
        let sample = Reader::new(&bytes).sample().unwrap();
        assert_eq!((sample.source_time, sample.server_time), (Some(10), Some(20)));
        assert_eq!((sample.status, sample.scalar()), (StatusCode::BadSensorFailure, None));
        for length in 0..bytes.len() {
            assert!(Reader::new(&bytes[..length]).sample().is_err());
        }
    }

    #[test]
    fn deep_nesting_and_false_lengths_are_errors() {
        let too_deep = Err(Error::malformed("it is nested too deeply"));
        for level in [&[24u8][..], &[23, 1]] {
            assert_eq!(Reader::new(&level.repeat(100_000)).value().map(drop), too_deep);
        }
        assert_eq!(Reader::new(&[0x40; 100_000]).skip_diagnostics(), too_deep);
        let too_long = Err(Error::malformed("a length exceeds the message"));
        assert_eq!(Reader::new(&[0x86, 255, 255, 255, 127]).value(), too_long);
        assert_eq!(Reader::new(&[22, 0, 0, 2, 255, 255, 255, 127]).value(), too_long);
    }

    #[test]
    fn the_elements_of_a_response_are_limited_together() {
        let bytes = Variant::from(vec![true; MAX_ELEMENTS]).encode_to_vec(&context()).repeat(7);
        let mut reader = Reader::new(&bytes);
        assert!((0..6).all(|_| reader.value().is_ok()));
        assert_eq!(reader.value(), Err(Error::Service(StatusCode::BadEncodingLimitsExceeded)));
    }
}

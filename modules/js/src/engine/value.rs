//! The values that cross between Rust and JavaScript. One type for all of them keeps the module small.

use rquickjs::{Array, BigInt, Ctx, IntoJs, TypedArray, Value};
use sampan_guest::mqtt::{Message, Properties, Qos};

/// The largest integer up to which a number of JavaScript has all.
pub const MAX_SAFE_INTEGER: u64 = (1 << 53) - 1;

#[derive(Clone, Debug, Default, PartialEq)]
pub enum Plain {
    #[default]
    Undefined,
    /// Only towards JavaScript, whose null arrives as `Undefined`.
    Null,
    Number(f64),
    BigInt(i64),
    Text(String),
    Bytes(Vec<u8>),
    Texts(Vec<String>),
    /// Only towards JavaScript.
    List(Vec<Plain>),
}

/// The arguments of a call, which are taken in their order. An error is the message of a `TypeError`.
pub struct Arguments(pub std::vec::IntoIter<Plain>);

impl Plain {
    /// Copies a value, unless it has more than `max_bytes`.
    pub fn read(value: &Value<'_>, max_bytes: usize) -> Result<Self, String> {
        let check = |length| match length > max_bytes {
            true => Err(format!("a value of {length} bytes is larger than the limit of {max_bytes}")),
            false => Ok(()),
        };
        if let Some(number) = value.as_number() {
            Ok(Self::Number(number))
        } else if let Some(number) = value.as_big_int() {
            number.clone().to_i64().map(Self::BigInt).map_err(|_| "invalid BigInt".into())
        } else if let Some(text) = value.as_string() {
            let text = text.clone().to_cstring().map_err(|_| "out of memory")?;
            check(text.as_bytes().len())?;
            Ok(Self::Text(String::from_utf8_lossy(text.as_bytes()).into_owned()))
        } else if let Some(array) = value.as_object().and_then(|object| object.as_typed_array::<u8>()) {
            // SAFETY: no JavaScript runs before the bytes are copied, so the buffer is neither detached nor resized.
            #[allow(unsafe_code, reason = "rquickjs has no safe access to the bytes")]
            let bytes = unsafe { array.as_bytes() }.unwrap_or_default();
            check(bytes.len()).map(|()| Self::Bytes(bytes.to_vec()))
        } else if let Some(array) = value.as_array() {
            let (mut texts, mut length) = (Vec::new(), 0);
            for item in array.iter::<rquickjs::String<'_>>() {
                let text = item.and_then(|text| text.to_string_lossy()).map_err(|_| "expected strings")?;
                length += text.len() + size_of::<String>();
                check(length)?;
                texts.push(text);
            }
            Ok(Self::Texts(texts))
        } else if value.is_undefined() || value.is_null() {
            Ok(Self::Undefined)
        } else {
            Err(format!("unexpected argument of type {}", value.type_name()))
        }
    }

    pub fn flag(is_set: bool) -> Self {
        Self::Number(u8::from(is_set).into())
    }

    /// The length of a text or of bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Text(text) => text.len(),
            Self::Bytes(bytes) => bytes.len(),
            _ => 0,
        }
    }

    /// Names and values, alternating.
    pub fn pairs(pairs: &[(String, String)]) -> Self {
        Self::Texts(pairs.iter().flat_map(|(name, value)| [name.clone(), value.clone()]).collect())
    }

    /// The fields of a message, as [`Arguments::message`] takes them.
    pub fn message(message: Message) -> [Self; 9] {
        let Message { topic, payload, qos, retain, properties } = message;
        [
            Self::Text(topic),
            Self::Bytes(payload),
            Self::Number((qos as u8).into()),
            Self::Number(u8::from(retain).into()),
            properties.expiry.map_or(Self::Undefined, |seconds| Self::Number(seconds.into())),
            properties.content_type.map_or(Self::Undefined, Self::Text),
            properties.response_topic.map_or(Self::Undefined, Self::Text),
            properties.correlation_data.map_or(Self::Undefined, Self::Bytes),
            Self::pairs(&properties.user),
        ]
    }
}

impl<'js> IntoJs<'js> for Plain {
    fn into_js(self, ctx: &Ctx<'js>) -> rquickjs::Result<Value<'js>> {
        match self {
            Self::Undefined => Ok(Value::new_undefined(ctx.clone())),
            Self::Null => Ok(Value::new_null(ctx.clone())),
            Self::BigInt(number) => BigInt::from_i64(ctx.clone(), number).map(BigInt::into_value),
            Self::Number(number) => Ok(Value::new_number(ctx.clone(), number)),
            Self::Text(text) => text.into_js(ctx),
            // A copy, so that the bytes count against the heap's limit.
            Self::Bytes(bytes) => TypedArray::<u8>::new_copy(ctx.clone(), bytes).map(TypedArray::into_value),
            Self::Texts(texts) => Self::List(texts.into_iter().map(Self::Text).collect()).into_js(ctx),
            Self::List(items) => {
                let array = Array::new(ctx.clone())?;
                items.into_iter().enumerate().try_for_each(|(at, item)| array.set(at, item))?;
                Ok(array.into_value())
            }
        }
    }
}

impl Arguments {
    /// The next argument, unless it is undefined.
    pub fn optional<T>(&mut self, take: fn(&mut Self) -> Result<T, String>) -> Result<Option<T>, String> {
        if matches!(self.0.as_slice().first(), None | Some(Plain::Undefined)) {
            self.0.next();
            return Ok(None);
        }
        take(self).map(Some)
    }

    pub fn number(&mut self) -> Result<f64, String> {
        let Some(Plain::Number(number)) = self.0.next() else { return Err("expected a number".into()) };
        Ok(number)
    }

    pub fn integer(&mut self) -> Result<i64, String> {
        let number = self.number()?;
        if number.fract() == 0.0 { Ok(number as i64) } else { Err("expected an integer".into()) }
    }

    pub fn text(&mut self) -> Result<String, String> {
        let Some(Plain::Text(text)) = self.0.next() else { return Err("expected a string".into()) };
        Ok(text)
    }

    pub fn bytes(&mut self) -> Result<Vec<u8>, String> {
        match self.0.next() {
            Some(Plain::Text(text)) => Ok(text.into_bytes()),
            Some(Plain::Bytes(bytes)) => Ok(bytes),
            _ => Err("expected a string or bytes".into()),
        }
    }

    pub fn texts(&mut self) -> Result<Vec<String>, String> {
        let Some(Plain::Texts(texts)) = self.0.next() else { return Err("expected strings".into()) };
        Ok(texts)
    }

    pub fn pairs(&mut self) -> Result<Vec<(String, String)>, String> {
        let mut texts = self.texts()?.into_iter();
        Ok(std::iter::from_fn(|| texts.next().zip(texts.next())).collect())
    }

    pub fn message(&mut self) -> Result<Message, String> {
        let (topic, payload) = (self.text()?, self.bytes()?);
        let qos = match self.integer() {
            Ok(0) => Qos::AtMostOnce,
            Ok(1) => Qos::AtLeastOnce,
            Ok(2) => Qos::ExactlyOnce,
            _ => return Err("invalid qos: expected 0, 1 or 2".into()),
        };
        let retain = self.integer()? != 0;
        let expiry = self.optional(Self::integer)?.map(u32::try_from).transpose();
        let properties = Properties {
            expiry: expiry.map_err(|_| "invalid expiry: expected seconds")?,
            content_type: self.optional(Self::text)?,
            response_topic: self.optional(Self::text)?,
            correlation_data: self.optional(Self::bytes)?,
            user: self.pairs()?,
        };
        Ok(Message { topic, payload, qos, retain, properties })
    }
}

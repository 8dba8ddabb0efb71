//! The identity of a span, and its form in the headers of W3C Trace Context.

use http::{HeaderMap, HeaderName, HeaderValue};

/// The header with the trace, the caller's span, and whether that is recorded.
pub const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
/// The header with the data that other tracing systems attach to a trace.
pub const TRACESTATE: HeaderName = HeaderName::from_static("tracestate");
/// The most bytes of `tracestate` that are passed on, which is the least that the specification asks for.
const MAX_STATE: usize = 512;
const SAMPLED: u128 = 1;

/// The place of a span in its trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Context {
    /// The ID of the trace, which is never zero.
    pub trace_id: u128,
    /// The ID of the span, which is never zero.
    pub span_id: u64,
    /// The ID of its parent, if it has one that is known.
    pub parent_id: Option<u64>,
    /// Whether the span is recorded.
    pub is_sampled: bool,
    /// The members of `tracestate`.
    pub state: String,
}

impl Context {
    /// The first span of a new trace.
    pub(crate) fn root() -> Self {
        let trace_id = (u128::from(random_id()) << u64::BITS) | u128::from(random_id());
        Self { trace_id, span_id: random_id(), parent_id: None, is_sampled: false, state: String::new() }
    }

    /// A new span below this one.
    pub(crate) fn child(&self) -> Self {
        Self { span_id: random_id(), parent_id: Some(self.span_id), ..self.clone() }
    }

    /// The caller's span; `None` unless the headers have exactly one valid `traceparent`.
    pub(crate) fn extract(headers: &HeaderMap) -> Option<Self> {
        let mut values = headers.get_all(TRACEPARENT).iter();
        let (Some(value), None) = (values.next(), values.next()) else { return None };
        let mut fields = value.to_str().ok()?.trim().split('-');
        let version = hex(fields.next()?, 2).filter(|version| *version != 0xff)?;
        let trace_id = hex(fields.next()?, 32).filter(|id| *id != 0)?;
        let span_id = hex(fields.next()?, 16).filter(|id| *id != 0)?.try_into().ok()?;
        let flags = hex(fields.next()?, 2)?;
        // Later versions may add fields.
        if version == 0 && fields.next().is_some() {
            return None;
        }
        let is_sampled = flags & SAMPLED != 0;
        Some(Self { trace_id, span_id, parent_id: None, is_sampled, state: state(headers) })
    }

    /// Makes this span the caller's, in place of any other that the headers name.
    pub(crate) fn inject(&self, headers: &mut HeaderMap) {
        let flags = u8::from(self.is_sampled);
        let parent = format!("00-{:032x}-{:016x}-{flags:02x}", self.trace_id, self.span_id);
        for (name, text) in [(TRACEPARENT, &parent), (TRACESTATE, &self.state)] {
            headers.remove(&name);
            if !text.is_empty()
                && let Ok(value) = HeaderValue::from_bytes(text.as_bytes())
            {
                // Headers that are at their limit stay without it.
                drop(headers.try_insert(name, value));
            }
        }
    }

    /// Whether `other` is this span or its parent, as in headers that a program has copied from its own request.
    pub(crate) fn is_forwarded_as(&self, other: &Self) -> bool {
        other.trace_id == self.trace_id
            && (other.span_id == self.span_id || Some(other.span_id) == self.parent_id)
    }
}

/// The number in a field of exactly so many lower-case hexadecimal digits.
fn hex(field: &str, digits: usize) -> Option<u128> {
    if field.len() != digits || !field.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')) {
        return None;
    }
    u128::from_str_radix(field, 16).ok()
}

/// The first members of `tracestate`, as many as fit.
fn state(headers: &HeaderMap) -> String {
    let values = headers.get_all(TRACESTATE).into_iter().filter_map(|value| value.to_str().ok());
    let members = values.flat_map(|value| value.split(',')).map(str::trim);
    let mut state = String::new();
    for member in members.filter(|member| !member.is_empty()) {
        let separator = if state.is_empty() { "" } else { "," };
        if state.len() + separator.len() + member.len() > MAX_STATE {
            break;
        }
        state.extend([separator, member]);
    }
    state
}

fn random_id() -> u64 {
    // A request must not fail for the sake of its trace.
    getrandom::u64().unwrap_or_default().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = "0123456789abcdef0123456789abcdef";
    const SPAN: &str = "00000000000000a1";

    fn headers(parents: &[&str], states: &[&str]) -> HeaderMap {
        let parents = parents.iter().map(|value| (TRACEPARENT, value));
        let states = states.iter().map(|value| (TRACESTATE, value));
        parents.chain(states).map(|(name, value)| (name, value.parse().unwrap())).collect()
    }

    #[test]
    fn only_a_valid_traceparent_is_continued() {
        for (value, is_sampled) in [
            (format!("00-{TRACE}-{SPAN}-01"), Some(true)),
            (format!("00-{TRACE}-{SPAN}-02"), Some(false)),
            (format!("01-{TRACE}-{SPAN}-03-more"), Some(true)),
            (format!("00-{TRACE}-{SPAN}-01-more"), None),
            (format!("ff-{TRACE}-{SPAN}-01"), None),
            (format!("00-{}-{SPAN}-01", TRACE.to_uppercase()), None),
            (format!("00-{:032}-{SPAN}-01", 0), None),
            (format!("00-{TRACE}-{:016}-01", 0), None),
            (format!("00-{TRACE}-{SPAN}-+1"), None),
            (format!("00-{TRACE}-a1-01"), None),
            (format!("00-{TRACE}-{SPAN}"), None),
        ] {
            let context = Context::extract(&headers(&[&value], &[]));
            assert_eq!(context.map(|context| context.is_sampled), is_sampled, "{value}");
        }
        let valid = format!("00-{TRACE}-{SPAN}-01");
        assert_eq!(Context::extract(&headers(&[&valid, &valid], &[])), None);
    }

    #[test]
    fn the_state_is_passed_on_in_whole_members() {
        let parent = format!("00-{TRACE}-{SPAN}-01");
        let long = format!("c={}", "x".repeat(MAX_STATE));
        let mut received = headers(&[&parent], &["a=1, ,b=2", &long]);
        Context::extract(&received).unwrap().inject(&mut received);
        assert_eq!(received, headers(&[&parent], &["a=1,b=2"]));

        Context::root().inject(&mut received);
        assert!(!received.contains_key(TRACESTATE), "the state belongs to another trace");
    }
}

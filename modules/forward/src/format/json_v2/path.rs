//! A path of GJSON. The crate `gjson` has less syntax than Telegraf's library and takes the rest for missing keys, so a
//! path is checked and adapted when it is loaded.

use gjson::{Kind, Value};

const MODIFIERS: [&str; 6] = ["this", "reverse", "ugly", "valid", "flatten", "join"];
/// The crate has `@pretty`, but its result may be many times larger than the message.
const UNSUPPORTED_MODIFIERS: [&str; 7] = ["pretty", "keys", "values", "tostr", "fromstr", "group", "dig"];

pub struct Path {
    /// As the user has written it.
    pub text: String,
    adapted: String,
    /// The parts of `adapted` between its separators.
    components: Vec<String>,
}

impl Path {
    /// The error is the part of the path that is not supported.
    pub fn new(text: &str) -> Result<Self, &str> {
        let mut adapted = String::new();
        let mut components = Vec::new();
        let mut component = String::new();
        let mut depth = 0_usize;
        let mut rest = text;
        while let Some(token) = next_token(rest) {
            let after = rest.strip_prefix(token).unwrap_or_default();
            let is_first = component.is_empty()
                || (depth > 0 && component.ends_with(['.', '|', ',', ':', '(', '[', '{']));
            match token {
                "." | "|" if depth == 0 => {
                    adapted.push_str(&component);
                    components.push(std::mem::take(&mut component));
                    // Both separators mean the same before a `#`. With a dot, the crate looks for a missing key further down.
                    adapted.push_str(if adapted.contains('#') { token } else { "|" });
                }
                "@" if is_first => component.push_str(at_sign(rest)?),
                "!" if is_first => return Err(rest),
                "~" if depth > 0 && component.trim_end().ends_with('=') => return Err(rest),
                "[" if component.ends_with('#') => return Err(rest),
                "(" | "[" | "{" if is_first || depth > 0 || component == "#" => {
                    depth += 1;
                    component.push_str(token);
                }
                ")" | "]" | "}" => {
                    depth = depth.saturating_sub(1);
                    component.push_str(token);
                }
                // The crate would make the quotes of a multipath's key a part of that key.
                _ if depth > 0 && token.starts_with('"') && after.starts_with(':') => {
                    let key = token.trim_matches('"');
                    if key.contains([',', ':', '\\', '(', ')', '[', ']', '{', '}']) {
                        return Err(token);
                    }
                    component.push_str(key);
                }
                _ => component.push_str(token),
            }
            rest = after;
        }
        adapted.push_str(&component);
        components.push(component);
        Ok(Self { text: text.into(), adapted, components })
    }

    /// `json` must be valid.
    pub fn get<'a>(&'a self, json: &'a str) -> Value<'a> {
        gjson::get(json, &self.adapted)
    }

    /// Calls `found` with the [address] of each value that the path selects within `json`.
    pub fn locate(&self, json: &str, found: &mut dyn FnMut(usize)) {
        locate(&gjson::parse(json), &self.components, found);
    }
}

/// Where a value begins in memory, which tells it from equal ones in the same text.
pub fn address(value: &Value<'_>) -> usize {
    value.json().as_ptr().addr()
}

/// A string in quotes, an escaped character, or a character.
fn next_token(text: &str) -> Option<&str> {
    let mut characters = text.chars();
    let mut is_in_string = false;
    loop {
        match characters.next() {
            Some('\\') => _ = characters.next(),
            Some('"') => is_in_string = !is_in_string,
            Some(_) => {}
            None => return Some(text).filter(|text| !text.is_empty()),
        }
        if !is_in_string {
            return text.strip_suffix(characters.as_str());
        }
    }
}

/// What stands for the `@` at the start of a text. It is escaped if it begins a key, such as `@timestamp`.
fn at_sign(text: &str) -> Result<&'static str, &str> {
    let (word, after) = text.split_at(text.find(['.', '|', ':', ',', ')', ']', '}']).unwrap_or(text.len()));
    let name = word.trim_start_matches('@');
    if UNSUPPORTED_MODIFIERS.contains(&name) {
        return Err(word);
    }
    if !MODIFIERS.contains(&name) {
        return Ok("\\@");
    }
    if after.starts_with(':') { Err(text) } else { Ok("@") }
}

fn locate(value: &Value<'_>, components: &[String], found: &mut dyn FnMut(usize)) {
    let Some((first, rest)) = components.split_first() else { return found(address(value)) };
    // The crate returns copies of several items, so they are visited one by one.
    let query = first.strip_suffix('#').filter(|query| query.starts_with("#("));
    let selects_items = query.is_some() || (first == "#" && !rest.is_empty());
    if selects_items && value.kind() == Kind::Array {
        value.each(|_, item| {
            if query.is_none_or(|query| gjson::get(&format!("[{}]", item.json()), query).exists()) {
                locate(&item, rest, found);
            }
            true
        });
        return;
    }
    let next = gjson::get(value.json(), first);
    if next.exists() {
        locate(&next, rest, found);
    }
}

//! The selectors and modifiers that every plugin of Telegraf has.

use std::borrow::Cow;

use super::section::{Result, Section};
use crate::{Series, Tags};

type Patterns<'a> = Vec<Cow<'a, str>>;
/// Patterns by the key of the tag whose value they match.
type ByTag<'a> = Vec<(Cow<'a, str>, Patterns<'a>)>;

#[derive(Hash, PartialEq)]
pub struct Filter<'a> {
    names: Rule<'a>,
    fields: Rule<'a>,
    tag_keys: Rule<'a>,
    tag_pass: ByTag<'a>,
    tag_drop: ByTag<'a>,
    name: Option<String>,
    prefix: String,
    suffix: String,
    /// Added where a series has no tag of that key.
    tags: Tags,
}

/// Patterns of which one must match, if there are any, and patterns of which none may.
#[derive(Hash, PartialEq)]
struct Rule<'a>(Patterns<'a>, Patterns<'a>);

impl<'a> Filter<'a> {
    pub fn read(input: &Section<'a>, global_tags: &Tags) -> Result<Self> {
        let selectors = Self::read_selectors(input)?;
        Ok(Self {
            name: input.string("name_override")?.map(str::to_owned),
            prefix: input.string("name_prefix")?.unwrap_or_default().to_owned(),
            suffix: input.string("name_suffix")?.unwrap_or_default().to_owned(),
            tags: global_tags.clone().into_iter().chain(input.tags("tags")?).collect(),
            ..selectors
        })
    }

    /// The filter of a processor, which neither renames a series nor adds tags.
    pub fn read_selectors(input: &Section<'a>) -> Result<Self> {
        if let Some(key) =
            ["metricpass", "namepass_separator", "namedrop_separator"].into_iter().find(|key| input.has(key))
        {
            return Err(input.about(key, "is not supported"));
        }
        let rule = |pass: &[&'a str], drop: &[&'a str]| -> Result<_> {
            Ok(Rule(patterns(input, pass)?, patterns(input, drop)?))
        };
        let by_tag = |key| -> Result<Vec<_>> {
            let section = input.section(key)?;
            section.unread().into_iter().map(|tag| Ok((tag.into(), patterns(&section, &[tag])?))).collect()
        };
        Ok(Self {
            names: rule(&["namepass"], &["namedrop"])?,
            fields: rule(&["fieldinclude", "fieldpass"], &["fieldexclude", "fielddrop"])?,
            tag_keys: rule(&["taginclude"], &["tagexclude"])?,
            tag_pass: by_tag("tagpass")?,
            tag_drop: by_tag("tagdrop")?,
            name: None,
            prefix: String::new(),
            suffix: String::new(),
            tags: Tags::new(),
        })
    }

    /// The filter for a program that keeps it longer than its files.
    pub fn into_owned(self) -> Filter<'static> {
        let by_tag = |list: ByTag<'_>| {
            list.into_iter().map(|(key, patterns)| (key.into_owned().into(), owned(patterns))).collect()
        };
        Filter {
            names: self.names.into_owned(),
            fields: self.fields.into_owned(),
            tag_keys: self.tag_keys.into_owned(),
            tag_pass: by_tag(self.tag_pass),
            tag_drop: by_tag(self.tag_drop),
            name: self.name,
            prefix: self.prefix,
            suffix: self.suffix,
            tags: self.tags,
        }
    }

    /// The series in which a field is published, if it is.
    pub fn apply(&self, series: &Series, field: &str) -> Option<Series> {
        (self.selects(series) && self.allows_field(field)).then(|| self.modify(series))
    }

    /// Whether a series passes by its name and its tags.
    pub fn selects(&self, series: &Series) -> bool {
        let has = |(key, patterns): &(Cow<'_, str>, Patterns<'_>)| {
            series.tags.get(key.as_ref()).is_some_and(|tag| any(patterns, tag))
        };
        self.names.allows(&series.measurement)
            && (self.tag_pass.is_empty() || self.tag_pass.iter().any(has))
            && !self.tag_drop.iter().any(has)
    }

    pub fn allows_field(&self, field: &str) -> bool {
        self.fields.allows(field)
    }

    /// The series with its new name and tags.
    pub fn modify(&self, series: &Series) -> Series {
        let mut tags = self.tags.clone();
        tags.extend(series.tags.clone());
        tags.retain(|key, _| self.tag_keys.allows(key));
        let name = self.name.as_ref().unwrap_or(&series.measurement);
        Series { measurement: [self.prefix.as_str(), name, &self.suffix].concat(), tags }
    }
}

impl Rule<'_> {
    fn allows(&self, text: &str) -> bool {
        (self.0.is_empty() || any(&self.0, text)) && !any(&self.1, text)
    }

    fn into_owned(self) -> Rule<'static> {
        Rule(owned(self.0), owned(self.1))
    }
}

fn owned(patterns: Patterns<'_>) -> Patterns<'static> {
    patterns.into_iter().map(|pattern| pattern.into_owned().into()).collect()
}

/// The patterns of these keys together.
pub fn patterns<'a>(section: &Section<'a>, keys: &[&'a str]) -> Result<Patterns<'a>> {
    let mut all = Patterns::new();
    for key in keys {
        all.extend(section.strings(key)?.into_iter().map(Cow::from));
        if all.iter().any(|pattern| pattern.contains(['[', '{', '\\'])) {
            return Err(section.about(key, "supports only the wildcards * and ?"));
        }
    }
    Ok(all)
}

fn any(patterns: &[Cow<'_, str>], text: &str) -> bool {
    patterns.iter().any(|pattern| matches(pattern, text))
}

/// Whether a text matches a pattern with the wildcards `*` and `?`.
pub fn matches(pattern: &str, text: &str) -> bool {
    let (mut pattern, mut text, mut star) = (pattern.chars(), text.chars(), None);
    loop {
        match pattern.next() {
            Some('*') => star = Some((pattern.clone(), text.clone())),
            wanted => match (wanted, text.next()) {
                (None, None) => return true,
                (Some(wanted), Some(found)) if wanted == '?' || wanted == found => {}
                _ => {
                    // The last star takes one more character.
                    let Some((after, rest)) = &mut star else { return false };
                    if rest.next().is_none() {
                        return false;
                    }
                    (pattern, text) = (after.clone(), rest.clone());
                }
            },
        }
    }
}

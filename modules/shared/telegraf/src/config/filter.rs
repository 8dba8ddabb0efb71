//! The selectors and modifiers that every plugin of Telegraf has.

use super::section::{Result, Section};
use crate::{Series, Tags};

pub struct Filter<'a> {
    names: Rule<'a>,
    fields: Rule<'a>,
    tag_keys: Rule<'a>,
    tag_pass: Vec<(&'a str, Vec<&'a str>)>,
    tag_drop: Vec<(&'a str, Vec<&'a str>)>,
    name: Option<&'a str>,
    prefix: &'a str,
    suffix: &'a str,
    /// Added where a series has no tag of that key.
    tags: Tags,
}

/// Patterns of which one must match, if there are any, and patterns of which none may.
struct Rule<'a>(Vec<&'a str>, Vec<&'a str>);

impl<'a> Filter<'a> {
    pub fn read(input: &Section<'a>, global_tags: &Tags) -> Result<Self> {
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
            section.unread().into_iter().map(|tag| Ok((tag, patterns(&section, &[tag])?))).collect()
        };
        Ok(Self {
            names: rule(&["namepass"], &["namedrop"])?,
            fields: rule(&["fieldinclude", "fieldpass"], &["fieldexclude", "fielddrop"])?,
            tag_keys: rule(&["taginclude"], &["tagexclude"])?,
            tag_pass: by_tag("tagpass")?,
            tag_drop: by_tag("tagdrop")?,
            name: input.string("name_override")?,
            prefix: input.string("name_prefix")?.unwrap_or_default(),
            suffix: input.string("name_suffix")?.unwrap_or_default(),
            tags: global_tags.clone().into_iter().chain(input.tags("tags")?).collect(),
        })
    }

    /// The series in which a field is published, if it is.
    pub fn apply(&self, series: &Series, field: &str) -> Option<Series> {
        let has =
            |(key, patterns): &(&str, Vec<&str>)| series.tags.get(*key).is_some_and(|tag| any(patterns, tag));
        let passes = self.names.allows(&series.measurement)
            && self.fields.allows(field)
            && (self.tag_pass.is_empty() || self.tag_pass.iter().any(has))
            && !self.tag_drop.iter().any(has);
        let mut tags = self.tags.clone();
        tags.extend(series.tags.clone());
        tags.retain(|key, _| self.tag_keys.allows(key));
        let measurement = [self.prefix, self.name.unwrap_or(&series.measurement), self.suffix].concat();
        passes.then_some(Series { measurement, tags })
    }
}

impl Rule<'_> {
    fn allows(&self, text: &str) -> bool {
        (self.0.is_empty() || any(&self.0, text)) && !any(&self.1, text)
    }
}

fn patterns<'a>(section: &Section<'a>, keys: &[&'a str]) -> Result<Vec<&'a str>> {
    let mut all = Vec::new();
    for key in keys {
        all.extend(section.strings(key)?);
        if all.iter().any(|pattern| pattern.contains(['[', '{', '\\'])) {
            return Err(section.about(key, "supports only the wildcards * and ?"));
        }
    }
    Ok(all)
}

fn any(patterns: &[&str], text: &str) -> bool {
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

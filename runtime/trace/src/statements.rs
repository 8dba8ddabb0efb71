//! The spans of SQLite's statements. They never have parameters, literals or comments.

use crate::span::{MAX_STRING, truncate};
use crate::{Parent, Span};

/// The most bytes of a statement's summary, which is the span's name.
const MAX_SUMMARY: usize = 255;
/// The keywords that a table's name follows, and those that may stand in between.
const BEFORE_TABLE: [&str; 5] = ["FROM", "INTO", "JOIN", "TABLE", "UPDATE"];
const MODIFIERS: [&str; 9] = ["ABORT", "EXISTS", "FAIL", "IF", "IGNORE", "NOT", "OR", "REPLACE", "ROLLBACK"];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Token {
    /// White space or a comment.
    Space,
    /// A string, a blob or a number.
    Literal,
    /// A keyword or a name.
    Word,
    /// A name in double quotes, which SQLite takes for a string if no column has that name.
    Quoted,
    /// An operator, a placeholder or punctuation.
    Other,
}

/// What may be exported of a statement.
struct Sanitized {
    /// Its beginning, with `?` for each literal.
    text: String,
    /// Its first keyword and its first table.
    summary: String,
}

impl Parent {
    /// Begins the span of a statement on the database with this name.
    #[must_use]
    pub fn sqlite_span(&self, database: &str, statement: &str) -> Span {
        let mut span = self.begin();
        let Some(record) = span.record() else { return span };
        let Sanitized { text, summary } = sanitize(statement);
        record.add_string("db.system.name", "sqlite");
        record.add_string("db.namespace", database);
        record.add_string("db.query.text", &text);
        if summary.is_empty() {
            record.name = "sqlite".to_owned();
        } else {
            record.add_string("db.query.summary", &summary);
            record.name = summary;
        }
        span
    }
}

fn sanitize(statement: &str) -> Sanitized {
    let mut text = String::new();
    let mut operation = None;
    let mut table = None;
    let mut previous = "";
    let mut expects_table = false;
    let mut rest = statement;
    while text.len() < MAX_STRING
        && let Some((token, length)) = next_token(rest)
        && let Some((source, after)) = rest.split_at_checked(length)
    {
        rest = after;
        if token == Token::Space {
            if !text.ends_with(' ') {
                text.push(' ');
            }
            continue;
        }
        let is_name = expects_table || previous == "." || rest.starts_with('.');
        let is_value = match token {
            Token::Quoted => !is_name,
            Token::Word => is_one_of(source, &["TRUE", "FALSE"]),
            other => other == Token::Literal,
        };
        text.push_str(if is_value { "?" } else { truncate(source, MAX_STRING) });
        if token == Token::Word {
            operation.get_or_insert(source);
        }
        if expects_table && is_one_of(source, &MODIFIERS) {
            continue;
        }
        if expects_table && matches!(token, Token::Word | Token::Quoted) {
            table.get_or_insert(source.trim_matches(['"', '`', '[', ']']));
        }
        // `IS DISTINCT FROM` compares values.
        expects_table = is_one_of(source, &BEFORE_TABLE) && !is_one_of(previous, &["DISTINCT"]);
        previous = source;
    }
    let mut summary = truncate(operation.unwrap_or_default(), MAX_SUMMARY).to_ascii_uppercase();
    if let Some(table) = table {
        summary.extend([" ", truncate(table, MAX_SUMMARY)]);
    }
    Sanitized { text: text.trim().to_owned(), summary: truncate(&summary, MAX_SUMMARY).to_owned() }
}

fn is_one_of(word: &str, keywords: &[&str]) -> bool {
    keywords.iter().any(|keyword| word.eq_ignore_ascii_case(keyword))
}

/// The first token of a string, and its length in bytes.
fn next_token(text: &str) -> Option<(Token, usize)> {
    let through = |start: usize, end: &str| {
        let found = text.get(start..).and_then(|rest| rest.find(end));
        found.map_or(text.len(), |position| start + position + end.len())
    };
    let run =
        |continues: fn(u8) -> bool| 1 + text.bytes().skip(1).take_while(|byte| continues(*byte)).count();
    Some(match text.as_bytes() {
        [] => return None,
        [b'-', b'-', ..] => (Token::Space, through(2, "\n")),
        [b'/', b'*', ..] => (Token::Space, through(2, "*/")),
        [first, ..] if first.is_ascii_whitespace() => (Token::Space, run(|byte| byte.is_ascii_whitespace())),
        [b'\'', rest @ ..] => (Token::Literal, 1 + quoted(rest, b'\'')),
        [b'x' | b'X', b'\'', rest @ ..] => (Token::Literal, 2 + quoted(rest, b'\'')),
        [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => {
            (Token::Literal, run(|byte| is_of_word(byte) || byte == b'.'))
        }
        [b'"', rest @ ..] => (Token::Quoted, 1 + quoted(rest, b'"')),
        [b'`', rest @ ..] => (Token::Word, 1 + quoted(rest, b'`')),
        [b'[', ..] => (Token::Word, through(1, "]")),
        [b'?' | b':' | b'@' | b'$', ..] => (Token::Other, run(is_of_word)),
        [first, ..] if is_of_word(*first) => (Token::Word, run(is_of_word)),
        _ => (Token::Other, 1),
    })
}

fn is_of_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$') || !byte.is_ascii()
}

/// The length of what follows an opening quote, up to and including the closing one. A doubled quote does not close.
fn quoted(bytes: &[u8], quote: u8) -> usize {
    let mut rest = bytes;
    loop {
        rest = match rest {
            [] => return bytes.len(),
            [first, second, after @ ..] if *first == quote && *second == quote => after,
            [first, after @ ..] if *first == quote => return bytes.len() - after.len(),
            [_, after @ ..] => after,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_statement_loses_its_literals_and_comments() {
        for (statement, text, summary) in [
            (
                "select * from t1 where a = ?1 and b = :b",
                "select * from t1 where a = ?1 and b = :b",
                "SELECT t1",
            ),
            (
                "INSERT OR REPLACE INTO größe VALUES ('it''s', x'00ff', -1.5e3, .5, 0x1F, TRUE, NULL)",
                "INSERT OR REPLACE INTO größe VALUES (?, ?, -?, ?, ?, ?, NULL)",
                "INSERT größe",
            ),
            (
                "-- it's secret\nDELETE /* secret */\n\tFROM [a b] /* secret",
                "DELETE FROM [a b]",
                "DELETE a b",
            ),
            (
                r#"UPDATE OR IGNORE "users" SET name = "sec""ret" WHERE "users"."id" IS DISTINCT FROM "secret""#,
                r#"UPDATE OR IGNORE "users" SET name = ? WHERE "users"."id" IS DISTINCT FROM ?"#,
                "UPDATE users",
            ),
            ("CREATE TABLE IF NOT EXISTS `t` (a)", "CREATE TABLE IF NOT EXISTS `t` (a)", "CREATE t"),
            ("SELECT 1 FROM (SELECT 2 FROM t)", "SELECT ? FROM (SELECT ? FROM t)", "SELECT t"),
            ("PRAGMA key = 'secret", "PRAGMA key = ?", "PRAGMA"),
            ("", "", ""),
        ] {
            let sanitized = sanitize(statement);
            assert_eq!((sanitized.text.as_str(), sanitized.summary.as_str()), (text, summary));
        }
    }

    #[test]
    fn only_the_beginning_of_a_long_statement_is_kept() {
        for statement in ["é".repeat(100_000), format!("SELECT {}", "1, ".repeat(100_000))] {
            let sanitized = sanitize(&statement);
            assert!((MAX_STRING - 2..=2 * MAX_STRING).contains(&sanitized.text.len()));
            assert!(sanitized.summary.len() <= MAX_SUMMARY);
        }
    }
}

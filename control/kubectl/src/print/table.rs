//! Aligns the server's tables.

use serde_json::{Value, json};

use super::{items, text};

/// Minimum width of a column, with its padding.
const MIN_WIDTH: usize = 6;
const PADDING: usize = 3;

/// What a table shows.
#[derive(Debug, Default)]
pub(crate) struct Columns {
    pub(crate) has_headers: bool,
    pub(crate) is_wide: bool,
    pub(crate) has_namespace: bool,
    pub(crate) has_labels: bool,
    /// `pod/` where several kinds are printed.
    pub(crate) name_prefix: String,
}

/// A table that may be printed in parts, as for a watch. Its columns never become narrower.
#[derive(Debug, Default)]
pub(crate) struct Table {
    columns: Columns,
    /// In a watch, only the first event has them.
    definitions: Vec<Value>,
    pending: Vec<Vec<String>>,
    widths: Vec<usize>,
}

impl Table {
    pub(crate) fn new(columns: Columns) -> Self {
        Self { columns, ..Self::default() }
    }

    /// Adds the rows of a response.
    pub(crate) fn add(&mut self, response: &Value) {
        if text(response, "/kind") != "Table" {
            return self.add(&names_and_ages(response));
        }
        if self.definitions.is_empty() {
            self.definitions = items(response, "/columnDefinitions").to_vec();
        }
        for row in items(response, "/rows") {
            if std::mem::take(&mut self.columns.has_headers) {
                let names = self.definitions.iter().map(|column| text(column, "/name").to_uppercase());
                let line = self.line("NAMESPACE", names.collect(), "LABELS");
                self.pending.push(line);
            }
            let cells = self.definitions.iter().zip(items(row, "/cells")).map(|(column, value)| {
                let prefix =
                    if text(column, "/format") == "name" { self.columns.name_prefix.as_str() } else { "" };
                format!("{prefix}{}", cell(value))
            });
            let line = self.line(text(row, "/object/metadata/namespace"), cells.collect(), &labels(row));
            self.pending.push(line);
        }
    }

    /// The cells of a line that are shown.
    fn line(&self, namespace: &str, cells: Vec<String>, labels: &str) -> Vec<String> {
        let is_shown = |column: &Value| {
            self.columns.is_wide || column.get("priority").and_then(Value::as_i64).unwrap_or_default() == 0
        };
        let cells = cells.into_iter().zip(&self.definitions).filter(|(_, column)| is_shown(column));
        let namespace = self.columns.has_namespace.then(|| namespace.to_owned());
        let labels = self.columns.has_labels.then(|| labels.to_owned());
        namespace.into_iter().chain(cells.map(|(cell, _)| cell)).chain(labels).collect()
    }

    /// The lines that have been added since the last call.
    pub(crate) fn flush(&mut self) -> String {
        let lines = std::mem::take(&mut self.pending);
        for line in &lines {
            self.widths.resize(self.widths.len().max(line.len()), MIN_WIDTH);
            for (width, cell) in self.widths.iter_mut().zip(line) {
                *width = (*width).max(cell.chars().count() + PADDING);
            }
        }
        let mut table = String::new();
        for (last, others) in lines.iter().filter_map(|line| line.split_last()) {
            for (cell, width) in others.iter().zip(&self.widths) {
                table.push_str(cell);
                table.extend(std::iter::repeat_n(' ', width.saturating_sub(cell.chars().count())));
            }
            table.push_str(last);
            table.push('\n');
        }
        table
    }
}

/// A cell on one line, without the escape character that would control the terminal.
fn cell(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(string) => match string.split_once(['\n', '\r', '\x0c']) {
            Some((first, _)) => format!("{first}..."),
            None => string.clone(),
        }
        .replace('\x1b', "^["),
        other => other.to_string(),
    }
}

fn labels(row: &Value) -> String {
    let labels = row.pointer("/object/metadata/labels").and_then(Value::as_object).into_iter().flatten();
    let pairs: Vec<String> = labels.map(|(key, value)| format!("{key}={}", cell(value))).collect();
    if pairs.is_empty() { "<none>".to_owned() } else { pairs.join(",") }
}

/// The table for an object or a list of an aggregated API that has no tables.
fn names_and_ages(response: &Value) -> Value {
    let is_list = text(response, "/kind").ends_with("List") && response.get("items").is_some();
    let objects = if is_list { items(response, "/items") } else { std::slice::from_ref(response) };
    let row = |object: &Value| {
        let age =
            sampan_api::time::age(Some(text(object, "/metadata/creationTimestamp")), jiff::Timestamp::now());
        json!({"cells": [text(object, "/metadata/name"), age], "object": object})
    };
    let rows: Vec<Value> = objects.iter().map(row).collect();
    json!({"kind": "Table", "columnDefinitions": [{"name": "Name", "format": "name"}, {"name": "Age"}], "rows": rows})
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response() -> Value {
        json!({
            "kind": "Table",
            "columnDefinitions": [{"name": "Name", "format": "name"}, {"name": "Up"}, {"name": "IP", "priority": 1}],
            "rows": [
                {"cells": ["böat-1", 1, "a\nb"], "object": {"metadata": {"namespace": "n", "labels": {"a": "b"}}}},
                {"cells": ["b", 20, null], "object": {"metadata": {"namespace": "n"}}},
            ],
        })
    }

    #[test]
    fn options_add_columns() {
        let all = Columns {
            has_headers: true,
            is_wide: true,
            has_namespace: true,
            has_labels: true,
            name_prefix: "pod/".to_owned(),
        };
        let mut table = Table::new(all);
        table.add(&response());
        let expected = "NAMESPACE   NAME         UP    IP     LABELS\n\
                        n           pod/böat-1   1     a...   a=b\n\
                        n           pod/b        20           <none>\n";
        assert_eq!(table.flush(), expected);
    }

    #[test]
    fn later_rows_keep_the_columns_and_their_widths() {
        let mut table = Table::new(Columns { has_headers: true, ..Columns::default() });
        table.add(&response());
        assert_eq!(table.flush(), "NAME     UP\nböat-1   1\nb        20\n");
        table.add(&json!({"kind": "Table", "rows": [{"cells": ["c", 3, "x"]}]}));
        assert_eq!(table.flush(), "c        3\n");
    }
}

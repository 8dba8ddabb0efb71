//! `get`: lists and watches objects.

use serde_json::{Value, json};

use crate::args::GetArgs;
use crate::discovery::Resource;
use crate::error::Error;
use crate::output;
use crate::print::order::SortField;
use crate::print::table::{Columns, Table};
use crate::print::{Format, ObjectFormat, text};
use crate::query::{self, Query};
use crate::session::{self, JSON, Session, TABLE};

pub(crate) async fn run(session: &Session, args: &GetArgs) -> Result<(), Error> {
    let name = args.output.as_deref().unwrap_or_default();
    let format = Format::parse(name).map_err(Error::Format)?;
    if args.show_labels && matches!(format, Format::Object(_)) {
        return Err(Error::input(format!("--show-labels option cannot be used with {name} printer")));
    }
    if args.objects.resources.is_empty() && args.objects.files.filename.is_empty() {
        return Err(Error::input("You must specify the type of resource to get, such as pods or all."));
    }
    let order = args.sort_by.as_deref().map(SortField::parse).transpose().map_err(Error::Format)?;
    let mut queries = query::resolve(session, &args.objects).await?;
    queries.iter_mut().for_each(|query| query.has_objects = order.is_some());
    if args.watch {
        return watch(session, args, &format, &queries).await;
    }
    let mut responses = Vec::new();
    for query in &queries {
        match query.fetch(session, accept(&format)).await {
            Ok(response) => responses.push((query, sorted(query, response, order.as_ref())?)),
            Err(error) if error.is_not_found() && args.objects.ignore_not_found => {}
            Err(error) => session.report(query.explain(session, error).await)?,
        }
    }
    let Format::Object(format) = &format else {
        let tables = tables(args, &format, &responses);
        if tables.is_empty() && !args.objects.ignore_not_found && !session.has_failed() {
            output::notice(&nothing_found(session, &queries));
        }
        return output::write(tables.as_bytes());
    };
    let mut found: Vec<Value> =
        responses.into_iter().flat_map(|(query, response)| objects(query, response)).collect();
    let is_single = matches!(queries.as_slice(), [query] if query.name.is_some());
    let object = if is_single || (found.is_empty() && (args.objects.ignore_not_found || queries.is_empty())) {
        found.pop()
    } else {
        let mut list = json!({"apiVersion": "v1", "kind": "List", "metadata": {"resourceVersion": ""}});
        if let Some(members) = list.as_object_mut() {
            members.insert("items".to_owned(), Value::Array(found));
        }
        Some(list)
    };
    object.map_or(Ok(()), |object| output::write(format.render(object).map_err(Error::Format)?.as_bytes()))
}

/// A list or its table in the order of `--sort-by`.
fn sorted(query: &Query, mut response: Value, order: Option<&SortField>) -> Result<Value, Error> {
    let (list, object) =
        if text(&response, "/kind") == "Table" { ("rows", "/object") } else { ("items", "") };
    if let (None, Some(order), Some(Value::Array(items))) = (&query.name, order, response.get_mut(list))
        && !order.sort(items, object)
    {
        return Err(Error::input(format!(
            "none of the {} has the field of --sort-by",
            query.resource.plural
        )));
    }
    Ok(response)
}

/// The notice for queries without any result.
pub(crate) fn nothing_found(session: &Session, queries: &[Query]) -> String {
    if queries.iter().all(|query| query.namespace.is_some()) {
        format!("No resources found in {} namespace.", session.namespace())
    } else {
        "No resources found".to_owned()
    }
}

fn accept(format: &Format) -> &'static str {
    if matches!(format, Format::Object(_)) { JSON } else { TABLE }
}

fn columns(args: &GetArgs, format: &Format, resource: &Resource) -> Columns {
    Columns {
        has_headers: !args.no_headers,
        is_wide: matches!(format, Format::Wide),
        has_namespace: args.objects.all_namespaces && resource.is_namespaced,
        has_labels: args.show_labels,
        name_prefix: String::new(),
    }
}

/// One table for each run of responses about the same resource.
fn tables(args: &GetArgs, format: &Format, responses: &[(&Query, Value)]) -> String {
    let runs: Vec<_> = responses.chunk_by(|(a, _), (b, _)| a.resource == b.resource).collect();
    let (mut tables, mut has_namespace) = (Vec::new(), false);
    for run in &runs {
        let Some((query, _)) = run.first() else { continue };
        let mut columns = columns(args, format, &query.resource);
        // As in kubectl, the tables after one with this column have it too.
        has_namespace |= columns.has_namespace;
        columns.has_namespace = has_namespace;
        if runs.len() > 1 {
            columns.name_prefix = format!("{}/", query.resource.qualified_kind());
        }
        let mut table = Table::new(columns);
        for (_, response) in *run {
            table.add(response);
        }
        tables.push(table.flush());
    }
    tables.retain(|table| !table.is_empty());
    tables.join(if args.no_headers { "" } else { "\n" })
}

/// The objects of a response. Those of a list get the kind that the server has left out.
pub(crate) fn objects(query: &Query, mut response: Value) -> Vec<Value> {
    if query.name.is_some() {
        return vec![response];
    }
    let Some(Value::Array(mut items)) = response.get_mut("items").map(Value::take) else { return Vec::new() };
    for members in items.iter_mut().filter_map(Value::as_object_mut) {
        members.insert("apiVersion".to_owned(), query.resource.api_version.as_str().into());
        members.insert("kind".to_owned(), query.resource.kind.as_str().into());
    }
    items
}

/// Prints the objects and then their changes, until the server ends the watch.
async fn watch(session: &Session, args: &GetArgs, format: &Format, queries: &[Query]) -> Result<(), Error> {
    let mut query = match queries {
        [] => return Ok(()),
        [query] => query.clone(),
        [first, ..] if queries.iter().any(|query| query.resource != first.resource) => {
            return Err(Error::input("you may only specify a single resource type"));
        }
        _ => {
            return Err(Error::input(
                "watch is only supported on individual resources and resource collections",
            ));
        }
    };
    if query.name.is_some() && !args.objects.ignore_not_found {
        query.fetch(session, JSON).await?;
    }
    // A watch can start at the version of a list, whereas that of an object may be too old.
    if let Some(name) = query.name.take() {
        query.fields = format!("metadata.name={}", sampan_api::selector::fields::escape(&name));
    }
    let list = query.fetch(session, accept(format)).await?;
    let url = query.url(&[("watch", "true"), ("resourceVersion", text(&list, "/metadata/resourceVersion"))]);
    let (mut table, mut separator) = (Table::new(columns(args, format, &query.resource)), "");
    let mut print = |object: Value| -> Result<(), Error> {
        let Format::Object(format) = format else {
            table.add(&object);
            return output::write(table.flush().as_bytes());
        };
        let rendered = format!("{separator}{}", format.render(object).map_err(Error::Format)?);
        separator = if matches!(format, ObjectFormat::Yaml) { "---\n" } else { "" };
        output::write(rendered.as_bytes())
    };
    match format {
        Format::Object(_) => objects(&query, list).into_iter().try_for_each(&mut print)?,
        Format::Table | Format::Wide => print(list)?,
    }
    let mut events = session.stream(&url, accept(format)).await?;
    while let Some(lines) = events.read(usize::MAX).await? {
        for line in lines.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
            let mut event = session::decode(line)?;
            let object = event.get_mut("object").map(Value::take).unwrap_or_default();
            if text(&event, "/type") == "ERROR" {
                return Err(Error::refused(object));
            }
            print(object)?;
        }
    }
    Ok(())
}

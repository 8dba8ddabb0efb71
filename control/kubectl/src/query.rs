//! Turns arguments into queries, each for one object or for the objects of one resource, and runs them.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use sampan_manifests::Manifest;
use serde_json::Value;

use crate::args::ObjectArgs;
use crate::discovery::{Discovery, Resource};
use crate::error::Error;
use crate::files;
use crate::print::text;
use crate::session::{JSON, Session};

/// Maximum number of objects in one response.
const PAGE_SIZE: &str = "500";

/// One object, or the objects of one resource.
#[derive(Clone, Debug, Default)]
pub(crate) struct Query {
    pub(crate) resource: Resource,
    /// `None` for all namespaces, and for resources of the whole cluster.
    pub(crate) namespace: Option<String>,
    pub(crate) name: Option<String>,
    pub(crate) labels: String,
    pub(crate) fields: String,
    /// Whether the rows of a list's table have whole objects, not only their metadata.
    pub(crate) has_objects: bool,
    /// The file that names the object.
    pub(crate) file: Option<String>,
}

impl Query {
    /// All objects of a resource in a namespace.
    pub(crate) fn new(resource: Resource, namespace: &str) -> Self {
        let namespace = resource.is_namespaced.then(|| namespace.to_owned());
        Self { resource, namespace, ..Self::default() }
    }

    /// All objects of a built-in, namespaced resource; `None` selects all namespaces.
    pub(crate) fn built_in(api_version: &str, plural: &str, namespace: Option<&str>) -> Self {
        let resource = Resource::namespaced(api_version, plural);
        Self { resource, namespace: namespace.map(str::to_owned), ..Self::default() }
    }

    /// The object that a manifest defines.
    pub(crate) async fn of_manifest(
        session: &Session,
        discovery: &mut Discovery,
        manifest: &Manifest,
    ) -> Result<Self, Error> {
        let (object, file) = (&manifest.object, manifest.location.file.display().to_string());
        let (version, kind) = (text(object, "/apiVersion"), manifest.kind());
        let (name, namespace) = (text(object, "/metadata/name"), text(object, "/metadata/namespace"));
        let Some(resource) = discovery.by_kind(session, version, kind).await? else {
            return Err(Error::input(format!(
                "resource mapping not found for name: {name:?} namespace: {namespace:?} from {file:?}: no matches \
                 for kind {kind:?} in version {version:?}\nensure CRDs are installed first"
            )));
        };
        let namespace = if namespace.is_empty() { session.namespace() } else { namespace };
        if resource.is_namespaced
            && let Some(given) = session.given_namespace.as_deref().filter(|given| *given != namespace)
        {
            return Err(Error::input(format!(
                "the namespace from the provided object {namespace:?} does not match the namespace {given:?}. \
                 You must pass '--namespace={namespace}' to perform this operation."
            )));
        }
        Ok(Self { name: Some(checked(name)?), file: Some(file), ..Self::new(resource, namespace) })
    }

    /// The query for one object of this query's list.
    pub(crate) fn of_item(&self, item: &Value) -> Result<Self, Error> {
        let name = Some(checked(text(item, "/metadata/name"))?);
        Ok(Self { name, ..Self::new(self.resource.clone(), text(item, "/metadata/namespace")) })
    }

    /// The path of the object or the collection, without selectors.
    pub(crate) fn path(&self) -> String {
        let Resource { api_version, plural, .. } = &self.resource;
        let root = if api_version.contains('/') { "apis" } else { "api" };
        let namespace = self.namespace.as_ref().map(|namespace| format!("/namespaces/{}", escape(namespace)));
        let name = self.name.as_ref().map(|name| format!("/{}", escape(name)));
        format!("/{root}/{api_version}{}/{plural}{}", namespace.unwrap_or_default(), name.unwrap_or_default())
    }

    /// The path with the selectors and further parameters.
    pub(crate) fn url(&self, more: &[(&str, &str)]) -> String {
        let selectors = [("labelSelector", self.labels.as_str()), ("fieldSelector", self.fields.as_str())];
        with_parameters(&self.path(), &[selectors.as_slice(), more].concat())
    }

    /// Reads the object, or all pages of the list as one list or table.
    pub(crate) async fn fetch(&self, session: &Session, accept: &str) -> Result<Value, Error> {
        if self.name.is_some() {
            return session.get(&self.path(), accept).await;
        }
        let mut list = self.page(session, accept, "").await?;
        let key = if text(&list, "/kind") == "Table" { "rows" } else { "items" };
        let mut token = text(&list, "/metadata/continue").to_owned();
        while !token.is_empty() {
            let mut page = self.page(session, accept, &token).await?;
            token = text(&page, "/metadata/continue").to_owned();
            if let (Some(Value::Array(all)), Some(Value::Array(more))) =
                (list.get_mut(key), page.get_mut(key))
            {
                all.append(more);
            }
        }
        Ok(list)
    }

    /// Reads the page of the list that follows a `continue` token; the first if the token is empty.
    pub(crate) async fn page(&self, session: &Session, accept: &str, token: &str) -> Result<Value, Error> {
        let include = ("includeObject", if self.has_objects { "Object" } else { "" });
        session.get(&self.url(&[("limit", PAGE_SIZE), ("continue", token), include]), accept).await.map_err(|error| {
            if error.reason() != "BadRequest" {
                return error;
            }
            let ((group, version), plural) = (self.resource.group_version(), &self.resource.plural);
            error.context(&format!(
                "Unable to find \"{group}/{version}, Resource={plural}\" that match label selector {:?}, field \
                 selector {:?}",
                self.labels, self.fields
            ))
        })
    }

    /// Replaces the error about a missing object by that about its namespace, if that is missing too.
    pub(crate) async fn explain(&self, session: &Session, error: Error) -> Error {
        let Some(namespace) = self.namespace.as_ref().filter(|_| error.is_not_found()) else { return error };
        match session.get(&format!("/api/v1/namespaces/{}", escape(namespace)), JSON).await {
            Err(cause) if cause.is_not_found() => cause,
            _ => error,
        }
    }
}

/// The queries for the arguments of `get`, `describe` and `delete`. Errors about single objects of files are reported.
pub(crate) async fn resolve(session: &Session, args: &ObjectArgs) -> Result<Vec<Query>, Error> {
    let (labels, fields) =
        (args.selector.clone().unwrap_or_default(), args.field_selector.clone().unwrap_or_default());
    let has_selector = !labels.is_empty() || !fields.is_empty();
    let (mut discovery, mut queries) = (Discovery::default(), Vec::new());
    if !args.files.filename.is_empty() {
        if !args.resources.is_empty() {
            return Err(Error::input(
                "when paths, URLs, or stdin is provided as input, you may not specify resource arguments as well",
            ));
        }
        for manifest in files::read_selected(session, args)? {
            match Query::of_manifest(session, &mut discovery, &manifest).await {
                Ok(query) => queries.push(query),
                Err(error) => session.report(error)?,
            }
        }
        return Ok(queries);
    }
    for (resource_type, name) in parse(&args.resources)? {
        if name.is_some() && has_selector {
            return Err(Error::input(NAME_WITH_SELECTOR));
        }
        for resource in discovery.by_name(session, &resource_type).await? {
            if name.is_some() && args.all_namespaces && resource.is_namespaced {
                return Err(Error::input("a resource cannot be retrieved by name across all namespaces"));
            }
            if name.is_none() && queries.iter().any(|query| query.resource == resource) {
                continue;
            }
            let mut query = Query::new(resource, session.namespace());
            query.namespace = query.namespace.filter(|_| !args.all_namespaces);
            queries.push(Query {
                name: name.clone(),
                labels: labels.clone(),
                fields: fields.clone(),
                ..query
            });
        }
    }
    Ok(queries)
}

/// The error message for objects that are both named and selected.
pub(crate) const NAME_WITH_SELECTOR: &str = "name cannot be provided when a selector is specified";

/// Parses `TYPE,... NAME...` or `TYPE/NAME...` into pairs of a type and a name.
pub(crate) fn parse(words: &[String]) -> Result<Vec<(String, Option<String>)>, Error> {
    let mut pairs = Vec::new();
    if words.iter().any(|word| word.contains('/')) {
        for word in words {
            let (resource_type, name) = word.split_once('/').ok_or_else(|| {
                Error::input(
                    "there is no need to specify a resource type as a separate argument when passing arguments in \
                     resource/name form",
                )
            })?;
            if name.contains('/') {
                return Err(Error::input("arguments in resource/name form may not have more than one slash"));
            }
            if name.is_empty() || resource_type.is_empty() || resource_type.contains(',') {
                return Err(Error::input(
                    "arguments in resource/name form must have a single resource and name",
                ));
            }
            pairs.push((resource_type.to_owned(), Some(checked(name)?)));
        }
        return Ok(pairs);
    }
    let (types, names) = words.split_first().map_or(("", words), |(types, names)| (types.as_str(), names));
    for resource_type in types.split(',').filter(|resource_type| !resource_type.is_empty()) {
        if names.is_empty() {
            pairs.push((resource_type.to_owned(), None));
        }
        for name in names {
            pairs.push((resource_type.to_owned(), Some(checked(name)?)));
        }
    }
    if pairs.is_empty() {
        return Err(Error::input("You must provide one or more resources by argument or filename."));
    }
    Ok(pairs)
}

/// Refuses names with which an object's path would be that of its collection or its namespace.
fn checked(name: &str) -> Result<String, Error> {
    match name {
        "" => Err(Error::input("resource name may not be empty")),
        "." | ".." => Err(Error::input(format!("invalid resource name {name:?}: [may not be '{name}']"))),
        _ => Ok(name.to_owned()),
    }
}

/// Appends the parameters that have a value.
pub(crate) fn with_parameters(path: &str, parameters: &[(&str, &str)]) -> String {
    let given = parameters.iter().filter(|(_, value)| !value.is_empty());
    let query: Vec<String> = given.map(|(name, value)| format!("{name}={}", escape(value))).collect();
    if query.is_empty() { path.to_owned() } else { format!("{path}?{}", query.join("&")) }
}

/// Escapes a segment of a path, or the value of a parameter.
pub(crate) fn escape(value: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    utf8_percent_encode(value, RESERVED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<String, String> {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let pairs = parse(&words).map_err(|error| error.to_string())?;
        let pairs = pairs.iter().map(|(of, name)| format!("{of}:{}", name.as_deref().unwrap_or("*")));
        Ok(pairs.collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn types_and_names_are_paired() {
        for (line, expected) in [
            ("po", "po:*"),
            ("po,svc", "po:* svc:*"),
            ("po,svc a b", "po:a po:b svc:a svc:b"),
            ("po/a deploy.apps/b", "po:a deploy.apps:b"),
        ] {
            assert_eq!(parsed(line).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn arguments_that_name_no_object_are_refused() {
        for (line, part) in [
            ("", "one or more resources"),
            ("po ", "may not be empty"),
            ("po ..", "invalid resource name"),
            ("po/", "a single resource and name"),
            ("po,svc/a", "a single resource and name"),
            ("po/a/b", "more than one slash"),
            ("po po/a", "no need to specify"),
        ] {
            assert!(parsed(line).unwrap_err().contains(part), "{line}");
        }
    }
}

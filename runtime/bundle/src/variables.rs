//! `${VAR}` in objects, as Flux's `postBuild` has it. Pure.
//!
//! Variables are replaced in the strings of parsed objects, so a value can never add fields or objects. A result
//! becomes a number or a boolean where the field's schema asks for one. Without a schema it does so if the variable is
//! the whole string, as it would in YAML.

use std::collections::{BTreeMap, BTreeSet};

use sampan_api::schema::{self, Field, Kind, Message, Shape};
use sampan_api::strict;
pub(crate) use sampan_util::json::text;
use serde_json::{Map, Value};

use crate::envsubst::{ExpandError, Expander};
use crate::{BundleError, Substitution};

/// The label or annotation that chooses an object's variables. With the value `disabled` it has none.
pub(crate) const SWITCH: &str = "sampan.dev/substitute";
const SWITCHES: [&str; 2] = [SWITCH, "kustomize.toolkit.fluxcd.io/substitute"];

/// The variables of a site, by name.
pub type Variables = BTreeMap<String, String>;

/// Objects whose variables are replaced.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Rendered {
    /// The objects.
    pub objects: Vec<Value>,
    /// The variables that have neither a value nor a default, at a site that has variables.
    pub undefined: BTreeSet<String>,
}

/// How an object uses variables.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Their names.
    pub names: BTreeSet<String>,
    /// The object's unknown fields and wrong types, apart from those with variables.
    pub mistakes: Vec<String>,
    /// Why its variables cannot be replaced, if one is malformed.
    pub malformed: Option<String>,
}

/// Why the variables in an object cannot be replaced.
#[derive(Debug, thiserror::Error)]
enum SubstitutionError {
    #[error(transparent)]
    Expand(#[from] ExpandError),
    /// The error is in this member. `Display` has the whole path, as a chain of sources would leave out a repeated key.
    #[error("{key}: {inner}")]
    Member { key: String, inner: Box<SubstitutionError> },
    #[error("two keys become {0:?}")]
    DuplicateKey(String),
    #[error("the image {0} has a variable without a value")]
    UnresolvedImage(String),
    #[error("the value of {template} is not {expected}")]
    WrongType { template: String, expected: &'static str },
}

/// What is known about a value's type.
#[derive(Clone, Copy)]
enum ValueType<'a> {
    Message(&'static Message),
    Field(Kind, Shape),
    /// The schema in a custom resource definition.
    Schema(&'a Value),
    Unknown,
}

/// What becomes of a string with variables.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SubstitutionMode {
    /// Its value.
    Value,
    /// Any valid value of its type.
    Sample,
}

impl Substitution {
    /// Replaces the variables in a bundle's objects. At a site without `variables`, only defaults are filled in, and
    /// all other expressions stay as they are: they may belong to a script.
    pub fn render(self, objects: Vec<Value>, variables: Option<&Variables>) -> Result<Rendered, BundleError> {
        match (self, variables) {
            (Self::Never, _) | (Self::IfConfigured, None) => {
                Ok(Rendered { objects, undefined: BTreeSet::new() })
            }
            _ => replace(objects, variables, Expander::new(variables)),
        }
    }
}

/// Replaces the variables that have a value or a default. The others stay as they are written.
pub fn render_known(objects: Vec<Value>, variables: &Variables) -> Result<Rendered, BundleError> {
    let mut expander = Expander::new(Some(variables));
    expander.keeps_undefined = true;
    replace(objects, Some(variables), expander)
}

fn replace(
    mut objects: Vec<Value>,
    variables: Option<&Variables>,
    mut expander: Expander<'_>,
) -> Result<Rendered, BundleError> {
    let is_definition = |object: &&Value| text(object, "/kind") == "CustomResourceDefinition";
    // Definitions are large, so only those that have objects here are copied.
    let kinds: BTreeSet<&str> = objects.iter().map(|object| text(object, "/kind")).collect();
    let is_used = |definition: &&Value| kinds.contains(text(definition, "/spec/names/kind"));
    let definitions: Vec<Value> = objects.iter().filter(is_definition).filter(is_used).cloned().collect();
    for object in objects.iter_mut().filter(|object| !is_disabled(object)) {
        let what = format!("{} {}", text(object, "/kind"), text(object, "/metadata/name"));
        let fault = |error: SubstitutionError| BundleError::Variable(format!("{what}: {error}"));
        let of = ValueType::of(object, &definitions);
        walk(object, of, SubstitutionMode::Value, &mut expander).map_err(fault)?;
        if let Some(image) = variable_image(object).filter(|_| variables.is_none()) {
            return Err(fault(SubstitutionError::UnresolvedImage(image.to_owned())));
        }
    }
    Ok(Rendered {
        objects,
        undefined: if variables.is_some() { expander.undefined } else { BTreeSet::new() },
    })
}

/// A string with its defaults; `None` if one of its variables has none, or is malformed.
#[must_use]
pub fn expand(text: &str) -> Option<String> {
    let mut expander = Expander::new(None);
    let expanded = expander.expand(text).ok();
    expanded.filter(|_| expander.undefined.is_empty())
}

/// Checks an object as far as that is possible without values. `None` if substitution would not change it.
#[must_use]
pub fn inspect(object: &Value) -> Option<Usage> {
    if is_disabled(object) || !object.to_string().contains("${") {
        return None;
    }
    let (none, of) = (Variables::new(), ValueType::of(object, &[]));
    let mistakes = |object: &Value| match of {
        ValueType::Message(message) => match strict::conform(message, &mut object.clone()) {
            Ok(unknown) => unknown.iter().map(|field| format!("unknown field {field}")).collect(),
            Err(error) => vec![error.to_string()],
        },
        _ => Vec::new(),
    };
    let (mut expander, mut sample) = (Expander::new(Some(&none)), object.clone());
    let malformed =
        walk(&mut sample, of, SubstitutionMode::Sample, &mut expander).err().map(|error| error.to_string());
    let mistakes = mistakes(if malformed.is_some() { object } else { &sample });
    Some(Usage { names: expander.named, mistakes, malformed })
}

/// A container's image that has a variable; no valid name of an image has a `$`.
fn variable_image(value: &Value) -> Option<&str> {
    match value {
        Value::Object(members) => members.iter().find_map(|(key, member)| {
            let containers =
                member.as_array().filter(|_| ["containers", "initContainers"].contains(&key.as_str()));
            let mut images = containers.into_iter().flatten().map(|container| text(container, "/image"));
            images.find(|image| image.contains("${")).or_else(|| variable_image(member))
        }),
        Value::Array(items) => items.iter().find_map(variable_image),
        _ => None,
    }
}

/// The values of an object's labels and annotations that choose its variables.
pub(crate) fn switch(object: &Value) -> impl Iterator<Item = &str> {
    let maps = ["/metadata/labels", "/metadata/annotations"].into_iter().filter_map(|at| object.pointer(at));
    maps.flat_map(|map| SWITCHES.into_iter().filter_map(move |key| map.get(key)?.as_str()))
}

pub(crate) fn is_disabled(object: &Value) -> bool {
    switch(object).any(|value| value.eq_ignore_ascii_case("disabled"))
}

fn walk(
    value: &mut Value,
    of: ValueType<'_>,
    goal: SubstitutionMode,
    expander: &mut Expander<'_>,
) -> Result<(), SubstitutionError> {
    match value {
        Value::Object(members) => {
            let mut replaced = Map::new();
            for (key, mut member) in std::mem::take(members) {
                let expanded = expander.expand(&key)?;
                let key = if goal == SubstitutionMode::Value { expanded } else { key };
                walk(&mut member, of.member(&key), goal, expander).map_err(|error| {
                    SubstitutionError::Member { key: key.clone(), inner: Box::new(error) }
                })?;
                if replaced.insert(key.clone(), member).is_some() {
                    return Err(SubstitutionError::DuplicateKey(key));
                }
            }
            *members = replaced;
        }
        Value::Array(items) => {
            for item in items {
                walk(item, of.element(), goal, expander)?;
            }
        }
        Value::String(template) if template.contains("${") => {
            let template = template.clone();
            let expanded = expander.expand(&template)?;
            *value = match goal {
                SubstitutionMode::Value => of.convert(&template, expanded)?,
                SubstitutionMode::Sample => of.sample().unwrap_or(Value::String(template)),
            };
        }
        _ => {}
    }
    Ok(())
}

impl<'a> ValueType<'a> {
    /// The type of an object.
    fn of(object: &Value, definitions: &'a [Value]) -> Self {
        let (api_version, kind) = (text(object, "/apiVersion"), text(object, "/kind"));
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        if let Some(message) = schema::kind(group, version, kind) {
            return Self::Message(message);
        }
        let defines =
            |one: &&Value| text(one, "/spec/group") == group && text(one, "/spec/names/kind") == kind;
        let versions =
            definitions.iter().find(defines).and_then(|one| one.pointer("/spec/versions")?.as_array());
        let served = versions.into_iter().flatten().find(|one| text(one, "/name") == version);
        Self::Schema(served.and_then(|one| one.pointer("/schema/openAPIV3Schema")).unwrap_or(&Value::Null))
    }

    fn member(self, key: &str) -> Self {
        let of_field = |field: &Field| Self::Field(field.kind, field.shape);
        match self {
            Self::Message(message) => message.field(key).map_or(Self::Unknown, of_field),
            Self::Field(kind, Shape::Map) => Self::Field(kind, Shape::One),
            Self::Field(Kind::Message(message), Shape::One) => Self::Message(message.get()).member(key),
            // Names, labels and annotations are strings in every kind.
            Self::Schema(_) | Self::Unknown if key == "metadata" => {
                schema::message("io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta")
                    .map_or(Self::Unknown, Self::Message)
            }
            Self::Schema(schema) => {
                let own = schema.get("properties").and_then(|properties| properties.get(key));
                own.or_else(|| schema.get("additionalProperties")).map_or(Self::Unknown, Self::Schema)
            }
            _ => Self::Unknown,
        }
    }

    fn element(self) -> Self {
        match self {
            Self::Field(Kind::Strings, Shape::One) => Self::Field(Kind::String, Shape::One),
            Self::Field(kind, Shape::List) => Self::Field(kind, Shape::One),
            Self::Schema(schema) => schema.get("items").map_or(Self::Unknown, Self::Schema),
            _ => Self::Unknown,
        }
    }

    /// The kind of a scalar; [`Kind::Json`] if it is not known.
    fn kind(self) -> Kind {
        match self {
            Self::Field(kind, Shape::One) => kind,
            Self::Schema(schema) => match text(schema, "/type") {
                "string" => Kind::String,
                "integer" => Kind::Int64,
                "number" => Kind::Double,
                "boolean" => Kind::Bool,
                _ => Kind::Json,
            },
            _ => Kind::Json,
        }
    }

    /// The value for the result of a template. The error leaves out the result, which may be a secret.
    fn convert(self, template: &str, result: String) -> Result<Value, SubstitutionError> {
        let scalar = serde_json::from_str::<Value>(&result).ok();
        let scalar = scalar.filter(|scalar| scalar.is_number() || scalar.is_boolean());
        let required = |scalar: Option<Value>, expected: &'static str| {
            scalar.ok_or_else(|| SubstitutionError::WrongType { template: template.to_owned(), expected })
        };
        let is_whole = template.starts_with("${") && template.ends_with('}');
        match self.kind() {
            Kind::Int32 | Kind::Int64 => required(scalar.filter(Value::is_i64), "an integer"),
            Kind::Double => required(scalar.filter(Value::is_number), "a number"),
            Kind::Bool => required(scalar.filter(Value::is_boolean), "true or false"),
            Kind::IntOrString => Ok(scalar.filter(Value::is_i64).unwrap_or(Value::String(result))),
            Kind::Json if is_whole => Ok(scalar.unwrap_or(Value::String(result))),
            _ => Ok(Value::String(result)),
        }
    }

    /// A valid value, for types that do not accept every string.
    fn sample(self) -> Option<Value> {
        match self.kind() {
            Kind::Int32 | Kind::Int64 | Kind::Double => Some(1.into()),
            Kind::Bool => Some(true.into()),
            Kind::Quantity => Some("1".into()),
            Kind::Bytes => Some("AAAA".into()),
            Kind::Time => Some("2000-01-01T00:00:00Z".into()),
            Kind::MicroTime => Some("2000-01-01T00:00:00.000000Z".into()),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn substitute(objects: Vec<Value>, variables: &Variables) -> Result<Rendered, BundleError> {
        Substitution::Always.render(objects, Some(variables))
    }

    fn variables() -> Variables {
        let pairs = [("N", "3"), ("ON", "true"), ("TEXT", "x\"}\nkind: Secret")];
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
    }

    fn deployment(replicas: Value, paused: Value, port: Value, values: [&str; 2]) -> Value {
        let env = values.map(|value| json!({"name": "V", "value": value}));
        let container = json!({"name": "c", "env": env, "readinessProbe": {"tcpSocket": {"port": port}}});
        let spec = json!({"replicas": replicas, "paused": paused, "template": {"spec": {"containers": [container]}}});
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": spec})
    }

    #[test]
    fn values_take_the_type_of_their_field_and_add_no_structure() {
        let template =
            deployment("${N}".into(), "${ON}".into(), "${PORT:=80}".into(), ["${N}", "${TEXT}${NONE}"]);
        let usage = inspect(&template).unwrap();
        assert!(usage.mistakes.is_empty() && usage.names.len() == 5, "{usage:?}");
        let rendered = substitute(vec![template], &variables()).unwrap();
        assert_eq!(
            rendered.objects,
            [deployment(3.into(), true.into(), 80.into(), ["3", "x\"}\nkind: Secret"])]
        );
        assert_eq!(Vec::from_iter(rendered.undefined), ["NONE"]);

        let wrong = deployment("${TEXT}".into(), false.into(), 1.into(), ["", ""]);
        let error = substitute(vec![wrong], &variables()).unwrap_err().to_string();
        assert_eq!(error, "Deployment web: spec: replicas: the value of ${TEXT} is not an integer");
    }

    #[test]
    fn a_site_without_variables_blanks_nothing_and_refuses_what_needs_a_value() {
        let render = |object: &Value| Substitution::Always.render(vec![object.clone()], None);
        let script = deployment(1.into(), false.into(), 1.into(), ["rm -r /data/${CACHE}/*", ""]);
        assert_eq!(
            render(&script).unwrap(),
            Rendered { objects: vec![script.clone()], ..Rendered::default() }
        );
        let count = deployment("${N}".into(), false.into(), 1.into(), ["", ""]);
        assert!(render(&count).unwrap_err().to_string().contains("${N} is not an integer"));
        let mut image = script;
        image["spec"]["template"]["spec"]["containers"][0]["image"] = "app:${TAG}".into();
        assert!(
            render(&image).unwrap_err().to_string().contains("app:${TAG} has a variable without a value")
        );
    }

    #[test]
    fn mistakes_beside_variables_are_found() {
        let usage = inspect(&deployment("${N}".into(), "no".into(), 1.into(), ["", ""])).unwrap();
        assert!(usage.mistakes[0].contains("paused"), "{usage:?}");
        let script = inspect(&deployment(1.into(), false.into(), 1.into(), ["${a[0]}", ""])).unwrap();
        assert!(script.malformed.is_some() && script.mistakes.is_empty());
    }

    #[test]
    fn custom_resources_follow_their_definition_or_else_yaml() {
        let schema = json!({"properties": {"spec": {"properties": {"text": {"type": "string"}}}}});
        let versions = json!([{"name": "v1", "schema": {"openAPIV3Schema": schema}}]);
        let definition = json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "spec": {"group": "x.example", "names": {"kind": "Pump"}, "versions": versions},
        });
        let pump = json!({
            "apiVersion": "x.example/v1", "kind": "Pump", "metadata": {"labels": {"k${N}": "${N}"}},
            "spec": {"text": "${N}", "free": "${N}", "longer": "1${N}"},
        });
        let rendered = substitute(vec![definition, pump], &variables()).unwrap();
        assert_eq!(rendered.objects[1]["spec"], json!({"text": "3", "free": 3, "longer": "13"}));
        assert_eq!(rendered.objects[1]["metadata"]["labels"], json!({"k3": "3"}));
    }

    #[test]
    fn a_label_or_an_annotation_disables_substitution() {
        for place in ["labels", "annotations"] {
            let mut object = deployment(1.into(), false.into(), 1.into(), ["${N}", "$${a[0]}"]);
            object["metadata"][place] = json!({"kustomize.toolkit.fluxcd.io/substitute": "disabled"});
            assert_eq!(inspect(&object), None);
            assert_eq!(substitute(vec![object.clone()], &variables()).unwrap().objects, [object]);
        }
    }
}

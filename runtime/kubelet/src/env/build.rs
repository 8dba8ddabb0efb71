//! The environment, command and arguments of one container.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, EnvFromSource, EnvVar, EnvVarSource, Pod};

use super::error::{DownwardApiError, EnvError, FileRef, InvalidSecretValue, TooLarge};
use super::expand::{MAX_BYTES, expand};
use super::field::{self, PodAddresses};
use super::file::{self, Files};
use super::refs::ReferencedObjects;
use super::resource;
use crate::pod::resources::Amounts;
use crate::pod::spec;

/// The data that the environment is built from.
#[derive(Clone, Copy, Debug)]
pub struct Inputs<'a> {
    /// The pod.
    pub pod: &'a Pod,
    /// Its addresses.
    pub pod_addresses: &'a PodAddresses,
    /// The config maps and secrets that it refers to.
    pub refs: &'a ReferencedObjects,
    /// The files that it refers to.
    pub files: &'a Files,
    /// The variables of services.
    pub services: &'a [(String, String)],
    /// The node's allocatable resources.
    pub allocatable: &'a Amounts,
}

/// A container's environment, command and arguments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProcessSpec {
    /// The environment, each name once.
    pub env: Vec<(String, String)>,
    /// `command`, expanded.
    pub command: Vec<String>,
    /// `args`, expanded.
    pub args: Vec<String>,
    /// Keys that are no valid names: each a message for an `InvalidEnvironmentVariableNames` event.
    pub skipped: Vec<String>,
}

/// Builds a container's environment and arguments.
pub fn build(container: &Container, inputs: Inputs<'_>) -> Result<ProcessSpec, EnvError> {
    let mut env = Environment::default();
    let mut skipped = Vec::new();
    for (name, value) in inputs.services {
        env.set(name, Ok(value.clone()))?;
    }
    for source in container.env_from.iter().flatten() {
        from_source(source, inputs, &mut env, &mut skipped)?;
    }
    for variable in container.env.iter().flatten() {
        if let Some(value) = variable_value(variable, container, inputs, &env)? {
            env.set(&variable.name, value)?;
        }
    }
    let command = arguments("command", container.command.as_deref(), &mut env)?;
    let args = arguments("args", container.args.as_deref(), &mut env)?;
    Ok(ProcessSpec { env: env.into_list()?, command, args, skipped })
}

/// Expands the container's `command` or `args`.
fn arguments(
    field: &'static str,
    list: Option<&[String]>,
    env: &mut Environment,
) -> Result<Vec<String>, EnvError> {
    let mut arguments = Vec::new();
    for (index, text) in list.unwrap_or_default().iter().enumerate() {
        let argument = env.expand(text)??;
        env.count(argument.len())?;
        if argument.contains('\0') {
            return Err(EnvError::NulInArgument { field, index });
        }
        arguments.push(argument);
    }
    Ok(arguments)
}

/// A variable's value. An invalid one is an error only if no later entry replaces it.
type VariableValue = Result<String, InvalidSecretValue>;

/// Names and values, in the order in which each name was first set.
#[derive(Default)]
struct Environment {
    list: Vec<(String, VariableValue)>,
    index: BTreeMap<String, usize>,
    /// The size of all that was set, with the values that later ones have replaced.
    bytes: usize,
}

impl Environment {
    fn count(&mut self, bytes: usize) -> Result<(), TooLarge> {
        self.bytes += bytes;
        if self.bytes > MAX_BYTES { Err(TooLarge) } else { Ok(()) }
    }

    fn set(&mut self, name: &str, value: VariableValue) -> Result<(), TooLarge> {
        self.count(name.len() + value.as_ref().map_or(0, String::len))?;
        match self.index.get(name).and_then(|at| self.list.get_mut(*at)) {
            Some(entry) => entry.1 = value,
            None => {
                self.index.insert(name.to_owned(), self.list.len());
                self.list.push((name.to_owned(), value));
            }
        }
        Ok(())
    }

    fn get(&self, name: &str) -> Option<VariableValue> {
        self.index.get(name).and_then(|at| self.list.get(*at)).map(|(_, value)| value.clone())
    }

    /// Replaces each `$(NAME)`. The result is invalid if one of those values is.
    fn expand(&self, text: &str) -> Result<VariableValue, TooLarge> {
        let invalid = OnceCell::new();
        let lookup = |name: &str| self.get(name)?.map_err(|error| invalid.set(error)).ok();
        let expanded = expand(text, &mut MAX_BYTES.saturating_sub(self.bytes), lookup)?;
        Ok(invalid.into_inner().map_or(Ok(expanded), Err))
    }

    fn into_list(self) -> Result<Vec<(String, String)>, EnvError> {
        let mut list = Vec::new();
        for (name, value) in self.list {
            let value = value?;
            if value.contains('\0') {
                return Err(EnvError::NulInVariable(name));
            }
            list.push((name, value));
        }
        Ok(list)
    }
}

/// A secret's value as that of a variable. WASI and the CRI carry only UTF-8, and a NUL byte would cut the value short.
fn secret_value(pod: &Pod, name: &str, key: &str, bytes: &[u8]) -> VariableValue {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.contains('\0') => Ok(text.to_owned()),
        _ => Err(InvalidSecretValue {
            key: key.to_owned(),
            namespace: spec::namespace(pod).to_owned(),
            name: name.to_owned(),
        }),
    }
}

fn from_source(
    source: &EnvFromSource,
    inputs: Inputs<'_>,
    env: &mut Environment,
    skipped: &mut Vec<String>,
) -> Result<(), EnvError> {
    let (kind, name, values) = if let Some(reference) = &source.config_map_ref {
        let optional = reference.optional == Some(true);
        let values: Vec<(String, VariableValue)> = match inputs.refs.config_map(&reference.name) {
            Ok(map) => {
                map.data.iter().flatten().map(|(key, value)| (key.clone(), Ok(value.clone()))).collect()
            }
            Err(_) if optional => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        ("configMap", &reference.name, values)
    } else if let Some(reference) = &source.secret_ref {
        let optional = reference.optional == Some(true);
        let values = match inputs.refs.secret(&reference.name) {
            Ok(secret) => secret
                .data
                .iter()
                .flatten()
                .map(|(key, value)| (key.clone(), secret_value(inputs.pod, &reference.name, key, &value.0)))
                .collect(),
            Err(_) if optional => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        ("secret", &reference.name, values)
    } else {
        return Ok(());
    };
    let prefix = source.prefix.as_deref().unwrap_or_default();
    let mut invalid = Vec::new();
    for (key, value) in values {
        let variable = format!("{prefix}{key}");
        if is_valid_name(&variable) {
            env.set(&variable, value)?;
        } else {
            invalid.push(variable);
        }
    }
    if !invalid.is_empty() {
        skipped.push(format!(
            "Keys [{}] from the EnvFrom {kind} {}/{name} were skipped since they are considered invalid \
             environment variable names.",
            invalid.join(", "),
            spec::namespace(inputs.pod)
        ));
    }
    Ok(())
}

/// A name may hold any printable ASCII character but the equals sign.
fn is_valid_name(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| (0x20..0x7f).contains(&byte) && byte != b'=')
}

/// A variable's value; `None`: the object of an optional reference is missing, so the variable is not set.
fn variable_value(
    variable: &EnvVar,
    container: &Container,
    inputs: Inputs<'_>,
    env: &Environment,
) -> Result<Option<VariableValue>, EnvError> {
    if let Some(value) = variable.value.as_ref().filter(|value| !value.is_empty()) {
        return Ok(Some(env.expand(value)?));
    }
    match &variable.value_from {
        Some(source) => from_value_source(&variable.name, source, container, inputs),
        None => Ok(Some(Ok(String::new()))),
    }
}

fn from_value_source(
    variable: &str,
    source: &EnvVarSource,
    container: &Container,
    inputs: Inputs<'_>,
) -> Result<Option<VariableValue>, EnvError> {
    if let Some(reference) = &source.field_ref {
        return Ok(Some(Ok(field::value(inputs.pod, inputs.pod_addresses, &reference.field_path)?)));
    }
    if let Some(selector) = &source.resource_field_ref {
        let of = selector.container_name.as_deref().filter(|name| !name.is_empty());
        let subject = match of {
            None => container,
            Some(name) => spec::container(inputs.pod, name)
                .map(|(_, c)| c)
                .ok_or_else(|| DownwardApiError::ContainerNotFound(name.to_owned()))?,
        };
        return Ok(Some(Ok(resource::value(selector, inputs.pod, subject, inputs.allocatable)?)));
    }
    let key_not_found = |kind, name: &str, key: &str| EnvError::KeyNotFound {
        key: key.to_owned(),
        kind,
        namespace: spec::namespace(inputs.pod).to_owned(),
        name: name.to_owned(),
    };
    if let Some(reference) = &source.config_map_key_ref {
        let found = inputs
            .refs
            .config_map(&reference.name)
            .map(|map| map.data.as_ref().and_then(|data| data.get(&reference.key)).cloned().map(Ok));
        let missing = key_not_found("ConfigMap", &reference.name, &reference.key);
        return required(found.map_err(EnvError::from), reference.optional, missing);
    }
    if let Some(reference) = &source.secret_key_ref {
        let found = inputs.refs.secret(&reference.name).map(|secret| {
            let value = secret.data.as_ref().and_then(|data| data.get(&reference.key));
            value.map(|value| secret_value(inputs.pod, &reference.name, &reference.key, &value.0))
        });
        let missing = key_not_found("Secret", &reference.name, &reference.key);
        return required(found.map_err(EnvError::from), reference.optional, missing);
    }
    let Some(reference) = &source.file_key_ref else {
        return Err(EnvError::UnsupportedSource(variable.to_owned()));
    };
    let file = || FileRef { volume: reference.volume_name.clone(), path: reference.path.clone() };
    let found = match inputs.files.get(&(reference.volume_name.clone(), reference.path.clone())) {
        Some(text) => Ok(file::value(text, &reference.key)
            .map_err(|source| EnvError::ParseFile { file: file(), source })?
            .map(Ok)),
        None => Err(EnvError::FileNotFound(file())),
    };
    required(
        found,
        reference.optional,
        EnvError::FileKeyNotFound { key: reference.key.clone(), file: file() },
    )
}

fn required(
    found: Result<Option<VariableValue>, EnvError>,
    optional: Option<bool>,
    missing: EnvError,
) -> Result<Option<VariableValue>, EnvError> {
    match found {
        Ok(Some(value)) => Ok(Some(value)),
        _ if optional == Some(true) => Ok(None),
        Ok(None) => Err(missing),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use serde_json::{Value, json};

    fn run(container: Value) -> Result<ProcessSpec, String> {
        let container: Container = serde_json::from_value(container).unwrap();
        let pod: Pod = serde_json::from_value(json!({
            "metadata": { "name": "p", "namespace": "ns" }, "spec": { "containers": [] }
        }))
        .unwrap();
        let pod_addresses = PodAddresses { pod_ips: vec![], host_ips: vec!["192.0.2.1".parse().unwrap()] };
        let map = serde_json::from_value(json!({ "data": { "color": "red", "size": "5" } })).unwrap();
        let secret = serde_json::from_value(json!({ "data": { "password": "aHVudGVyMg==" } })).unwrap();
        // The bytes of "p\xe4ss" and of "a\0b".
        let binary =
            serde_json::from_value(json!({ "data": { "latin": "cORzcw==", "nul": "YQBi" } })).unwrap();
        let refs = ReferencedObjects {
            config_maps: BTreeMap::from([("cfg".into(), Some(Arc::new(map))), ("gone".into(), None)]),
            secrets: BTreeMap::from([
                ("sec".into(), Some(Arc::new(secret))),
                ("bin".into(), Some(Arc::new(binary))),
            ]),
        };
        let services = [("KUBERNETES_SERVICE_HOST".to_owned(), "10.43.0.1".to_owned())];
        let inputs = Inputs {
            pod: &pod,
            pod_addresses: &pod_addresses,
            refs: &refs,
            files: &Files::from([
                (("v".into(), "a.env".into()), "K='1'".into()),
                (("v".into(), "bad".into()), "K".into()),
            ]),
            services: &services,
            allocatable: &Amounts::new(),
        };
        build(&container, inputs).map_err(|error| sampan_util::error::chain(&error))
    }

    fn env(container: Value) -> Vec<String> {
        run(container).unwrap().env.iter().map(|(name, value)| format!("{name}={value}")).skip(1).collect()
    }

    #[test]
    fn variables_that_double_each_other_have_a_limit() {
        let doubled = |times: usize| {
            let mut env = vec![json!({ "name": "A", "value": "x" })];
            env.extend(vec![json!({ "name": "A", "value": "$(A)$(A)" }); times]);
            env
        };
        let built = run(json!({ "name": "a", "env": doubled(19) })).unwrap();
        assert_eq!(built.env[1].1.len(), 1 << 19);
        for container in [
            json!({ "name": "a", "env": doubled(64) }),
            json!({ "name": "a", "env": doubled(19), "args": vec!["$(A)"; 1000] }),
        ] {
            assert_eq!(run(container).unwrap_err(), TooLarge.to_string());
        }
    }

    #[test]
    fn later_values_see_earlier_ones() {
        let built = run(json!({
            "name": "a",
            "command": ["run", "$(B)"], "args": ["$(KUBERNETES_SERVICE_HOST)", "$$(B)", "$(NOPE)"],
            "env": [
                { "name": "A", "value": "1" }, { "name": "B", "value": "$(A)2 $(C)" },
                { "name": "C", "value": "3" }, { "name": "A", "value": "again" }, { "name": "E" }
            ]
        }))
        .unwrap();
        assert_eq!(built.command, ["run", "12 $(C)"]);
        assert_eq!(built.args, ["10.43.0.1", "$(B)", "$(NOPE)"]);
        let env: Vec<String> = built.env.iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!(env, ["KUBERNETES_SERVICE_HOST=10.43.0.1", "A=again", "B=12 $(C)", "C=3", "E="]);
    }

    #[test]
    fn whole_maps_come_first_and_own_variables_override_them() {
        let container = json!({
            "name": "a",
            "envFrom": [
                { "prefix": "CFG_", "configMapRef": { "name": "cfg" } }, { "secretRef": { "name": "sec" } },
                { "configMapRef": { "name": "gone", "optional": true } }
            ],
            "env": [{ "name": "CFG_color", "value": "not $(CFG_color)" }]
        });
        assert_eq!(env(container), ["CFG_color=not red", "CFG_size=5", "password=hunter2"]);
    }

    #[test]
    fn keys_that_are_no_valid_names_are_skipped_with_a_message() {
        let built = run(json!({
            "name": "a", "envFrom": [{ "prefix": "A=", "configMapRef": { "name": "cfg" } }]
        }))
        .unwrap();
        assert_eq!(
            built.skipped,
            [
                "Keys [A=color, A=size] from the EnvFrom configMap ns/cfg were skipped since they are considered \
             invalid environment variable names."
            ]
        );
    }

    #[test]
    fn a_missing_object_is_an_error_unless_it_is_optional() {
        let one = |source: Value| json!({ "name": "a", "env": [{ "name": "X", "valueFrom": source }] });
        for (source, want) in [
            (json!({ "configMapKeyRef": { "name": "nope", "key": "k" } }), "configmap \"nope\" not found"),
            (
                json!({ "configMapKeyRef": { "name": "cfg", "key": "k" } }),
                "couldn't find key k in ConfigMap ns/cfg",
            ),
            (json!({ "secretKeyRef": { "name": "nope", "key": "k" } }), "secret \"nope\" not found"),
            (
                json!({ "secretKeyRef": { "name": "sec", "key": "k" } }),
                "couldn't find key k in Secret ns/sec",
            ),
        ] {
            assert_eq!(run(one(source.clone())).unwrap_err(), want);
            let mut optional = source;
            for reference in optional.as_object_mut().unwrap().values_mut() {
                reference["optional"] = json!(true);
            }
            assert!(env(one(optional)).is_empty(), "an optional reference to a missing object sets nothing");
        }
        let whole = json!({ "name": "a", "envFrom": [{ "secretRef": { "name": "nope" } }] });
        assert_eq!(run(whole).unwrap_err(), "secret \"nope\" not found");
    }

    #[test]
    fn an_optional_file_or_key_may_be_missing_but_not_malformed() {
        let container = |path, key, optional| {
            let file = json!({ "volumeName": "v", "path": path, "key": key, "optional": optional });
            json!({ "name": "a", "env": [{ "name": "X", "valueFrom": { "fileKeyRef": file } }] })
        };
        assert_eq!(env(container("a.env", "K", false)), ["X=1"]);
        for (path, key, error) in [
            ("a.env", "L", r#"couldn't find key L in file "a.env" of volume "v""#),
            ("b.env", "K", r#"couldn't find file "b.env" of volume "v""#),
        ] {
            assert!(env(container(path, key, true)).is_empty());
            assert_eq!(run(container(path, key, false)).unwrap_err(), error);
        }
        assert!(run(container("bad", "K", true)).unwrap_err().contains("line 1"));
    }

    #[test]
    fn values_come_from_fields_maps_and_secrets() {
        let container = json!({ "name": "a", "env": [
            { "name": "N", "valueFrom": { "fieldRef": { "fieldPath": "metadata.namespace" } } },
            { "name": "C", "valueFrom": { "configMapKeyRef": { "name": "cfg", "key": "color" } } },
            { "name": "S", "valueFrom": { "secretKeyRef": { "name": "sec", "key": "password" } } },
            { "name": "R", "valueFrom": { "resourceFieldRef": { "resource": "requests.cpu" } } }
        ] });
        assert_eq!(env(container), ["N=ns", "C=red", "S=hunter2", "R=0"]);
    }

    #[test]
    fn a_value_that_cannot_arrive_unchanged_is_refused() {
        let refusal = |key: &str| {
            format!(
                "key {key} in Secret ns/bin cannot be an environment variable: it is not UTF-8, or has a NUL byte; \
                 mount it as a file"
            )
        };
        for key in ["latin", "nul"] {
            let source = json!({ "secretKeyRef": { "name": "bin", "key": key, "optional": true } });
            let container = json!({ "name": "a", "env": [{ "name": "X", "valueFrom": source }] });
            assert_eq!(run(container).unwrap_err(), refusal(key));
        }
        let whole =
            |env: Value| json!({ "name": "a", "envFrom": [{ "secretRef": { "name": "bin" } }], "env": env });
        assert_eq!(run(whole(json!([]))).unwrap_err(), refusal("latin"));
        assert_eq!(env(whole(json!([{ "name": "latin" }, { "name": "nul" }]))), ["latin=", "nul="]);
        let copied = json!([{ "name": "COPY", "value": "$(nul)" }, { "name": "latin" }, { "name": "nul" }]);
        assert_eq!(run(whole(copied)).unwrap_err(), refusal("nul"));

        let variable = json!({ "name": "a", "env": [{ "name": "X", "value": "a\0b" }] });
        assert_eq!(run(variable).unwrap_err(), "environment variable X has a NUL byte");
        assert_eq!(run(json!({ "name": "a", "args": ["a", "\0"] })).unwrap_err(), "args[1] has a NUL byte");
    }
}

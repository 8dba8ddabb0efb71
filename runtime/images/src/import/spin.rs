//! Spin applications: the image's configuration is a locked application, its layers are the
//! components' modules and assets. An application with one component is run as a module with an
//! environment; larger ones need Spin.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::super::error::ImportError;
use crate::ImageConfig;

/// The prefix of the environment variables that set the variables of a Spin application, as in Spin.
pub const SPIN_VARIABLE: &str = "SPIN_VARIABLE_";
/// The prefix of the environment variables with the templates of a Spin component's variables.
pub const SPIN_TEMPLATE: &str = "SPIN_TEMPLATE_";

/// A locked application, with the fields that are used here.
#[derive(Debug, Deserialize)]
pub(super) struct Application {
    #[serde(default)]
    components: Vec<Component>,
    #[serde(default)]
    variables: BTreeMap<String, Variable>,
}

#[derive(Debug, Deserialize)]
struct Variable {
    default: Option<String>,
}

#[derive(Debug, Deserialize)]
struct Component {
    id: String,
    #[serde(default)]
    env: BTreeMap<String, String>,
    /// The component's variables: templates over those of the application.
    #[serde(default)]
    config: BTreeMap<String, String>,
    #[serde(default)]
    files: Vec<serde_json::Value>,
}

impl Application {
    /// How its component is run.
    pub(super) fn image_config(&self) -> Result<ImageConfig, ImportError> {
        let [component] = self.components.as_slice() else {
            let count = self.components.len();
            return Err(ImportError::unsupported(format!(
                "the image is a Spin application of {count} components; only one is supported"
            )));
        };
        if !component.files.is_empty() {
            let id = &component.id;
            return Err(ImportError::unsupported(format!(
                "the Spin component {id:?} comes with files; files of images are not supported yet"
            )));
        }
        let mut env: Vec<_> = component.env.iter().map(|(name, value)| format!("{name}={value}")).collect();
        for (name, Variable { default }) in &self.variables {
            env.extend(
                default.iter().map(|value| format!("{SPIN_VARIABLE}{}={value}", name.to_ascii_uppercase())),
            );
        }
        for (name, template) in &component.config {
            env.push(format!("{SPIN_TEMPLATE}{}={template}", name.to_ascii_uppercase()));
        }
        Ok(ImageConfig { entrypoint: vec![component.id.clone()], env, ..ImageConfig::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_become_part_of_the_environment() {
        let text = r#"{"variables": {"host": {"default": "db"}, "token": {"secret": true}},
            "components": [{"id": "a", "config": {"url": "tcp://{{ host }}"}}]}"#;
        let config = serde_json::from_str::<Application>(text).unwrap().image_config().unwrap();
        assert_eq!(config.env, ["SPIN_VARIABLE_HOST=db", "SPIN_TEMPLATE_URL=tcp://{{ host }}"]);
    }

    #[test]
    fn an_application_of_one_component_without_files_is_run() {
        for (components, expected) in [
            (r#"[{"id": "a", "env": {"K": "v"}, "source": {}}]"#, Ok("a K=v")),
            ("[]", Err("0 components")),
            (r#"[{"id": "a"}, {"id": "b"}]"#, Err("2 components")),
            (r#"[{"id": "a", "files": [{"path": "/x"}]}]"#, Err("\"a\" comes with files")),
        ] {
            let text = format!(r#"{{"spin_lock_version": 1, "components": {components}}}"#);
            let config = serde_json::from_str::<Application>(&text).unwrap().image_config();
            match (config, expected) {
                (Ok(config), Ok(expected)) => {
                    assert_eq!(format!("{} {}", config.entrypoint.join(" "), config.env.join(" ")), expected);
                }
                (Err(ImportError::Unsupported(why)), Err(part)) => assert!(why.contains(part), "{why}"),
                (other, _) => panic!("{components}: {other:?}"),
            }
        }
    }
}

//! Translates the triggers of a locked application. Pure. As in Spin, an unknown field of a trigger is an error.

use std::collections::BTreeMap;

use http::{HeaderName, HeaderValue};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::Table;
use super::locked::{Component, Locked, Trigger, check_composed};
use crate::application::{Application, Broker, Route, RouteTarget, Schedule, Subscription};
use crate::error::ImportError;

/// The arguments of a WAGI command whose trigger names none.
const DEFAULT_ARGV: &str = "${SCRIPT_NAME} ${ARGS}";

/// How an application is run.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// It has no trigger, and its only component runs like any module.
    Module,
    /// Its only trigger runs a command once.
    Command,
    /// Its triggers call its components. The IDs and variables are not filled in yet.
    Application(Box<Application>),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct HttpSettings {
    base: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct HttpTrigger {
    component: Option<String>,
    static_response: Option<StaticResponse>,
    route: Value,
    executor: Option<Executor>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct StaticResponse {
    status_code: Option<u16>,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    body: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Executor {
    #[serde(rename = "type")]
    kind: String,
    argv: Option<String>,
    entrypoint: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CronTrigger {
    component: String,
    cron_expression: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MqttSettings {
    address: String,
    #[serde(default)]
    username: String,
    #[serde(default)]
    password: String,
    keep_alive_interval: Option<Numeric>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MqttTrigger {
    component: String,
    topic: String,
    qos: Numeric,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CommandTrigger {
    component: String,
}

/// A number, or a template that yields one.
#[derive(Deserialize)]
#[serde(untagged)]
enum Numeric {
    Template(String),
    Number(u64),
}

impl Numeric {
    fn template(self) -> String {
        match self {
            Self::Template(template) => template,
            Self::Number(number) => number.to_string(),
        }
    }
}

/// The triggers that have been translated so far, and the components that they name.
struct Planner<'a> {
    locked: &'a Locked,
    used: Vec<&'a Component>,
    application: Application,
}

/// The components that the triggers name, in the order of their indexes, and how they are run.
pub(super) fn plan(locked: &Locked) -> Result<(Vec<&Component>, Mode), ImportError> {
    for trigger in &locked.triggers {
        let subject = format!("a Spin trigger of type {}", trigger.trigger_type);
        check_composed(&subject, &trigger.trigger_dependencies)?;
    }
    let mut planner = Planner { locked, used: Vec::new(), application: Application::default() };
    match (locked.triggers.as_slice(), locked.components.as_slice()) {
        ([], [only]) => Ok((vec![only], Mode::Module)),
        ([], components) => Err(ImportError::unsupported(format!(
            "the image is a Spin application of {} components without a trigger",
            components.len()
        ))),
        ([only], _) if only.trigger_type == "command" => {
            planner.index(&parse::<CommandTrigger>("command", only.trigger_config.clone())?.component)?;
            Ok((planner.used, Mode::Command))
        }
        (triggers, _) => {
            triggers.iter().try_for_each(|trigger| planner.add(trigger))?;
            planner.add_settings()?;
            Ok((planner.used, Mode::Application(Box::new(planner.application))))
        }
    }
}

impl Planner<'_> {
    /// The index of a component, which is thereby in use.
    fn index(&mut self, id: &str) -> Result<usize, ImportError> {
        if let Some(index) = self.used.iter().position(|component| component.id == id) {
            return Ok(index);
        }
        let component =
            self.locked.components.iter().find(|component| component.id == id).ok_or_else(|| {
                ImportError::broken(format!(
                    "a Spin trigger names the component {id:?}, which does not exist"
                ))
            })?;
        self.used.push(component);
        Ok(self.used.len() - 1)
    }

    fn add(&mut self, trigger: &Trigger) -> Result<(), ImportError> {
        let (kind, config) = (trigger.trigger_type.as_str(), trigger.trigger_config.clone());
        match kind {
            "http" => {
                let route = self.route(parse(kind, config)?)?;
                self.application.routes.push(route);
            }
            "cron" => {
                let CronTrigger { component, cron_expression } = parse(kind, config)?;
                let component = self.index(&component)?;
                self.application.schedules.push(Schedule { component, expression: cron_expression });
            }
            "mqtt" => {
                let MqttTrigger { component, topic, qos } = parse(kind, config)?;
                let component = self.index(&component)?;
                self.application.subscriptions.push(Subscription { component, topic, qos: qos.template() });
            }
            "command" => {
                return Err(ImportError::unsupported(
                    "the Spin application has a command trigger beside other triggers; \
                     make the command an application of its own",
                ));
            }
            _ => {
                return Err(ImportError::unsupported(format!(
                    "the Spin application has a trigger of type {kind}, which sampan does not support; \
                     use an http, mqtt, cron or command trigger"
                )));
            }
        }
        Ok(())
    }

    fn route(&mut self, trigger: HttpTrigger) -> Result<Route, ImportError> {
        let invalid = |why: &str| ImportError::broken(format!("the Spin route {} {why}", trigger.route));
        let pattern = match &trigger.route {
            Value::String(pattern) => Some(pattern.clone()),
            route if *route == serde_json::json!({"private": true}) => None,
            _ => return Err(invalid("is invalid: expected a path or { private = true }")),
        };
        let target = match (&trigger.component, &trigger.static_response) {
            (Some(id), None) => target(self.index(id)?, trigger.executor.as_ref())?,
            (None, Some(response)) => {
                response.target().ok_or_else(|| invalid("has an invalid status code or header"))?
            }
            _ => return Err(invalid("must have either a component or a static response")),
        };
        Ok(Route { pattern, target })
    }

    /// Adds what the application says about all triggers of a type.
    fn add_settings(&mut self) -> Result<(), ImportError> {
        if !self.application.routes.is_empty() {
            let HttpSettings { base } = parse("http", settings(self.locked, "http"))?;
            let base = base.unwrap_or_default();
            self.application.base = match base.trim_matches('/') {
                "" => String::new(),
                base => format!("/{base}"),
            };
        }
        if !self.application.subscriptions.is_empty() {
            let MqttSettings { address, username, password, keep_alive_interval } =
                parse("mqtt", settings(self.locked, "mqtt"))?;
            let keep_alive = keep_alive_interval.map(Numeric::template).unwrap_or_default();
            self.application.broker = Some(Broker { address, username, password, keep_alive });
        }
        Ok(())
    }
}

fn target(component: usize, executor: Option<&Executor>) -> Result<RouteTarget, ImportError> {
    let Some(executor) = executor else { return Ok(RouteTarget::Handler { component }) };
    match (executor.kind.as_str(), executor.entrypoint.as_deref()) {
        ("http" | "spin", _) => Ok(RouteTarget::Handler { component }),
        ("wagi", None | Some("_start")) => {
            let argv = executor.argv.as_deref().unwrap_or(DEFAULT_ARGV).to_owned();
            Ok(RouteTarget::Wagi { component, argv })
        }
        ("wagi", Some(entrypoint)) => Err(ImportError::unsupported(format!(
            "a WAGI executor has the entrypoint {entrypoint}; only _start is supported"
        ))),
        (kind, _) => Err(ImportError::unsupported(format!(
            "a Spin route has the executor {kind}; only http and wagi are supported"
        ))),
    }
}

impl StaticResponse {
    /// `None` if it is not a valid final response.
    fn target(&self) -> Option<RouteTarget> {
        let status = self.status_code.unwrap_or(200);
        let is_header = |(name, value): (&String, &String)| {
            HeaderName::try_from(name.as_str()).is_ok() && HeaderValue::from_bytes(value.as_bytes()).is_ok()
        };
        ((200..1000).contains(&status) && self.headers.iter().all(is_header)).then(|| RouteTarget::Static {
            status,
            headers: self.headers.clone(),
            body: self.body.clone().unwrap_or_default(),
        })
    }
}

/// The application's settings for the triggers of a type. Spin 1 knew one type for each application.
fn settings(locked: &Locked, kind: &str) -> Table {
    let found = match locked.metadata.get("triggers") {
        Some(by_type) => by_type.get(kind),
        None => {
            locked.metadata.get("trigger").filter(|old| old.get("type").and_then(Value::as_str) == Some(kind))
        }
    };
    let mut settings = found.and_then(Value::as_object).cloned().unwrap_or_default();
    settings.remove("type");
    settings
}

fn parse<T: DeserializeOwned>(kind: &str, table: Table) -> Result<T, ImportError> {
    serde_json::from_value(Value::Object(table))
        .map_err(|error| ImportError::unsupported(format!("invalid Spin trigger of type {kind}: {error}")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn application(metadata: &Value, triggers: &[(&str, Value)]) -> Result<Application, String> {
        let triggers: Vec<_> = triggers
            .iter()
            .map(|(kind, config)| json!({"trigger_type": kind, "trigger_config": config}))
            .collect();
        let locked =
            json!({"metadata": metadata, "triggers": triggers, "components": [{"id": "a"}, {"id": "b"}]});
        let locked: Locked = serde_json::from_value(locked).unwrap();
        let (_, mode) = plan(&locked).map_err(|error| format!("{error:?}"))?;
        let Mode::Application(application) = mode else { panic!("{triggers:?}") };
        Ok(*application)
    }

    #[test]
    fn routes_of_all_kinds_are_read_with_the_base_in_either_place() {
        let triggers = [
            json!({"route": "/b/...", "component": "b", "executor": null}),
            json!({"route": {"private": true}, "component": "a", "executor": {"type": "spin"}}),
            json!({"route": "/cgi", "component": "b", "executor": {"type": "wagi", "entrypoint": "_start"}}),
            json!({"route": "/", "static_response": {"body": "hi"}}),
        ];
        let route = |pattern: Option<&str>, target| Route { pattern: pattern.map(str::to_owned), target };
        let routes = vec![
            route(Some("/b/..."), RouteTarget::Handler { component: 0 }),
            route(None, RouteTarget::Handler { component: 1 }),
            route(Some("/cgi"), RouteTarget::Wagi { component: 0, argv: DEFAULT_ARGV.into() }),
            route(
                Some("/"),
                RouteTarget::Static { status: 200, headers: BTreeMap::new(), body: "hi".into() },
            ),
        ];
        let triggers = triggers.map(|config| ("http", config));
        for (metadata, base) in [
            (json!({"triggers": {"http": {"base": "/v1/"}}}), "/v1"),
            (json!({"trigger": {"type": "http", "base": "v1"}}), "/v1"),
            (json!({"trigger": {"type": "http", "base": "/"}}), ""),
        ] {
            let expected =
                Application { base: base.into(), routes: routes.clone(), ..Application::default() };
            assert_eq!(application(&metadata, &triggers), Ok(expected));
        }
    }

    #[test]
    fn schedules_and_subscriptions_are_read() {
        let mqtt = json!({"address": "mqtt://b", "password": "{{ p }}", "keep_alive_interval": 30});
        let triggers = [
            ("cron", json!({"component": "a", "cron_expression": "0 * * * * *"})),
            ("mqtt", json!({"component": "b", "topic": "t/#", "qos": "1"})),
        ];
        let broker = Broker {
            address: "mqtt://b".into(),
            username: String::new(),
            password: "{{ p }}".into(),
            keep_alive: "30".into(),
        };
        let expected = Application {
            schedules: vec![Schedule { component: 0, expression: "0 * * * * *".into() }],
            subscriptions: vec![Subscription { component: 1, topic: "t/#".into(), qos: "1".into() }],
            broker: Some(broker),
            ..Application::default()
        };
        assert_eq!(application(&json!({"triggers": {"mqtt": mqtt}}), &triggers), Ok(expected));
    }

    #[test]
    fn other_triggers_and_invalid_ones_are_refused_by_name() {
        let first = ("http", json!({"route": "/", "component": "a"}));
        for (kind, config, part) in [
            (
                "redis",
                json!({"component": "a", "channel": "c"}),
                "type redis, which sampan does not support; use",
            ),
            ("command", json!({"component": "a"}), "beside other triggers"),
            ("mqtt", json!({"component": "a", "topic": "t", "qos": 0}), "missing field `address`"),
            ("http", json!({"route": "/", "component": "c"}), "does not exist"),
            ("http", json!({"route": "/"}), "either a component or"),
            ("http", json!({"route": {"private": false}, "component": "a"}), "expected a path"),
            ("http", json!({"route": "/", "component": "a", "methods": ["GET"]}), "unknown field `methods`"),
            ("http", json!({"route": "/", "static_response": {"status_code": 7}}), "invalid status"),
            ("http", json!({"route": "/", "component": "a", "executor": {"type": "fcgi"}}), "executor fcgi"),
        ] {
            let error = application(&json!({}), &[first.clone(), (kind, config)]).unwrap_err();
            assert!(error.contains(part), "{part}: {error}");
        }
    }
}

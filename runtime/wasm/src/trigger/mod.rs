//! Triggers: they call a container's components for messages and on schedules, each time in a new instance.
//!
//! - [`call`] finds a component's exports, and calls one;
//! - [`cron`] follows a schedule;
//! - [`subscriber`] keeps a session at an MQTT broker as its [`settings`] say, and carries out what its [`inbox`] decides;
//! - [`status`] tells the user what fails.

mod call;
mod cron;
mod inbox;
mod settings;
mod status;
mod subscriber;

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use sampan_images::application::{self, Application};

use self::call::{CRON_EXPORT, Callee, MessageExport};
use self::settings::{Client, Settings};
use self::status::Status;
use crate::handler::HandlerSettings;
use crate::host;
use crate::instantiator::Instantiator;
use crate::launch::Launch;
use crate::mqtt::{Broker, Variables};

/// The variable with the schedule of a component that is no Spin application.
const SCHEDULE: &str = "SAMPAN_CRON";

/// The triggers of a container while they are collected.
struct Plan {
    status: Arc<Status>,
    timeout: Duration,
    triggers: Vec<BoxFuture<'static, ()>>,
}

/// The triggers of a container with these components. Each future runs on the handlers' threads until it is dropped;
/// after the container's `stop` it finishes the calls in progress and returns.
///
/// # Errors
/// A message for the user: the container cannot start.
pub(crate) async fn plan(
    components: &[Arc<Instantiator>],
    settings: &HandlerSettings,
) -> Result<Vec<BoxFuture<'static, ()>>, String> {
    let Some(first) = components.first() else { return Ok(Vec::new()) };
    let status = Arc::new(Status::new(first));
    let mut plan = Plan { status, timeout: settings.request_timeout, triggers: Vec::new() };
    let unused = match &first.program.config.application {
        Some(application) => Box::pin(plan.add_application(application, components)).await?,
        None => Box::pin(plan.add_module(first)).await?,
    };
    if plan.triggers.is_empty() && !first.program.serves_http() {
        let otherwise = || "the image has no HTTP, MQTT or cron trigger, so nothing would call it".to_owned();
        return Err(unused.into_iter().next().unwrap_or_else(otherwise));
    }
    unused.iter().for_each(|why| first.container.account.event("UnusedHandler", why));
    Ok(plan.triggers)
}

impl Plan {
    /// Adds what the container's variables ask for; returns a message for each handler that they leave unused.
    async fn add_module(&mut self, component: &Arc<Instantiator>) -> Result<Vec<String>, String> {
        let (export, has_cron) = (MessageExport::of_module(component), call::exports(component, CRON_EXPORT));
        let own = Variables(&component.container.config.env);
        // The files of an HTTP handler are not created before its first request.
        if export.is_none() && !has_cron && settings::filters(own).is_empty() && own.get(SCHEDULE).is_none() {
            return Ok(Vec::new());
        }
        let (launch, mut unused) = (launch(component).await?, Vec::new());
        let (variables, callee) =
            (Variables(launch.environment()), self.callee(component, "the module".to_owned()));
        let filters = settings::filters(variables);
        if !filters.is_empty() {
            let broker = Broker::of_container(variables, &application::Broker::default())?;
            let settings = Settings::new(variables, broker, filters, &client(component, None))?;
            self.subscribe(callee.clone(), export, &launch, settings)?;
        } else if export.is_some() {
            unused.push(
                "the module exports a handler of messages, but the container names no topics; set its variables \
                 SAMPAN_MQTT_BROKER and SAMPAN_MQTT_TOPICS"
                    .to_owned(),
            );
        }
        match variables.get(SCHEDULE) {
            Some(expression) => self.schedule(callee, expression)?,
            None if has_cron => unused.push(format!(
                "the module exports a handler of cron events, but the container has no schedule; set its variable {SCHEDULE}"
            )),
            None => {}
        }
        Ok(unused)
    }

    /// Adds the triggers of a Spin application; returns a message if variables are set that it does not use.
    async fn add_application(
        &mut self,
        application: &Application,
        components: &[Arc<Instantiator>],
    ) -> Result<Vec<String>, String> {
        let find = |index: usize| {
            components
                .get(index)
                .zip(application.components.get(index))
                .ok_or("a trigger names an unknown component")
        };
        for schedule in &application.schedules {
            let (component, id) = find(schedule.component)?;
            let [expression] = resolve(&launch(component).await?, [schedule.expression.clone()]).await?;
            self.schedule(self.callee(component, format!("the component {id:?}")), &expression)?;
        }
        for (index, subscription) in application.subscriptions.iter().enumerate() {
            let (component, id) = find(subscription.component)?;
            let (launch, named) = (launch(component).await?, application.broker.clone().unwrap_or_default());
            let [address, username, password, keep_alive] =
                resolve(&launch, [named.address, named.username, named.password, named.keep_alive]).await?;
            let [filter, qos] =
                resolve(&launch, [subscription.topic.clone(), subscription.qos.clone()]).await?;
            let variables = Variables(launch.environment());
            let broker = Broker::of_container(
                variables,
                &application::Broker { address, username, password, keep_alive },
            )?;
            // Each trigger has a session of its own.
            let earlier = application.subscriptions.iter().take(index);
            let name = match earlier.filter(|other| other.component == subscription.component).count() {
                0 => id.clone(),
                count => format!("{id}.{count}"),
            };
            let settings =
                Settings::new(variables, broker, vec![filter], &client(component, Some((&name, &qos))))?;
            let callee = self.callee(component, format!("the component {id:?}"));
            self.subscribe(callee, MessageExport::of_application(component), &launch, settings)?;
        }
        let own = Variables(components.first().map_or(&[], |first| &first.container.config.env));
        let is_misplaced = !settings::filters(own).is_empty() || own.get(SCHEDULE).is_some();
        let why = "the container's variables name topics or a schedule, but those of a Spin application come from its manifest";
        Ok(is_misplaced.then(|| why.to_owned()).into_iter().collect())
    }

    fn callee(&self, component: &Arc<Instantiator>, name: String) -> Arc<Callee> {
        Arc::new(Callee {
            component: component.clone(),
            name,
            timeout: self.timeout,
            status: self.status.clone(),
        })
    }

    fn schedule(&mut self, callee: Arc<Callee>, expression: &str) -> Result<(), String> {
        if !call::exports(&callee.component, CRON_EXPORT) {
            return Err(format!("{} has a schedule, but does not export {CRON_EXPORT}", callee.name));
        }
        let schedule =
            cron::parse(expression).map_err(|why| format!("invalid schedule {expression:?}: {why}"))?;
        self.triggers.push(Box::pin(cron::run(callee, schedule)));
        Ok(())
    }

    fn subscribe(
        &mut self,
        callee: Arc<Callee>,
        export: Option<MessageExport>,
        launch: &Arc<Launch>,
        settings: Settings,
    ) -> Result<(), String> {
        let export = export.ok_or_else(|| {
            format!(
                "{} has topics, but exports neither Spin's handle-message nor wasmcloud:messaging/handler 0.2 or 0.3",
                callee.name
            )
        })?;
        self.triggers.push(subscriber::run(callee, export, launch.clone(), settings));
        Ok(())
    }
}

async fn launch(component: &Instantiator) -> Result<Arc<Launch>, String> {
    component.launch().await.map_err(|error| format!("{error:#}"))
}

fn client<'a>(component: &'a Instantiator, spin_trigger: Option<(&'a str, &'a str)>) -> Client<'a> {
    let container = &component.container;
    Client { pod: container.record().pod().clone(), container: &container.config.name, spin_trigger }
}

/// Replaces the variables in templates.
async fn resolve<const N: usize>(
    launch: &Arc<Launch>,
    mut templates: [String; N],
) -> Result<[String; N], String> {
    let resolved = launch.blocking(move |launch| {
        for template in &mut templates {
            *template = host::config::resolve(launch, template)?;
        }
        Ok(templates)
    });
    resolved.await.map_err(|error| error.to_string())
}

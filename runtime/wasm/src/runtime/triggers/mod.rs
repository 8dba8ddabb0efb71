//! Finds a container's triggers in its variables or its Spin manifest: those for [`messages`], and those on a [`schedule`].

mod error;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use sampan_images::application::{self, Application};

use self::error::UnusedHandler;
use crate::container::{Launch, config};
use crate::guest::Instantiator;
use crate::handler::HandlerSettings;
use crate::messages::{self, Client, Sessions, Settings, Shared};
use crate::mqtt::{Broker, Variables};
use crate::schedule;
use crate::trigger::status::Status;
use crate::trigger::{self, CRON_EXPORT, Callee, MessageExport};

pub(crate) use self::error::TriggerError;

/// The variable with the schedule of a component that is no Spin application.
const SCHEDULE: &str = "SAMPAN_CRON";

/// The triggers of a container while they are collected.
struct Plan {
    status: Arc<Status>,
    sessions: Arc<Sessions>,
    timeout: Duration,
    triggers: Vec<BoxFuture<'static, ()>>,
}

/// The triggers of a container with these components. Each future runs on the handlers' threads until it is dropped;
/// after the container's `stop` it finishes the calls in progress and returns.
///
/// # Errors
/// See [`TriggerError`].
pub(crate) async fn plan(
    components: &[Arc<Instantiator>],
    settings: &HandlerSettings,
    sessions: &Arc<Sessions>,
) -> Result<Vec<BoxFuture<'static, ()>>, TriggerError> {
    let Some(first) = components.first() else { return Ok(Vec::new()) };
    let status = Arc::new(Status::new(first));
    let mut plan =
        Plan { status, sessions: sessions.clone(), timeout: settings.request_timeout, triggers: Vec::new() };
    let unused = match &first.program.config.application {
        Some(application) => Box::pin(plan.add_application(application, components)).await?,
        None => Box::pin(plan.add_module(first)).await?,
    };
    if plan.triggers.is_empty() && !first.program.serves_http() {
        return Err(unused.into_iter().next().map_or(TriggerError::NoTrigger, TriggerError::Unused));
    }
    for handler in &unused {
        first.container.account.event("UnusedHandler", &handler.to_string());
    }
    Ok(plan.triggers)
}

impl Plan {
    /// Adds what the container's variables ask for; returns each handler that they leave unused.
    async fn add_module(
        &mut self,
        component: &Arc<Instantiator>,
    ) -> Result<Vec<UnusedHandler>, TriggerError> {
        let export = MessageExport::of_module(component);
        let has_cron = trigger::exports(component, CRON_EXPORT);
        let own = Variables(&component.container.config.env);
        // The files of an HTTP handler are not created before its first request.
        if export.is_none() && !has_cron && messages::filters(own).is_empty() && own.get(SCHEDULE).is_none() {
            return Ok(Vec::new());
        }
        let launch = component.launch().await?;
        let mut unused = Vec::new();
        let variables = Variables(launch.environment());
        let callee = self.callee(component, "the module".to_owned());
        let filters = messages::filters(variables);
        if !filters.is_empty() {
            let broker = Broker::of_container(variables, &application::Broker::default())?;
            let settings = Settings::new(variables, broker, filters, &self.client(component, None))?;
            self.subscribe(callee.clone(), export, &launch, settings)?;
        } else if export.is_some() {
            unused.push(UnusedHandler::NoTopics);
        }
        match variables.get(SCHEDULE) {
            Some(expression) => self.schedule(callee, expression)?,
            None if has_cron => unused.push(UnusedHandler::NoSchedule),
            None => {}
        }
        Ok(unused)
    }

    /// Adds the triggers of a Spin application; reports variables that are set although it does not use them.
    async fn add_application(
        &mut self,
        application: &Application,
        components: &[Arc<Instantiator>],
    ) -> Result<Vec<UnusedHandler>, TriggerError> {
        let find = |index: usize| {
            components.get(index).zip(application.components.get(index)).ok_or(TriggerError::UnknownComponent)
        };
        for schedule in &application.schedules {
            let (component, id) = find(schedule.component)?;
            let [expression] = resolve(&component.launch().await?, [schedule.expression.clone()]).await?;
            self.schedule(self.callee(component, format!("the component {id:?}")), &expression)?;
        }
        for (index, subscription) in application.subscriptions.iter().enumerate() {
            let (component, id) = find(subscription.component)?;
            let launch = component.launch().await?;
            let named = application.broker.clone().unwrap_or_default();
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
                Settings::new(variables, broker, vec![filter], &self.client(component, Some((&name, &qos))))?;
            let callee = self.callee(component, format!("the component {id:?}"));
            self.subscribe(callee, MessageExport::of_application(component), &launch, settings)?;
        }
        let own = Variables(components.first().map_or(&[], |first| &first.container.config.env));
        let is_misplaced = !messages::filters(own).is_empty() || own.get(SCHEDULE).is_some();
        if is_misplaced { Ok(vec![UnusedHandler::IgnoredVariables]) } else { Ok(Vec::new()) }
    }

    fn callee(&self, component: &Arc<Instantiator>, name: String) -> Arc<Callee> {
        Arc::new(Callee {
            component: component.clone(),
            name,
            timeout: self.timeout,
            status: self.status.clone(),
        })
    }

    fn schedule(&mut self, callee: Arc<Callee>, expression: &str) -> Result<(), TriggerError> {
        if !trigger::exports(&callee.component, CRON_EXPORT) {
            return Err(TriggerError::NoCronExport { callee: callee.name.clone() });
        }
        let schedule = schedule::parse(expression)
            .map_err(|source| TriggerError::InvalidSchedule { expression: expression.to_owned(), source })?;
        self.triggers.push(Box::pin(schedule::run(callee, schedule)));
        Ok(())
    }

    fn subscribe(
        &mut self,
        callee: Arc<Callee>,
        export: Option<MessageExport>,
        launch: &Arc<Launch>,
        settings: Settings,
    ) -> Result<(), TriggerError> {
        let export = export.ok_or_else(|| TriggerError::NoMessageExport { callee: callee.name.clone() })?;
        let launch = launch.clone();
        let sessions = self.sessions.clone();
        self.triggers.push(messages::run(Shared { callee, export, launch, settings, sessions })?);
        Ok(())
    }

    fn client<'a>(
        &self,
        component: &'a Instantiator,
        spin_trigger: Option<(&'a str, &'a str)>,
    ) -> Client<'a> {
        let config = &component.container.config;
        let pod = component.container.record().pod().clone();
        let is_inherited = self.sessions.is_inherited(&pod);
        Client { pod, owner: config.owner.as_ref(), is_inherited, container: &config.name, spin_trigger }
    }
}

/// Replaces the variables in templates.
async fn resolve<const N: usize>(
    launch: &Arc<Launch>,
    mut templates: [String; N],
) -> io::Result<[String; N]> {
    let resolved = launch.blocking(move |launch| {
        for template in &mut templates {
            *template = config::resolve(launch, template)?;
        }
        Ok(templates)
    });
    resolved.await
}

//! The rules of Spin applications: which route a path takes, what a WAGI command is told, and what a component may use.

mod allowed_hosts;
mod calls;
pub(crate) mod cgi;
mod grants;
mod routes;

use std::sync::Arc;

pub(crate) use self::calls::{Depth, Destination, destination, is_internal_host};
pub(crate) use self::grants::{Grants, NotGranted};
pub(crate) use self::routes::{RouteMatch, Routes};
use crate::host;
use crate::instantiator::Instantiator;

/// Creates the files of an application's components, checks their permissions and the required variables, and compiles
/// SQLite if they have databases. Does nothing for other images.
///
/// # Errors
/// A message for the user.
pub(crate) async fn prepare(components: &[Arc<Instantiator>]) -> Result<(), String> {
    let Some(first) = components.first() else { return Ok(()) };
    let Some(application) = &first.program.config.application else { return Ok(()) };
    for (component, id) in components.iter().zip(&application.components) {
        component.launch().await.map_err(|error| format!("the component {id:?} cannot start: {error:#}"))?;
    }
    let mut permissions =
        components.iter().filter_map(|component| component.program.config.permissions.as_ref());
    if let Some(host) =
        first.container.host.as_ref().filter(|_| permissions.any(|own| !own.sqlite_databases.is_empty()))
    {
        host.sqlite.program().await?;
    }
    let launch = first.launch().await.map_err(|error| format!("{error:#}"))?;
    let required = application.required_variables.clone();
    let checked = launch.blocking(move |launch| {
        required
            .iter()
            .try_for_each(|name| host::config::resolve(launch, &format!("{{{{{name}}}}}")).map(drop))
    });
    checked.await.map_err(|error| error.to_string())
}

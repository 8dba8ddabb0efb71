//! Checks at the start of a Spin application what would otherwise fail at its first request.

use std::io;
use std::sync::Arc;

use crate::container::config;
use crate::guest::{Instantiator, SqliteLoadError};

/// Why a Spin application cannot start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ApplicationError {
    /// The component's files cannot be created, or its permissions are invalid.
    #[error("the component {id:?} cannot start")]
    Component { id: String, source: io::Error },
    #[error(transparent)]
    Sqlite(#[from] SqliteLoadError),
    /// A required variable has no value, or the variables cannot be read.
    #[error(transparent)]
    Variables(io::Error),
}

/// Creates the files of an application's components, checks their permissions and the required variables, and compiles
/// SQLite if they have databases. Does nothing for other images.
///
/// # Errors
/// See [`ApplicationError`].
pub(crate) async fn prepare(components: &[Arc<Instantiator>]) -> Result<(), ApplicationError> {
    let Some(first) = components.first() else { return Ok(()) };
    let Some(application) = &first.program.config.application else { return Ok(()) };
    for (component, id) in components.iter().zip(&application.components) {
        component.launch().await.map_err(|source| ApplicationError::Component { id: id.clone(), source })?;
    }
    let mut permissions =
        components.iter().filter_map(|component| component.program.config.permissions.as_ref());
    let has_databases = permissions.any(|own| !own.sqlite_databases.is_empty());
    if has_databases && let Some(host) = &first.host {
        host.sqlite().await?;
    }
    let launch = first.launch().await.map_err(ApplicationError::Variables)?;
    let required = application.required_variables.clone();
    let checked = launch.blocking(move |launch| {
        for name in &required {
            config::resolve(launch, &format!("{{{{{name}}}}}"))?;
        }
        Ok(())
    });
    checked.await.map_err(ApplicationError::Variables)
}

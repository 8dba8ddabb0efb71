//! The options that a second `sampan install` keeps from the service's definition. [`super::kept`] keeps its variables.

use std::ffi::OsString;

use super::kept::{Installed, role_name};
use super::options::ServiceOptions;
use sampan_base::error::CommandError;
use sampan_config::args::{InstallArgs, ServiceRole};
use sampan_config::installed::InstalledService;
use sampan_config::kept_options::{self, Given, Options};

/// The option of `install` itself that stays too.
const USER: &str = "user";
/// The option that is meant for one start, and acts again only after a start without it.
const NOT_KEPT: &str = "force-new-cluster";

/// The service before an installation.
pub(super) struct FormerService {
    service: InstalledService,
    options: Vec<Given>,
}

impl FormerService {
    pub(super) fn new(service: InstalledService) -> Self {
        let parse = |role| Options::of(role_name(role)).parse(&service.options);
        Self { options: service.role.map(parse).unwrap_or_default(), service }
    }

    /// Adds the options that stay to those that were given, and returns them. A service that gets another role keeps only its user.
    pub(super) fn keep(
        &self,
        args: &mut InstallArgs,
        installed: &Installed,
    ) -> Result<Vec<Given>, CommandError> {
        let (user, unset): (Vec<String>, Vec<String>) =
            args.unset.iter().cloned().partition(|name| name.trim_start_matches('-') == USER);
        if user.is_empty() && args.user.is_none() {
            args.user.clone_from(&self.service.user);
        }
        let options = Options::of(role_name(args.role));
        let words: Vec<String> =
            args.options.iter().map(|word| word.to_string_lossy().into_owned()).collect();
        let former = if self.service.role == Some(args.role) { self.options.as_slice() } else { &[] };
        let mut kept = options.kept(former, &options.parse(&words), &unset)?;
        kept.retain(|option| option.name != NOT_KEPT);

        // An option that a variable has given would return by that.
        for name in &unset {
            if let Some(variable) =
                options.variable(name.trim_start_matches('-')).filter(|name| installed.value(name).is_some())
            {
                return Err(CommandError::new(format!(
                    "--unset {name}: the service has it as a variable; install again with an empty {variable}"
                )));
            }
        }
        let is_variable = |name: &str| installed.value(name).is_some() || std::env::var_os(name).is_some();
        kept.retain(|option| !options.variable(&option.name).is_some_and(is_variable));
        // `install` adds this one itself for a user other than root, and it must follow the data directory.
        let own_kubeconfig =
            format!("--write-kubeconfig={}", self.service.data_dir.join("kubeconfig.yaml").display());
        kept.retain(|option| self.service.user.is_none() || option.word() != own_kubeconfig);
        args.options.extend(kept.iter().map(|option| OsString::from(option.word())));
        Ok(kept)
    }

    /// Lines about how the `present` service differs from this one.
    pub(super) fn describe_changes(
        &self,
        role: ServiceRole,
        present: &ServiceOptions,
        kept: &[Given],
    ) -> String {
        if self.service.role.is_none() {
            return String::new();
        }
        let options = Options::of(role_name(role)).parse(&present.arguments);
        let mut lines = kept_options::describe_changes("The service", &self.options, &options, kept);
        if present.user != self.service.user {
            lines += &format!("The service now runs as {}.\n", present.user.as_deref().unwrap_or("root"));
        }
        lines
    }
}

//! `sampan kubeconfig`: a kubeconfig for the administrator or another user, on standard output.

use std::process::ExitCode;

use sampan_util::bounded;

use sampan_base::error::{CommandError, WithContext};
use sampan_config::args::KubeconfigArgs;
use sampan_dev::selected_dir;

pub(super) fn run(args: KubeconfigArgs) -> Result<ExitCode, CommandError> {
    let data_dir = selected_dir::existing(args.data.data_dir)?;
    // A certificate for a user is recorded in a file that the server must read.
    crate::owner::become_owner(&data_dir)?;
    let tls = data_dir.join("tls");
    let missing = || {
        format!(
            "{} holds no usable keys; start the cluster once, or name its directory with --data-dir",
            tls.display()
        )
    };
    let server = match args.server {
        Some(server) => server,
        None => bounded::read_small_string(data_dir.join(sampan_base::data_dir::SERVER_FILE))
            .with_context(missing)?
            .trim()
            .to_owned(),
    };
    let text = match &args.user {
        None => sampan_pki::stored_admin_kubeconfig(&tls, &server),
        Some(user) => {
            let groups: Vec<&str> = args.group.iter().map(String::as_str).collect();
            let life = args.ttl.try_into().with_context(|| "--ttl is too long".to_owned())?;
            sampan_pki::user_kubeconfig(&tls, &server, user, &groups, life)
        }
    };
    super::print(&text.with_context(missing)?);
    if args.user.is_some() {
        super::certificates::record(&data_dir);
    }
    Ok(ExitCode::SUCCESS)
}

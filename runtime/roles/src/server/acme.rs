//! Runs the controller for certificates by ACME on the leader.

use std::time::Duration;

use futures::FutureExt as _;
use sampan_apiserver::{ApiServer, UserInfo};
use tokio::sync::watch;

use sampan_process::components::Components;
use sampan_process::leading::while_leading;

const TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn start(components: &mut Components, api: &ApiServer, leading: watch::Receiver<bool>) {
    let client = kube::Client::new(api.service(UserInfo::admin("sampan:acme")), "default");
    components.start("acme", TIMEOUT, |shutdown| {
        while_leading(leading, shutdown, move |leadership| {
            leadership.run_until_cancelled_owned(sampan_acme::run(client.clone()).boxed()).map(drop)
        })
    });
}

//! Gives a cluster the settings that the factory has written for this device, as the Secret from which Releases take variables.

use std::path::Path;

use k8s_openapi::api::core::v1::Secret;
use kube::api::{Api, ObjectMeta, PostParams};
use sampan_apiserver::{ApiServer, UserInfo};
use sampan_releases::DEVICE_SETTINGS;

use sampan_base::error::{CommandError, WithContext};

/// Creates the Secret, unless it exists: its owner may have changed it since.
pub(super) async fn create_if_missing(file: &Path, api: &ApiServer) -> Result<(), CommandError> {
    let client = kube::Client::new(api.service(UserInfo::admin("sampan:factory")), "kube-system");
    let secrets = Api::<Secret>::default_namespaced(client);
    if matches!(secrets.get_metadata_opt(DEVICE_SETTINGS).await, Ok(Some(_))) {
        return Ok(());
    }

    let values = sampan_bundle::read_variables(file).with_context(|| "--device-settings".to_owned())?;
    let metadata = ObjectMeta { name: Some(DEVICE_SETTINGS.to_owned()), ..ObjectMeta::default() };
    let secret = Secret { metadata, string_data: Some(values), ..Secret::default() };
    // A server whose disk takes no writes must start all the same.
    if let Err(error) = secrets.create(&PostParams::default(), &secret).await {
        tracing::warn!(%error, "failed to store the device's settings; the next start tries again");
    }
    Ok(())
}

//! wasmCloud's secrets: the files of a mounted Secret, read at each call, and then the container's configuration.

use std::io;
use std::sync::Arc;

use sampan_wasi::Slot;
use wasmtime::Result;
use wasmtime::component::{Accessor, HasSelf, Resource};

use self::bindings::wasmcloud::secrets0_1_0_draft::store::{SecretValue, SecretsError};
use self::bindings::wasmcloud::{secrets0_1_0_draft as v1, secrets2_1_0 as v2};
use super::{delete, push_resource};
use crate::container::{Launch, config};
use crate::fs::inside;
use crate::guest::Guest;

/// The types and traits that wasmtime generates.
#[allow(unreachable_pub, dead_code, reason = "generated code")]
pub(super) mod bindings {
    wasmtime::component::bindgen!({
        path: "wit/data.wit",
        interfaces: "
            import wasmcloud:secrets/reveal@0.1.0-draft;
            import wasmcloud:secrets/reveal@2.1.0;
        ",
        imports: { default: async | trappable },
        with: {
            "wasmcloud:secrets/store.secret": crate::interfaces::secrets::Secret,
        },
    });
}

/// The most bytes of a Secret.
const MAX_BYTES: usize = 1 << 20;

/// A value that the guest has not revealed yet.
#[allow(unreachable_pub, reason = "the generated bindings export it")]
pub struct Secret(SecretValue);

/// Reads a key's file. Blocking.
fn read(launch: &Launch, key: &str) -> io::Result<Option<Vec<u8>>> {
    let path = launch.variable("SAMPAN_SECRETS_DIR").unwrap_or("/etc/secrets");
    match launch.directory(path.as_ref())? {
        Some(directory) if config::is_file_name(key) => inside::read(&directory, key, MAX_BYTES),
        _ => Ok(None),
    }
}

async fn get(launch: Arc<Launch>, key: String) -> Result<Secret, SecretsError> {
    let name = key.clone();
    let failed = |error: io::Error| SecretsError::Io(error.to_string());
    let value = match launch.blocking(move |launch| read(launch, &name)).await.map_err(failed)? {
        Some(bytes) => String::from_utf8(bytes),
        None => Ok(config::get(&launch, key).await.map_err(failed)?.ok_or(SecretsError::NotFound)?),
    };
    Ok(Secret(value.map_or_else(|binary| SecretValue::Bytes(binary.into_bytes()), SecretValue::String)))
}

impl v1::store::Host for Guest {
    async fn get(&mut self, key: String) -> Result<Result<Resource<Secret>, SecretsError>> {
        let secret = get(self.launch.clone(), key).await;
        push_resource(self, secret)
    }
}

impl v1::store::HostSecret for Guest {
    async fn drop(&mut self, secret: Resource<Secret>) -> Result<()> {
        delete(self, secret)
    }
}

impl v1::reveal::Host for Guest {
    async fn reveal(&mut self, secret: Resource<Secret>) -> Result<SecretValue> {
        Ok(self.table().get(&secret)?.0.clone())
    }
}

impl v2::store::Host for Guest {}

impl v2::store::HostSecret for Guest {
    async fn drop(&mut self, secret: Resource<Secret>) -> Result<()> {
        delete(self, secret)
    }
}

impl v2::store::HostWithStore<Slot> for HasSelf<Guest> {
    async fn get(host: &Accessor<Slot, Self>, key: String) -> Result<Result<Resource<Secret>, SecretsError>> {
        let secret = get(host.with(|mut access| access.get().launch.clone()), key).await;
        host.with(|mut access| push_resource(access.get(), secret))
    }
}

impl v2::reveal::Host for Guest {}

impl v2::reveal::HostWithStore<Slot> for HasSelf<Guest> {
    async fn reveal(host: &Accessor<Slot, Self>, secret: Resource<Secret>) -> Result<SecretValue> {
        host.with(|mut access| Ok(access.get().table().get(&secret)?.0.clone()))
    }
}

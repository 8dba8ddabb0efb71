//! `wasi:config` and Spin's variables, over the container's [configuration](config).

use std::io;
use std::sync::Arc;

use sampan_wasi::Slot;
use wasmtime::component::{Accessor, ComponentType, HasSelf, Lower};
use wasmtime::{Result, StoreContextMut};

use self::bindings::wasi::config::store::{self, Error};
use self::compat::fermyon::spin::variables::{self as spin_v2, Error as SpinError};
use self::compat::spin::variables::variables as spin_v3;
use crate::container::{Launch, config};
use crate::guest::{Guest, HasGuest as _};

/// The types and traits that wasmtime generates.
#[allow(unreachable_pub, dead_code, reason = "generated code")]
pub(super) mod bindings {
    wasmtime::component::bindgen!({
        path: "../../sdk/wit",
        interfaces: "import wasi:config/store@0.2.0-rc.1;",
        imports: { default: async | trappable },
    });
}

/// The same for Spin's interfaces.
#[allow(unreachable_pub, dead_code, reason = "generated code")]
pub(super) mod compat {
    wasmtime::component::bindgen!({
        path: "wit/compat.wit",
        interfaces: "
            import fermyon:spin/variables@2.0.0;
            import spin:variables/variables@3.0.0;
        ",
        imports: { default: async | trappable },
    });
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        if error.raw_os_error().is_some() {
            Self::Io(error.to_string())
        } else {
            Self::Upstream(error.to_string())
        }
    }
}

async fn variable(launch: &Arc<Launch>, name: String) -> Result<String, SpinError> {
    let value =
        config::get(launch, name.clone()).await.map_err(|error| SpinError::Provider(error.to_string()))?;
    value.ok_or(SpinError::Undefined(name))
}

impl store::Host for Guest {
    async fn get(&mut self, key: String) -> Result<Result<Option<String>, Error>> {
        Ok(config::get(&self.launch, key).await.map_err(Error::from))
    }

    async fn get_all(&mut self) -> Result<Result<Vec<(String, String)>, Error>> {
        Ok(config::all(&self.launch).await.map_err(Error::from))
    }
}

impl spin_v2::Host for Guest {
    async fn get(&mut self, name: String) -> Result<Result<String, SpinError>> {
        Ok(variable(&self.launch, name).await)
    }
}

/// The error of Spin 1's `config`.
#[derive(ComponentType, Lower)]
#[component(variant)]
#[expect(dead_code, reason = "the guest's type has these cases")]
enum SpinV1Error {
    #[component(name = "provider")]
    Provider(String),
    #[component(name = "invalid-key")]
    InvalidKey(String),
    #[component(name = "invalid-schema")]
    InvalidSchema(String),
    #[component(name = "other")]
    Other(String),
}

/// Defines Spin 1's name for its variables.
pub(super) fn define_spin_v1(instance: &mut super::Instance<'_>) -> Result<()> {
    instance.func_wrap_async("get-config", |store: StoreContextMut<'_, Slot>, (name,): (String,)| {
        let launch = store.data().guest().launch.clone();
        Box::new(async move {
            let value = config::get(&launch, name.clone()).await.map_err(|error| error.to_string());
            let value = value.and_then(|value| value.ok_or_else(|| format!("no variable for {name:?}")));
            Ok((value.map_err(SpinV1Error::Provider),))
        })
    })
}

impl spin_v3::Host for Guest {}

impl spin_v3::HostWithStore<Slot> for HasSelf<Guest> {
    async fn get(host: &Accessor<Slot, Self>, name: String) -> Result<Result<String, SpinError>> {
        let launch = host.with(|mut access| access.get().launch.clone());
        Ok(variable(&launch, name).await)
    }
}

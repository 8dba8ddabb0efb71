//! The interfaces in the versions of other hosts.
#![allow(unsafe_code, reason = "generated")]

use fermyon::spin::{key_value, variables};
use wasi::keyvalue::{atomics, batch, store};

use crate::{Outcome, shown};

wit_bindgen::generate!({ world: "others", generate_all });

pub fn wasmcloud() -> Outcome {
    let bucket = store::open("")?;
    batch::set_many(&bucket, &[("a".into(), vec![1]), ("b".into(), vec![2])])?;
    batch::delete_many(&bucket, &["a".into()])?;
    let values = batch::get_many(&bucket, &["a".into(), "b".into()])?;
    shown((values, bucket.exists("a")?, atomics::increment(&bucket, "n", 2)?, bucket.list_keys(None)?.keys))
}

pub fn spin(variable: &str) -> Outcome {
    let store = key_value::Store::open("other")?;
    store.set(&variables::get(variable)?, &[])?;
    shown(store.get_keys()?)
}

pub fn config_keys() -> Outcome {
    let keys = wasi::config::store::get_all()?.into_iter().map(|(key, _)| key);
    shown(keys.filter(|key| !key.starts_with(char::is_uppercase)).collect::<Vec<_>>())
}

//! The columns that `kubectl get endpointslices` shows.

use jiff::Timestamp;
use serde_json::Value;

use crate::addresses::at_most_three;
use crate::strategy::Column;
use crate::strategy::columns::{AGE, NAME, age, column, name, or};
use crate::validation::view::{int, list, opt_text, text, texts};

/// The columns.
pub(super) const COLUMNS: &[Column] = &[
    NAME,
    column(
        "AddressType",
        "addressType specifies the type of address carried by this EndpointSlice. All addresses in this slice must be the same type. This field is immutable after creation. The following address types are currently supported: * IPv4: Represents an IPv4 Address. * IPv6: Represents an IPv6 Address. * FQDN: Represents a Fully Qualified Domain Name.",
    ),
    column(
        "Ports",
        "ports specifies the list of network ports exposed by each endpoint in this slice. Each port must have a unique name.",
    ),
    column("Endpoints", "endpoints is a list of unique endpoints in this slice."),
    AGE,
];

/// The cells of one object.
pub(super) fn cells(object: &Value, now: Timestamp) -> Vec<Value> {
    let port = |port: &Value| match int(port, "port") {
        Some(number) => number.to_string(),
        None => opt_text(port, "name").filter(|name| !name.is_empty()).unwrap_or("*").to_owned(),
    };
    let ports: Vec<String> = list(object, "ports").iter().map(port).collect();
    let endpoints = list(object, "endpoints").iter().flat_map(|endpoint| texts(endpoint, "addresses"));
    let endpoints: Vec<String> = endpoints.map(str::to_owned).collect();
    vec![
        name(object),
        text(object, "addressType").into(),
        or(&at_most_three(&ports), "<unset>"),
        or(&at_most_three(&endpoints), "<unset>"),
        age(object, now),
    ]
}

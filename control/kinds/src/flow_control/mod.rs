//! API priority and fairness: `FlowSchema` assigns requests to priority levels, and `PriorityLevelConfiguration`
//! sets how many requests of a level are processed at the same time.

mod defaults;
mod validation;

use sampan_api::defaults::fill::{self, Object, child};
use serde_json::{Value, json};

use super::plain::{PLAIN, Plain};
use crate::strategy::Column;
use crate::strategy::columns::{AGE, NAME, age, column, name};
use crate::validation::view::{int, list, member, opt_text, part, text, walk};

pub use defaults::{levels, schemas};

/// The default of `nominalConcurrencyShares`.
const SHARES: i64 = 30;

const fn number(name: &'static str, description: &'static str) -> Column {
    Column { kind: "integer", ..column(name, description) }
}

/// Sets the defaults of an object of either kind.
pub(super) fn complete(object: &mut Object) {
    let Some(spec) = child(object, "spec") else { return };
    if spec.contains_key("priorityLevelConfiguration") {
        fill::zero(spec, "matchingPrecedence", 1000);
        return;
    }
    if spec.get("type").and_then(Value::as_str) == Some("Exempt") {
        fill::absent(spec, "exempt", json!({}));
    }
    if let Some(exempt) = child(spec, "exempt") {
        fill::absent(exempt, "nominalConcurrencyShares", 0);
        fill::absent(exempt, "lendablePercent", 0);
    }
    if let Some(limited) = child(spec, "limited") {
        fill::absent(limited, "nominalConcurrencyShares", SHARES);
        fill::absent(limited, "lendablePercent", 0);
        let queuing = child(limited, "limitResponse").and_then(|response| child(response, "queuing"));
        if let Some(queuing) = queuing {
            fill::zero(queuing, "queues", 64);
            fill::zero(queuing, "handSize", 8);
            fill::zero(queuing, "queueLengthLimit", 50);
        }
    }
}

/// `FlowSchema`.
pub(super) const SCHEMAS: Plain = Plain {
    check: |object, _| validation::schema(object),
    check_status: |object, _| validation::status(object),
    columns: &[
        NAME,
        column("PriorityLevel", "The priority level of matching requests."),
        number(
            "MatchingPrecedence",
            "Of all schemas that match a request, the one with the lowest number counts.",
        ),
        column("DistinguisherMethod", "What separates the flows of a schema from each other."),
        AGE,
        column("MissingPL", "Whether the priority level does not exist."),
    ],
    cells: |object, now| {
        let spec = member(object, "spec");
        let conditions = list(member(object, "status"), "conditions");
        let dangling = conditions.iter().find(|condition| text(condition, "type") == "Dangling");
        vec![
            name(object),
            text(member(spec, "priorityLevelConfiguration"), "name").into(),
            int(spec, "matchingPrecedence").unwrap_or_default().into(),
            opt_text(member(spec, "distinguisherMethod"), "type").unwrap_or("<none>").into(),
            age(object, now),
            dangling.map_or("?", |condition| text(condition, "status")).into(),
        ]
    },
    status: Some(|_, _| json!({})),
    has_generation: true,
    ..PLAIN
};

/// `PriorityLevelConfiguration`.
pub(super) const LEVELS: Plain = Plain {
    check: |object, _| validation::level(object),
    check_status: |object, _| validation::status(object),
    columns: &[
        NAME,
        column("Type", "Whether requests of the level are limited."),
        column("NominalConcurrencyShares", "The level's share of the requests that are served at a time."),
        column("Queues", "The number of queues."),
        column("HandSize", "How many queues each flow can use."),
        column("QueueLengthLimit", "How many requests may wait in a queue."),
        AGE,
    ],
    cells: |object, now| {
        let spec = member(object, "spec");
        let queuing = walk(spec, &["limited", "limitResponse", "queuing"]);
        let number =
            |at, field| int(at, field).map_or_else(|| "<none>".into(), |number| number.to_string().into());
        let kind = if part(spec, "limited").is_some() { "limited" } else { "exempt" };
        vec![
            name(object),
            text(spec, "type").into(),
            number(member(spec, kind), "nominalConcurrencyShares"),
            number(queuing, "queues"),
            number(queuing, "handSize"),
            number(queuing, "queueLengthLimit"),
            age(object, now),
        ]
    },
    status: Some(|_, _| json!({})),
    has_generation: true,
    ..PLAIN
};

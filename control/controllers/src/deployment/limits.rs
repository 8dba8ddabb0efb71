//! How many pods a deployment wants, and how far a rollout may stray from that.

use k8s_openapi::api::apps::v1::{Deployment, DeploymentSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

/// The hundredths that are added to a share before its fraction is cut off.
const ROUND_DOWN: i64 = 0;
const ROUND_UP: i64 = 99;

/// The numbers of a deployment's spec, percentages worked out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limits {
    /// How many pods are wanted.
    pub(super) replicas: i32,
    /// How many more there may be during a rollout.
    pub(super) surge: i32,
    /// How many may be missing.
    pub(super) unavailable: i32,
    /// Whether old and new pods may run side by side.
    pub(super) rolling: bool,
}

impl Limits {
    pub(super) fn of(deployment: &Deployment) -> Self {
        Self::with_rounding(deployment, ROUND_DOWN)
    }

    /// The limits of an update in which an old pod must make room for a new one, unless the deployment forbids that with a
    /// `maxUnavailable` of zero.
    pub(super) fn making_room(deployment: &Deployment) -> Self {
        let usual = Self::of(deployment);
        if usual.unavailable > 0 { usual } else { Self::with_rounding(deployment, ROUND_UP) }
    }

    /// `rounding` is that of a percentage in `maxUnavailable`.
    fn with_rounding(deployment: &Deployment, rounding: i64) -> Self {
        let spec = deployment.spec.as_ref();
        let replicas = spec.and_then(|spec| spec.replicas).unwrap_or(1);
        let strategy = spec.and_then(|spec: &DeploymentSpec| spec.strategy.as_ref());
        if strategy.and_then(|strategy| strategy.type_.as_deref()) == Some("Recreate") {
            return Self { replicas, surge: 0, unavailable: 0, rolling: false };
        }
        let rolling = strategy.and_then(|strategy| strategy.rolling_update.as_ref());
        let surge = share(rolling.and_then(|r| r.max_surge.as_ref()), replicas, ROUND_UP);
        let unavailable = share(rolling.and_then(|r| r.max_unavailable.as_ref()), replicas, rounding);
        // Validation refuses two zeros; two small percentages may still come to that.
        let unavailable = if surge == 0 && unavailable == 0 { 1 } else { unavailable };
        Self { replicas, surge, unavailable: unavailable.min(replicas), rolling: true }
    }

    /// How many pods must be available at any time.
    pub(super) fn min_available(self) -> i32 {
        self.replicas - self.unavailable
    }
}

/// A number, or a percentage of `whole`; a quarter where nothing is said.
fn share(value: Option<&IntOrString>, whole: i32, round: i64) -> i32 {
    crate::share::share(value.unwrap_or(&IntOrString::String("25%".to_owned())), whole, round)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn percentages_are_rounded_so_that_a_rollout_can_always_go_on() {
        let limits = |replicas: i32, surge: Value, unavailable: Value| {
            let strategy = json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}});
            let spec = json!({"replicas": replicas, "selector": {}, "template": {}, "strategy": strategy});
            let limits = Limits::of(&serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap());
            (limits.surge, limits.unavailable)
        };
        assert_eq!(limits(10, json!("25%"), json!("25%")), (3, 2));
        assert_eq!(limits(3, json!("25%"), json!("25%")), (1, 0));
        assert_eq!(limits(2, json!("0%"), json!("1%")), (0, 1));
        assert_eq!(limits(2, json!(0), json!(5)), (0, 2));
        assert_eq!(limits(4, Value::Null, Value::Null), (1, 1));
        assert_eq!(limits(0, json!(1), json!(1)), (1, 0));
    }
}
